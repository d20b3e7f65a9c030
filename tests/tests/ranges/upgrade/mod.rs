//! Data directories from before ranges existed open in place. `make-fixtures` describes the archives.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::client::{CONTROL_GROUP, Client};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::run;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workspace;

use crate::requests::{commit_of, put};

const OLD_NODE: NodeIndex = NodeIndex(0);

/// The versions in the archives get older every day.
const RETENTION: &str = "876000h";

/// The commit timestamps and values of each key, newest first. A deletion has no value.
type Versions = BTreeMap<String, Vec<(u64, Option<String>)>>;

#[tokio::test(flavor = "multi_thread")]
async fn a_clear_cluster_upgrades_in_place_and_its_data_can_move() -> Result<()> {
    let cluster = upgrade("clear", ClusterConfig::for_ranges("upgrade-clear").first_port(14_901)).await?;
    ensure!(files_contain_old_values(&cluster)?, "the search cannot find plaintext");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sealed_cluster_upgrades_in_place_and_its_data_can_move() -> Result<()> {
    let config = ClusterConfig::for_ranges("upgrade-sealed").first_port(14_902).encrypted();
    let cluster = upgrade("sealed", config).await?;
    ensure!(!files_contain_old_values(&cluster)?, "a node has written plaintext");
    cluster.finish().await
}

async fn upgrade(fixture: &str, config: ClusterConfig) -> Result<Cluster> {
    let mut cluster = config.nodes(1).setting("gc-retention", RETENTION).prepare().await?;
    let archive = workspace::root().join(format!("tests/tests/ranges/upgrade/{fixture}.tar.gz"));
    run(Command::new("tar").args(["--no-same-owner", "-xzf"]).arg(archive).current_dir(cluster.scratch()))?;
    let versions = parse_versions(&fs::read_to_string(cluster.scratch().join("versions"))?)?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;

    let ranges = cluster.ranges().list().await?;
    let [range] = &ranges[..] else { bail!("there are {} ranges", ranges.len()) };
    ensure!(range.start.is_empty() && range.end.is_empty() && range.group_id == CONTROL_GROUP);
    check_versions(&cluster.node(OLD_NODE).client(), &versions).await.context("after the upgrade")?;

    for _ in 0..3 {
        cluster.join_node(&[]).await?;
    }
    let admin = cluster.ranges();
    admin.pause().await?;
    admin.split(&["d"]).await?;
    let groups =
        [admin.move_key("a", &["n1", "n2", "n3"]).await?, admin.move_key("d", &["n2", "n3", "n4"]).await?];
    for node in cluster.nodes() {
        check_versions(&node.client(), &versions).await.with_context(|| format!("through {}", node.name))?;
    }
    cluster.node(OLD_NODE).client().commit(commit_of([put("b", "new"), put("h", "new")])).await?;
    let digests = cluster.check_group_digests().await?;
    let keys = [CONTROL_GROUP, groups[0], groups[1]].map(|group| digests[&group].keys);
    ensure!(keys == [0, 3, 5], "the groups have {keys:?} keys");
    Ok(cluster)
}

fn parse_versions(text: &str) -> Result<Versions> {
    let mut versions = Versions::new();
    for line in text.lines().rev() {
        let [key, commit_ts, value] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("invalid: {line}")
        };
        let version = (commit_ts.parse()?, (value != "-").then(|| value.to_owned()));
        versions.entry(key.to_owned()).or_default().push(version);
    }
    ensure!(!versions.is_empty(), "the archive lists no versions");
    Ok(versions)
}

async fn check_versions(client: &Client, versions: &Versions) -> Result<()> {
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    for (key, expected) in versions {
        let history = client.history(key.clone().into()).await?.versions;
        let found: Vec<_> = history
            .iter()
            .map(|found| (found.commit_ts, (!found.deleted).then(|| text(&found.value))))
            .collect();
        ensure!(found == *expected, "{key} has the versions {found:?} instead of {expected:?}");
        for (commit_ts, value) in expected {
            let read = &client.read(*commit_ts, vec![key.clone().into()]).await?.results[0];
            ensure!(
                read.found.then(|| text(&read.value)) == *value,
                "{key} has another value at {commit_ts}"
            );
        }
    }
    Ok(())
}

/// Searches the nodes that have joined after the upgrade.
fn files_contain_old_values(cluster: &Cluster) -> Result<bool> {
    let directories = cluster.others(OLD_NODE).into_iter().map(|index| &cluster.node(index).data_dir);
    let grep = Command::new("grep").args(["-rqF", "old-value-"]).args(directories).output()?;
    Ok(grep.status.success())
}
