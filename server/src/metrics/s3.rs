//! The metrics of S3 transfers and buckets. Only the node that does their background work has values for buckets.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use elastickv_s3::{BucketUsage, S3Statistics};

use super::MetricsPage;

/// Only this many of the largest buckets are reported.
const MAX_BUCKETS: usize = 200;

impl MetricsPage {
    pub(super) fn read_buckets(&mut self, statistics: &S3Statistics) {
        let help = "Bytes of objects that S3 clients have uploaded or copied";
        self.counter("s3_received_bytes", help, statistics.received_bytes.load(Relaxed));
        let help = "Bytes of objects that S3 clients have downloaded";
        self.counter("s3_sent_bytes", help, statistics.sent_bytes.load(Relaxed));
        let mut buckets = statistics.buckets.lock().clone();
        buckets.sort_by_key(|(_, usage)| Reverse(usage.bytes + usage.upload_bytes));
        buckets.truncate(MAX_BUCKETS);
        let mut add = |name, help, value: fn(&BucketUsage) -> i64| {
            let values = buckets.iter().map(|(id, usage)| (id.clone(), value(usage).cast_unsigned()));
            self.family(name, help, "bucket", values);
        };
        add("s3_objects", "Objects, by the id of the bucket", |usage| usage.objects);
        add("s3_stored_bytes", "Size of all versions, by the id of the bucket", |usage| usage.bytes);
        let help = "Size of the multipart uploads that are not completed, by the id of the bucket";
        add("s3_upload_bytes", help, |usage| usage.upload_bytes);
    }
}
