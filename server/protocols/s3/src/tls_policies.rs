//! Caches which buckets require TLS, so that a request without TLS rarely needs an extra read.

use std::collections::HashMap;
use std::time::Duration;

use elastickv_aws::Mode;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::{Code, Result};
use crate::service::S3Service;
use crate::storage::{BucketId, GetShardSettings, ShardId};

/// The other nodes follow a change of the policy after this time.
const LIFETIME: Duration = Duration::from_secs(5);
const MAX_BUCKETS: usize = 10_000;

/// The answer for each bucket, and the time of its read.
#[derive(Default, Debug)]
pub struct TlsPolicies(Mutex<HashMap<BucketId, (bool, Instant)>>);

impl TlsPolicies {
    pub fn forget(&self, bucket: BucketId) {
        self.0.lock().remove(&bucket);
    }
}

impl S3Service {
    /// Asks the shard of the request, because the request needs that group anyway.
    pub(crate) async fn requires_tls(&self, shard: ShardId) -> Result<bool> {
        let now = Instant::now();
        if let Some(&(is_required, read_at)) = self.tls_policies.0.lock().get(&shard.bucket)
            && now < read_at + LIFETIME
        {
            return Ok(is_required);
        }
        let is_required = match self.commands.run(GetShardSettings(shard), Mode::Read).await {
            Err(error) if error.code == Code::NoSuchBucket => return Ok(false),
            result => result?.requires_tls,
        };
        let mut known = self.tls_policies.0.lock();
        if known.len() >= MAX_BUCKETS {
            known.clear();
        }
        known.insert(shard.bucket, (is_required, now));
        Ok(is_required)
    }
}
