//! The throughput of two clusters. Both run at the same time, and the load alternates between them ([`turns`]).

use anyhow::Result;
use elastickv_tests::cluster::{Cluster, Node};
use serde::Serialize;

use super::layout::{self, Layout};
use crate::load::{LoadGenerator, LoadOperation, LoadShape};
use crate::store::StoreKind;
use crate::turns::{self, Ratio, Turn};
use crate::{elastickv, report};

/// The nodes that the clients connect to.
#[derive(Clone, Copy, Debug, Serialize)]
pub enum Entry {
    /// The leader of the control group. It forwards the requests for the groups that it does not lead.
    Leader,
    /// The other members of the control group. They forward all requests for that group.
    Followers,
    AllNodes,
}

#[derive(Debug, Serialize)]
pub struct ThroughputCell {
    layout: Layout,
    entry: Entry,
    workload: LoadOperation,
    per_second: f64,
    baseline_per_second: f64,
    throughput: Ratio,
    /// CPU time per operation, for all turns together. A median would ignore the few turns with a large compaction.
    servers_cpu: f64,
}

fn cpu_per_operation(turns: &[Turn]) -> f64 {
    let cpu: f64 = turns.iter().map(|turn| turn.servers_cpu_us * turn.per_second).sum();
    cpu / turns.iter().map(|turn| turn.per_second).sum::<f64>()
}

impl Entry {
    async fn addresses(self, cluster: &Cluster) -> Result<Vec<String>> {
        let nodes: Vec<&Node> = match self {
            Self::Leader => vec![elastickv::leader(cluster).await?],
            Self::Followers => {
                let leader = elastickv::leader(cluster).await?.index;
                cluster.nodes().iter().filter(|node| node.index != leader).collect()
            }
            Self::AllNodes => cluster.nodes().iter().collect(),
        };
        Ok(nodes.iter().map(|node| node.address.to_string()).collect())
    }

    /// Returns a function that measures one turn.
    async fn turns(
        self,
        cluster: &Cluster,
        operation: LoadOperation,
        keys: u64,
    ) -> Result<impl AsyncFn() -> Result<Turn>> {
        // The number of connections is a multiple of three, so that all nodes get the same load.
        let shape = LoadShape { operation, keys, connections: 9, ..LoadShape::default() };
        let nodes = self.addresses(cluster).await?;
        let load = LoadGenerator::connect_to_all(StoreKind::Elastickv, &nodes, shape).await?;
        let servers = layout::processes(cluster);
        Ok(async move || {
            let turn = Turn::measure(load.clients(shape.clients), &servers).await?;
            turn.finish_background_work(&servers).await
        })
    }
}

impl ThroughputCell {
    pub async fn measure(
        [cluster, baseline]: [&Cluster; 2],
        layout: Layout,
        entry: Entry,
        workload: LoadOperation,
        keys: u64,
        pairs: usize,
    ) -> Result<Self> {
        let turn = entry.turns(cluster, workload, keys).await?;
        let baseline_turn = entry.turns(baseline, workload, keys).await?;
        let pairs = turns::alternate(turn, baseline_turn, pairs).await?;
        let throughput = Ratio::of(pairs.iter().map(|(new, old)| new.per_second / old.per_second))?;
        let (turns, baseline_turns): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
        Ok(Self {
            layout,
            entry,
            workload,
            per_second: report::median(turns.iter().map(|turn| turn.per_second)),
            baseline_per_second: report::median(baseline_turns.iter().map(|turn| turn.per_second)),
            throughput,
            servers_cpu: cpu_per_operation(&turns) / cpu_per_operation(&baseline_turns),
        })
    }

    pub fn columns(&self) -> report::Row {
        vec![
            ("LAYOUT", self.layout.name()),
            ("VIA", format!("{:?}", self.entry)),
            ("WORKLOAD", format!("{:?}", self.workload)),
            ("PER SECOND", format!("{:.0}", self.per_second)),
            ("BASELINE", format!("{:.0}", self.baseline_per_second)),
            ("THROUGHPUT", self.throughput.text()),
            ("SERVER CPU", format!("{:.2}", self.servers_cpu)),
        ]
    }
}
