//! Damaged and full disks, restarts and voters. The tests run with encryption, with one group and with data groups.

mod damage;
mod files;
mod lost_rows;
mod outages;
mod removals;
mod restarts;
mod space;
mod voters;

use std::cell::Cell;

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::backups::run_on;

const YES: &str = "--yes --expect-cluster test";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    OneGroup,
    /// A third of the keys stays in the control group. The adapters are in the last data group.
    DataGroups,
}

async fn prepare(cluster: &Cluster, layout: Layout) -> Result<()> {
    cluster.encrypt().await?;
    if layout == Layout::DataGroups {
        cluster.ranges().pause().await?;
        cluster.ranges().spread(&["1".into(), "2".into()], &[["n1", "n2", "n3"]; 2]).await?;
    }
    Ok(())
}

/// Consecutive numbers are far apart.
fn key(number: u64) -> Bytes {
    format!("{}/{:016x}", number % 3, number.reverse_bits()).into()
}

/// It does not compress.
fn value(number: u64, bytes: usize) -> Bytes {
    let mut value = vec![0; bytes];
    StdRng::seed_from_u64(number).fill_bytes(&mut value);
    value.into()
}

async fn write(node: &Node, numbers: impl Iterator<Item = u64>, bytes: impl Fn(u64) -> usize) -> Result<()> {
    let put = async |number| {
        let id = request_id();
        let attempt =
            || async { Ok(node.client().put(key(number), value(number, bytes(number)), id.clone()).await?) };
        wait::until("a write", TIMEOUT, attempt).await.map(drop)
    };
    stream::iter(numbers).map(put).buffer_unordered(8).try_collect().await
}

/// Repeats `request` until `work` has ended. No request may fail.
async fn under_load(
    mut request: impl AsyncFnMut(u64) -> Result<()>,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let is_done = Cell::new(false);
    let load = async {
        let mut requests = 0;
        while !is_done.get() {
            request(requests).await?;
            requests += 1;
        }
        println!("{requests} requests have succeeded meanwhile");
        ensure!(requests > 1, "there was no load");
        Ok(())
    };
    tokio::try_join!(load, async { work.await.inspect(|()| is_done.set(true)) }).map(drop)
}

async fn wait_until_healthy(cluster: &Cluster) -> Result<()> {
    run_on(cluster, "cluster wait --for healthy --deadline 90s").await.map(drop)
}
