//! Reads the access settings of buckets for requests whose signature is missing or not checked yet.
//!
//! Anyone can send such requests, and a definition can be large. So only a few reads run at a time, and the waiting
//! requests for one bucket share a read. That read begins after they have arrived, so it misses no change.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use elastickv_aws::Mode;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::error::{Code, Result};
use crate::service::S3Service;
use crate::storage::{Bucket, BucketId, GetAccessSettings};

const CONCURRENT_READS: usize = 4;

#[derive(Default, Debug)]
pub struct UnsignedLookups([Mutex<Option<Lookup>>; CONCURRENT_READS]);

#[derive(Debug)]
struct Lookup {
    bucket: BucketId,
    began: Instant,
    result: Result<Arc<Bucket>>,
}

impl S3Service {
    pub(crate) async fn access_settings(&self, name: &str) -> Result<Arc<Bucket>> {
        let arrived = Instant::now();
        let bucket = self.bucket_id(name).await?;
        let position =
            BuildHasherDefault::<DefaultHasher>::new().hash_one(bucket) as usize % CONCURRENT_READS;
        let queue = self.lookups.0.get(position).expect("the position is below the length");
        let mut last =
            timeout(self.port.store.request_timeout(), queue.lock()).await.map_err(|_| Code::SlowDown)?;
        if let Some(last) = last.as_ref().filter(|last| last.bucket == bucket && last.began > arrived) {
            return last.result.clone();
        }
        let began = Instant::now();
        let result = self.commands.run(GetAccessSettings(bucket), Mode::Read).await.map(Arc::new);
        *last = Some(Lookup { bucket, began, result: result.clone() });
        result
    }
}
