//! The rows of buckets (`docs/internals/formats/s3.md`), and the commands that a leader runs on them.
//!
//! The *directory* is one partition with the definitions of all buckets. The metadata of a bucket's objects is in
//! *shards*, each of which is a partition. The bytes of one large upload are a *blob*, which consists of *chunks*.
//!
//! A command is a struct with its arguments. The leader of its *home* partition runs it in one transaction. After a
//! conflict, the command runs again, so it must have no effect outside of the transaction. A hash of the key selects
//! the shard. All versions and uploads of one key are therefore in one group, and a listing needs all shards.
//!
//! Modules: `layout` defines the keys, and `shard` keeps the versions of a key consistent. The other modules define the
//! commands.

mod buckets;
mod expiry;
mod garbage;
mod layout;
mod listing;
mod objects;
mod outbox;
pub mod restore;
mod shard;
mod uploads;

use elastickv_aws::{CommandEntry, CommandSet, LeaderCommand};
use elastickv_types::key_spaces::S3_DIRECTORY;

use crate::error::Error;
pub use buckets::{
    Bucket, BucketChange, BucketSummary, ChangeBucket, CreateBucket, ForgetBucket, GetAccessSettings,
    GetBucket, GetShardSettings, ListBuckets, Versioning,
};
pub use expiry::{Expire, ExpiryCursor};
pub use garbage::{BeginBlob, BegunBlob, BucketMeasurement, DeleteGarbage, Inspect, RenewBlobs};
pub use layout::{Blob, BucketId, CHUNK_BYTES, Id, ObjectKey, ShardId, is_bookkeeping};
pub use listing::{List, ListEntry, ListKind, ListPage, ListShards, Marker};
pub use objects::{
    ChangeObject, Condition, DeleteObjects, Deleted, Deletion, FoundObject, GetObject, NewContent,
    ObjectChange, PutObject, matches_etag,
};
pub use outbox::{BacklogId, EventPage, Notifications, ReadEvents};
pub use shard::{Attributes, Content, Object, Part, VersionId};
pub use uploads::{AbortUpload, CreateUpload, FoundParts, ListParts, MAX_PARTS, PutPart, Upload};

#[derive(Debug)]
pub struct BucketCommands;

impl CommandSet for BucketCommands {
    const PROCEDURE: &'static str = "s3.execute";
    const WRITER: &'static str = "s3-writer";
    const DIRECTORY: &'static [u8] = S3_DIRECTORY;
    const COMMANDS: &'static [CommandEntry<Error>] = &[
        CommandEntry::of::<GetObject>(),
        CommandEntry::of::<PutObject>(),
        CommandEntry::of::<DeleteObjects>(),
        CommandEntry::of::<ChangeObject>(),
        CommandEntry::of::<ListShards>(),
        CommandEntry::of::<BeginBlob>(),
        CommandEntry::of::<RenewBlobs>(),
        CommandEntry::of::<CreateUpload>(),
        CommandEntry::of::<PutPart>(),
        CommandEntry::of::<ListParts>(),
        CommandEntry::of::<AbortUpload>(),
        CommandEntry::of::<CreateBucket>(),
        CommandEntry::of::<GetBucket>(),
        CommandEntry::of::<GetAccessSettings>(),
        CommandEntry::of::<GetShardSettings>(),
        CommandEntry::of::<ChangeBucket>(),
        CommandEntry::of::<ListBuckets>(),
        CommandEntry::of::<ForgetBucket>(),
        CommandEntry::of::<Inspect>(),
        CommandEntry::of::<DeleteGarbage>(),
        CommandEntry::of::<Expire>(),
        CommandEntry::of::<ReadEvents>(),
        CommandEntry::of::<outbox::RemoveEvents>(),
    ];
    type Error = Error;
}
