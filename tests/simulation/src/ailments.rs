//! Faults of one node that last until they are cured.

use std::time::Duration;

use anyhow::Result;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::cluster::{Cluster, Node};
use crate::disk::Damage;
use crate::network::Link;
use crate::report::Report;

const BELOW_RESERVE_BYTES: u64 = 12 << 20;
const SLOW_SYNC: Duration = Duration::from_millis(900);
const STALLED_SYNC: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ailment {
    SlowDisk,
    /// Each sync takes longer than a request may.
    StalledDisk,
    /// Less than the reserve is free.
    FullDisk,
    /// Another program has taken the last byte.
    NoSpace,
    Down,
    CutLink,
    /// No other node is reachable, but clients are.
    CutOff,
    DamagedRows,
}

#[derive(Debug)]
pub struct AilingNode<'a> {
    ailment: Ailment,
    node: &'a Node,
    cut_links: Vec<Link>,
}

impl<'a> AilingNode<'a> {
    /// A cut link leads to `other`.
    pub fn cause(
        cluster: &Cluster,
        ailment: Ailment,
        node: &'a Node,
        other: &Node,
        random: &mut StdRng,
        report: &mut Report,
    ) -> Result<Self> {
        tracing::info!("{ailment:?} of {}", node.host);
        report.faults.add(&format!("{ailment:?}"), 1);
        let disk = node.state().disk.clone();
        let mut cut_links = Vec::new();
        match ailment {
            Ailment::SlowDisk => disk.set_sync_time(SLOW_SYNC),
            Ailment::StalledDisk => disk.set_sync_time(STALLED_SYNC),
            Ailment::FullDisk => disk.set_free_bytes(Some(BELOW_RESERVE_BYTES)),
            Ailment::NoSpace => disk.set_free_bytes(Some(0)),
            Ailment::Down => _ = cluster.crash(node)?,
            Ailment::CutLink => cut_links.push(Link { from: node.host, to: other.host }),
            Ailment::CutOff => {
                for other in cluster.nodes.iter().filter(|other| other.host != node.host) {
                    cut_links.push(Link { from: node.host, to: other.host });
                    cut_links.push(Link { from: other.host, to: node.host });
                }
            }
            Ailment::DamagedRows => {
                let files = disk.files();
                for table in
                    files.iter().filter(|path| path.parent().is_some_and(|dir| dir.ends_with("tables")))
                {
                    report.work.add("damaged tables", disk.damage(table, Damage::CutEnd, random).into());
                }
            }
        }
        cut_links.iter().for_each(|link| cluster.network.cut(*link));
        Ok(Self { ailment, node, cut_links })
    }

    pub fn cure(self, cluster: &Cluster, random: &mut StdRng) -> Result<()> {
        let disk = self.node.state().disk.clone();
        match self.ailment {
            Ailment::SlowDisk | Ailment::StalledDisk => disk.set_sync_time(Duration::ZERO),
            Ailment::FullDisk => disk.set_free_bytes(None),
            Ailment::NoSpace => {
                disk.set_free_bytes(None);
                // A simulated log has no thread that tries again.
                cluster.crash(self.node)?;
                cluster.start(self.node)?;
            }
            Ailment::Down => cluster.start(self.node)?,
            Ailment::CutLink | Ailment::CutOff | Ailment::DamagedRows => {}
        }
        self.cut_links.into_iter().for_each(|link| cluster.network.repair(link, random.random()));
        Ok(())
    }
}
