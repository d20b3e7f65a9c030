//! The keys at which the rows of Redis, DynamoDB, SQS and S3 can be split (`docs/internals/formats`).

use std::collections::BTreeSet;

use anyhow::Result;
use bytes::Bytes;
use elastickv_proto::RawScanAtRequest;
use elastickv_types::key_spaces::{DYNAMODB_DATASETS, REDIS_KEYS, S3_CHUNKS, S3_SHARDS, SQS_SHARDS};

use crate::client::{CallResult, NodeClient, RangeAdmin};

const SLOTS: usize = 16384;
const BUCKETS: usize = 64;
const SHARDS: usize = 8;
const BUCKET_SHARDS: usize = 16;
const STRIPES: usize = 64;
/// The length of the id of a dataset or a queue.
const ID_BYTES: usize = 8;

/// The prefix of all rows of a slot in database 0.
pub fn redis_slot(slot: u16) -> Bytes {
    [REDIS_KEYS, &[0], &slot.to_be_bytes()].concat().into()
}

/// The prefix of the slot of a key without a hash tag, in database 0.
pub fn redis_slot_of(key: &str) -> Bytes {
    redis_slot(elastickv_crc::crc16_xmodem(key.as_bytes()) % 16384)
}

/// The first keys of equal parts of database 0.
pub fn redis_parts(parts: usize) -> Vec<Bytes> {
    (0..parts).map(|part| redis_slot((part * SLOTS / parts) as u16)).collect()
}

/// The first keys of equal parts of a table or a global index.
pub fn dataset_parts(dataset: &[u8], parts: usize) -> Vec<Bytes> {
    (0..parts).map(|part| [dataset, &[(part * BUCKETS / parts) as u8]].concat().into()).collect()
}

/// The prefixes of all tables and global indexes. `leader` must lead the only group.
pub async fn datasets(leader: &NodeClient) -> CallResult<BTreeSet<Bytes>> {
    prefixes(leader, DYNAMODB_DATASETS).await
}

/// Like [`datasets`], for SQS queues.
pub async fn queues(leader: &NodeClient) -> CallResult<BTreeSet<Bytes>> {
    prefixes(leader, SQS_SHARDS).await
}

/// The first keys of equal parts of each queue.
pub fn queue_parts(queues: &BTreeSet<Bytes>, parts: usize) -> Vec<Bytes> {
    let part = |queue: &Bytes, part| Bytes::from([&queue[..], &[(part * SHARDS / parts) as u8]].concat());
    queues.iter().flat_map(|queue| (0..parts).map(move |number| part(queue, number))).collect()
}

/// Like [`datasets`], for S3 buckets.
pub async fn buckets(leader: &NodeClient) -> CallResult<BTreeSet<Bytes>> {
    prefixes(leader, S3_SHARDS).await
}

/// The first keys of equal parts of all chunks, and of the shards of each bucket.
pub fn bucket_parts(buckets: &BTreeSet<Bytes>, parts: usize) -> Vec<Bytes> {
    let spaces =
        [(S3_CHUNKS, STRIPES)].into_iter().chain(buckets.iter().map(|bucket| (&bucket[..], BUCKET_SHARDS)));
    spaces
        .flat_map(|(prefix, count)| {
            (0..parts).map(move |part| [prefix, &[(part * count / parts) as u8]].concat().into())
        })
        .collect()
}

async fn prefixes(leader: &NodeClient, space: &'static [u8]) -> CallResult<BTreeSet<Bytes>> {
    let (mut found, mut start_key) = (BTreeSet::new(), Bytes::from_static(space));
    loop {
        let scan = RawScanAtRequest { start_key, limit: 1, ..Default::default() };
        let first = leader.as_internal().raw_scan(scan).await?.pairs.pop();
        let Some(row) = first.filter(|row| row.key.starts_with(space)) else { return Ok(found) };
        let dataset = row.key.slice(..space.len() + ID_BYTES);
        start_key = [&dataset[..], &[u8::MAX]].concat().into();
        found.insert(dataset);
    }
}

impl RangeAdmin {
    /// Makes each key the start of a range, and moves these ranges to the groups in turn. An empty list of nodes leaves
    /// a range where it is. Returns the ids of the groups that have got a range.
    pub async fn spread<G: AsRef<[impl AsRef<str>]>>(
        &self,
        starts: &[Bytes],
        groups: &[G],
    ) -> Result<Vec<u64>> {
        self.split(starts).await?;
        let mut ids = Vec::new();
        for (start, nodes) in
            starts.iter().zip(groups.iter().cycle()).filter(|(_, it)| !it.as_ref().is_empty())
        {
            let id = self.move_key(start, nodes.as_ref()).await?;
            ids.extend((!ids.contains(&id)).then_some(id));
        }
        Ok(ids)
    }
}
