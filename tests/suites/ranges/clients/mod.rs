//! Clients notice neither ranges nor groups. All requests go through a node that stores none of the data.

mod reads;
mod redis;
mod writes;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::{CONTROL_GROUP, CallResult, NodeClient, RangeAdmin};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::{partitions, test_slots};

const GROUPS: [[&str; 3]; 3] = [["n1", "n2", "n3"], ["n2", "n3", "n4"], ["n1", "n3", "n4"]];
const GATEWAY: &str = "n5";

/// The start of each range and the index of its group. Keys that start with `a`, `b` and `c` are in three different
/// groups. The first group also has a second, separate range.
const RANGES: [(&[u8], usize); 4] = [(b"", 0), (b"b", 1), (b"c", 2), (b"d", 0)];

struct Gateway {
    client: NodeClient,
    admin: RangeAdmin,
}

#[tokio::test(flavor = "multi_thread")]
async fn all_requests_work_across_groups() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::for_ranges("range-clients").with_redis().start_with_learners(5).await?;
    let (node, admin) = (cluster.named(GATEWAY)?, cluster.ranges());
    admin.pause().await?;
    admin.split(&RANGES.map(|(start, _)| start)[1..]).await?;
    for (start, group) in RANGES {
        admin.move_key(start, &GROUPS[group]).await?;
    }
    // The Redis keys `b`, `c` and `a` have the slots 3300, 7365 and 15495.
    admin.spread(&partitions::redis_parts(3), &GROUPS).await?;
    let hosted = node.client().describe().await?.groups;
    ensure!(hosted.iter().all(|group| group.group_id == CONTROL_GROUP), "{GATEWAY} hosts a data group");

    let gateway = Gateway { client: node.client(), admin };
    reads::run(&gateway).await.context("reads")?;
    writes::run(&gateway).await.context("writes")?;
    redis::run(&cluster, node).await.context("Redis")?;
    cluster.check_group_digests().await?;
    cluster.finish().await
}

impl Gateway {
    /// Moves the range of the keys that start with `b`, runs `check`, and moves the range back.
    async fn after_move(&self, check: impl Future<Output = Result<()>>) -> Result<()> {
        self.admin.move_key("b", &GROUPS[2]).await?;
        check.await.context("after a move")?;
        self.admin.move_key("b", &GROUPS[1]).await.map(drop)
    }

    /// The values at a timestamp, or the current values if `ts` is zero. A missing value is `-`.
    async fn values(&self, ts: u64, keys: &[&'static str]) -> Result<Vec<String>> {
        let results = self.client.read(ts, keys.iter().copied().map(Bytes::from).collect()).await?.results;
        Ok(results
            .iter()
            .map(|result| if result.found { text(&result.value) } else { "-".to_owned() })
            .collect())
    }

    async fn expect(&self, ts: u64, keys: &[&'static str], expected: &[&str]) -> Result<()> {
        let found = self.values(ts, keys).await?;
        ensure!(found == expected, "{keys:?} have the values {found:?} instead of {expected:?}");
        Ok(())
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn expect_error<T>(result: CallResult<T>, reason: &str) -> Result<()> {
    let error =
        result.err().with_context(|| format!("the request succeeded instead of failing with {reason}"))?;
    ensure!(error.is(reason), "expected {reason}, got {error}");
    Ok(())
}
