//! The metrics of S3 transfers and buckets. Only the node that does their background work has values for buckets.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use elastickv_s3::{BucketMeasurement, S3Statistics};

use super::MetricsPage;

/// Only this many buckets are reported: first those with the oldest undelivered events, then the largest.
const MAX_BUCKETS: usize = 200;

impl MetricsPage {
    pub(super) fn read_buckets(&mut self, statistics: &S3Statistics) {
        let help = "Bytes of objects that S3 clients have uploaded or copied";
        self.counter("s3_received_bytes", help, statistics.received_bytes.load(Relaxed));
        let help = "Bytes of objects that S3 clients have downloaded";
        self.counter("s3_sent_bytes", help, statistics.sent_bytes.load(Relaxed));
        let mut buckets = statistics.buckets.lock().clone();
        buckets.sort_by_key(|(_, bucket)| {
            Reverse((bucket.event_delay_ms, bucket.usage.bytes + bucket.usage.upload_bytes))
        });
        buckets.truncate(MAX_BUCKETS);
        let mut add = |name, help, value: fn(&BucketMeasurement) -> u64| {
            self.family(name, help, "bucket", buckets.iter().map(|(id, bucket)| (id.clone(), value(bucket))));
        };
        add("s3_objects", "Objects, by the id of the bucket", |bucket| bucket.usage.objects.cast_unsigned());
        let help = "Size of all versions, by the id of the bucket";
        add("s3_stored_bytes", help, |bucket| bucket.usage.bytes.cast_unsigned());
        let help = "Size of the multipart uploads that are not completed, by the id of the bucket";
        add("s3_upload_bytes", help, |bucket| bucket.usage.upload_bytes.cast_unsigned());
        let help = "Events that have not reached their queue, by the id of the bucket";
        add("s3_pending_events", help, BucketMeasurement::pending_events);
    }
}
