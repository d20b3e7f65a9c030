//! Templates of data directories. Each case damages a copy of a template.
//!
//! The templates come from a node that has every kind of file: several segments of a purged log, a snapshot, tables and
//! a manifest. The data includes overwritten and deleted keys. There are four templates. Two are copies after a graceful
//! shutdown, one is a copy after a kill, and one has no store. The node rebuilds a missing store from the snapshot and
//! the log.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::{Consistency, KeyValue, NodeClient};
use elastickv_tests::wait::TIMEOUT;
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use super::node::TestNode;

const KEYS: u64 = 1_200;
const WRITERS: usize = 16;

/// The data directory of a stopped node, and the result of a complete scan.
pub struct Template {
    pub dir: PathBuf,
    /// The data directory of the same node at an earlier time.
    pub older: PathBuf,
    pub content: Vec<KeyValue>,
}

/// All templates except the last one have a store.
pub async fn create_templates(scratch: &Path) -> Result<[Template; 4]> {
    let live_dir = scratch.join("grown");
    let server = TestNode::new(live_dir.clone())?;
    let client = server.start_and_wait().await?;
    write(&client, 0, 1).await?;
    let first_shutdown = scratch.join("older");
    server.terminate().await?;
    copy(&live_dir, &first_shutdown)?;
    let client = server.start_and_wait().await?;
    // Write enough data for several log segments and tables. After the snapshot, the first segments can be purged.
    for round in 1..3 {
        write(&client, round, KEYS).await?;
    }
    let snapshot = client.snapshot(true).await?;
    ensure!(snapshot.first_log_index > 1, "the log was not purged");
    for round in 3..7 {
        write(&client, round, KEYS).await?;
    }
    let content = client.scan_all(Consistency::Linearizable).await?;
    ensure!(content.len() as u64 > KEYS / 2, "only {} pairs", content.len());
    server.process.kill()?;
    let incoming = live_dir.join("groups/1/snapshots").join(format!("{:032x}.incoming", 7));
    fs::write(&incoming, vec![7; 1 << 20]).context("cannot create an incomplete snapshot")?;
    let killed = scratch.join("killed");
    copy(&live_dir, &killed)?;
    server.start_and_wait().await?;
    server.terminate().await?;
    let stopped = scratch.join("stopped");
    copy(&live_dir, &stopped)?;
    let without_store = scratch.join("bare");
    copy(&live_dir, &without_store)?;
    fs::remove_dir_all(without_store.join("groups/1/state"))?;
    let template = |dir: &PathBuf, older: &PathBuf| Template {
        dir: dir.clone(),
        older: older.clone(),
        content: content.clone(),
    };
    Ok([
        template(&stopped, &first_shutdown),
        template(&killed, &first_shutdown),
        template(&stopped, &killed),
        template(&without_store, &first_shutdown),
    ])
}

pub fn copy(from: &Path, to: &Path) -> Result<()> {
    let status =
        Command::new("cp").args(["-a", "--reflink=auto", "--sparse=always"]).arg(from).arg(to).status()?;
    ensure!(status.success(), "cannot copy {} to {}", from.display(), to.display());
    Ok(())
}

/// Write the first `keys` keys, but delete every ninth key instead of writing it.
async fn write(client: &NodeClient, round: u64, keys: u64) -> Result<()> {
    let client = client.with_deadline(TIMEOUT);
    let write_key = async |number: u64| {
        let mut random = StdRng::seed_from_u64(round << 32 | number);
        let key = Bytes::from(format!("key/{number:06}"));
        if random.random_range(0..9) == 0 {
            return client.delete(key, Bytes::new()).await.map(drop);
        }
        let mut value = vec![0; random.random_range(10..6_000)];
        random.fill_bytes(&mut value);
        client.put(key, value.into(), Bytes::new()).await.map(drop)
    };
    Ok(stream::iter(0..keys).map(Ok).try_for_each_concurrent(WRITERS, &write_key).await?)
}
