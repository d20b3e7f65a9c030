//! The report of `s3 list`.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, bytes_text, counted, utc};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BucketsReport {
    pub cluster_name: String,
    /// The switch of `s3 public-data`.
    pub allows_public_data: bool,
    /// The buckets, in the order of their names.
    pub buckets: Vec<BucketView>,
}

/// The counts are null if a group of the bucket does not answer, or if you may not read the whole bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BucketView {
    pub name: String,
    /// The label of the bucket in metrics.
    pub id: String,
    pub created_at: String,
    /// "off", "enabled" or "suspended".
    pub versioning: String,
    /// "private", "public", "public objects", "blocked" or "unknown". A blocked bucket or some of its objects would be
    /// public if the cluster allowed public data.
    pub access: String,
    pub has_lifecycle: bool,
    pub has_object_lock: bool,
    pub objects: Option<Decimal>,
    /// All versions, including the current ones and delete markers.
    pub versions: Option<Decimal>,
    /// The size of all versions.
    pub bytes: Option<Decimal>,
    /// The multipart uploads that are not completed.
    pub uploads: Option<Decimal>,
    pub upload_bytes: Option<Decimal>,
    pub pending_events: Option<Vec<PendingEventsView>>,
}

/// The events of a bucket that have not reached their queue.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct PendingEventsView {
    pub queue: String,
    pub count: Decimal,
}

impl From<v1::S3Bucket> for BucketView {
    fn from(bucket: v1::S3Bucket) -> Self {
        let count = |count: fn(v1::BucketUsage) -> u64| bucket.usage.map(count).map(Decimal);
        let pending = bucket
            .pending_events
            .into_iter()
            .map(|events| PendingEventsView { queue: events.queue, count: Decimal(events.count) });
        Self {
            objects: count(|usage| usage.objects),
            versions: count(|usage| usage.versions),
            bytes: count(|usage| usage.bytes),
            uploads: count(|usage| usage.uploads),
            upload_bytes: count(|usage| usage.upload_bytes),
            name: bucket.name,
            id: bucket.id,
            created_at: utc(bucket.created_ms),
            versioning: bucket.versioning,
            access: bucket.access,
            has_lifecycle: bucket.has_lifecycle,
            has_object_lock: bucket.has_object_lock,
            pending_events: bucket.usage.map(|_| pending.collect()),
        }
    }
}

impl BucketView {
    fn event_lines(&self) -> impl Iterator<Item = String> {
        self.pending_events.iter().flatten().map(|PendingEventsView { queue, count }| {
            format!(
                "Bucket {} has {} for the queue {queue}.",
                self.name,
                counted(count.0, "undelivered event")
            )
        })
    }

    fn uploads_text(&self) -> Option<String> {
        let (count, bytes) = self.uploads.zip(self.upload_bytes).filter(|(count, _)| count.0 > 0)?;
        Some(format!("{count} ({})", bytes_text(bytes.0)))
    }
}

impl Report for BucketsReport {
    const KIND: &'static str = "S3Buckets";

    fn table(&self) -> Table {
        let count = counted(self.buckets.len() as u64, "bucket");
        let switch = if self.allows_public_data { "allowed" } else { "denied" };
        let page =
            Table::new().line(format!("Cluster {}   {count}   public data {switch}", self.cluster_name));
        if self.buckets.is_empty() {
            return page;
        }
        let grid = Grid::of(&self.buckets)
            .left("BUCKET", Always, |bucket| &bucket.name)
            .may_be_cut(16)
            .right("OBJECTS", Always, |bucket| {
                bucket.objects.map_or(Cell::new(Tone::Warn, "unknown"), Cell::from)
            })
            .right("VERSIONS", IfRoom(2), |bucket| {
                Cell::maybe(bucket.versions.filter(|_| bucket.versioning != "off"))
            })
            .right("DATA", Always, |bucket| Cell::maybe(bucket.bytes.map(|bytes| bytes_text(bytes.0))))
            .right("UPLOADS", IfRoom(3), |bucket| Cell::maybe(bucket.uploads_text()))
            .left("ACCESS", Always, |bucket| {
                Cell::new(if bucket.access == "private" { Tone::Plain } else { Tone::Warn }, &bucket.access)
            })
            .left("LOCK", IfRoom(4), |bucket| Cell::maybe(bucket.has_object_lock.then_some("on")))
            .left("ID", IfRoom(1), |bucket| &bucket.id);
        page.grid(grid).lines(self.buckets.iter().flat_map(BucketView::event_lines))
    }

    fn short(&self) -> String {
        self.buckets.iter().map(|bucket| format!("{}\n", bucket.name)).collect()
    }
}
