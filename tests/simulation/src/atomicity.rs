//! Checks that writes to several groups are atomic.
//!
//! These writers read nothing. So unlike the other clients, they continue while some group has no leader.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::{Consistency, NodeClient, request_id};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;

use crate::cluster::Cluster;
use crate::scenario::SPREAD_PREFIXES;

const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct Write {
    keys: Vec<Bytes>,
    pub is_acknowledged: bool,
}

/// Each write creates two new keys.
pub async fn write_pairs(
    writer: usize,
    clients: Vec<NodeClient>,
    mut random: StdRng,
    stopped: watch::Receiver<bool>,
) -> Vec<Write> {
    let mut writes = Vec::new();
    while let Some(client) = clients.choose(&mut random).filter(|_| !*stopped.borrow()) {
        let key = |prefix| Bytes::from(format!("{prefix}/pair/{writer}/{}", writes.len()));
        let keys: Vec<_> = SPREAD_PREFIXES.sample(&mut random, 2).map(key).collect();
        let change = Some(v1::mutation::Change::Put("value".into()));
        let put =
            |key: &Bytes| v1::Mutation { key: key.clone(), change: change.clone(), ..Default::default() };
        let mutations = keys.iter().map(put).collect();
        let request = v1::CommitRequest { mutations, request_id: request_id(), ..Default::default() };
        let is_acknowledged = client.with_deadline(CALL_TIMEOUT).commit(request).await.is_ok();
        writes.push(Write { keys, is_acknowledged });
        tokio::time::sleep(PAUSE).await;
    }
    writes
}

pub async fn check(cluster: &Cluster, writes: &[Write]) -> Result<()> {
    let scan = |client: NodeClient| async move { client.scan_all(Consistency::Linearizable).await };
    let stored: BTreeSet<_> =
        cluster.call_leader("all keys", scan).await?.into_iter().map(|(key, _)| key).collect();
    for Write { keys, is_acknowledged } in writes {
        let found: Vec<_> = keys.iter().filter(|key| stored.contains(*key)).collect();
        ensure!(
            found.is_empty() || found.len() == keys.len(),
            "half of a transaction: only {found:?} of {keys:?}"
        );
        ensure!(!found.is_empty() || !is_acknowledged, "lost transaction: {keys:?}");
    }
    Ok(())
}
