//! Scripts that repeat the conditions of earlier bugs. Each one returns what it has measured.

mod budgets;
mod commits;
mod lanes;
mod leases;
mod restores;
mod unreadable_files;

use std::sync::Arc;

use anyhow::Result;
use clap::{Args, ValueEnum};
use elastickv_sys::safety_rules::SafetyRule;

use crate::cluster::{Cluster, VOTERS};
use crate::network::{Host, Link, Quality};

/// A round trip must be shorter than the interval of the heartbeats.
const LONG_LINKS: &[&str] = &["--heartbeat-interval=1s", "--election-timeout=5s", "--request-timeout=20s"];

#[derive(Debug, Args)]
pub struct RegressionOptions {
    pub name: Regression,
    /// Print the logs of all nodes.
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Disable a safety rule.
    #[arg(long, value_name = "RULE")]
    pub without: Option<SafetyRule>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Regression {
    /// A new leader needs more than half a second for its first commit.
    SlowFirstCommit,
    /// The leader purges its log on a slow disk.
    SlowPurge,
    /// A restore blocks keys, while all groups work.
    BlockedKeys,
    /// The plan of a restore finds damage in a verified backup.
    DamageInPlan,
    /// A running restore finds damage in a verified backup.
    DamageInRestore,
    /// A power failure tears the download of a restore on all nodes.
    TornDownload,
    /// A client creates its table again and again, to escape the write budget.
    RecreatedTable,
    /// A write to a large collection is referred to the host.
    ReferredPages,
    /// A client reads a large collection through the leader of another group.
    RemotePages,
    /// Large writes fill each batch, while one request needs many rows of another group.
    FullBatches,
    /// A request needs turns in four groups, with 200 ms between the nodes.
    LongTurns,
    /// The host loses its quorum during the commit of a guest from its own node.
    LocalGuest,
    /// The machine of a leader is suspended, and resumes after the others have elected a new one.
    SuspendedLeader,
    /// All nodes start while they cannot read their tables, which have the only copies of the rows.
    UnreadableStores,
    /// The leader cannot read its tables.
    UnreadableLeader,
}

pub fn run(regression: Regression) -> Result<String> {
    match regression {
        Regression::SlowFirstCommit => on_cluster(VOTERS, LONG_LINKS, commits::slow_first_commit),
        Regression::SuspendedLeader => on_cluster(VOTERS, &[], leases::suspended_leader),
        Regression::UnreadableStores => {
            on_cluster(VOTERS, unreadable_files::FLAGS, unreadable_files::all_stores)
        }
        Regression::UnreadableLeader => {
            on_cluster(VOTERS, unreadable_files::FLAGS, unreadable_files::tables_of_the_leader)
        }
        Regression::SlowPurge => on_cluster(VOTERS, &[], commits::slow_purge),
        Regression::BlockedKeys => on_cluster(VOTERS, &[], restores::blocked_keys),
        Regression::DamageInPlan => on_cluster(VOTERS, &[], |cluster| restores::find_damage(cluster, true)),
        Regression::DamageInRestore => {
            on_cluster(VOTERS, &[], |cluster| restores::find_damage(cluster, false))
        }
        Regression::TornDownload => on_cluster(VOTERS, &[], restores::torn_download),
        Regression::RecreatedTable => on_cluster(VOTERS, &[], budgets::recreated_table),
        Regression::ReferredPages => on_cluster(lanes::NODES, &[], lanes::referred_pages),
        Regression::RemotePages => on_cluster(lanes::NODES, &[], lanes::remote_pages),
        Regression::FullBatches => on_cluster(lanes::NODES, &[], lanes::full_batches),
        Regression::LongTurns => on_cluster(lanes::NODES, LONG_LINKS, lanes::long_turns),
        Regression::LocalGuest => on_cluster(lanes::NODES, &["--request-timeout=20s"], lanes::local_guest),
    }
}

fn on_cluster<F: Future<Output = Result<String>> + Send + 'static>(
    nodes: usize,
    flags: &[&str],
    script: impl FnOnce(Arc<Cluster>) -> F,
) -> Result<String> {
    let flags = flags.iter().chain(&["--memory=4GiB"]).map(ToString::to_string).collect();
    let cluster = Cluster::new(0, nodes, Quality::reliable(0..=0), flags)?;
    let result = cluster.run(script(cluster.clone()));
    cluster.abandon()?;
    result
}

/// Delays the links between the nodes. The links of the clients stay short.
fn set_round_trip(cluster: &Cluster, ms: u64) {
    let hosts: Vec<Host> = cluster.nodes.iter().map(|node| node.host).collect();
    for &from in &hosts {
        for &to in &hosts {
            cluster.network.set_added_delay(Link { from, to }, ms / 2);
        }
    }
}
