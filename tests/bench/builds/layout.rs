//! Clusters whose keys are divided into ranges and groups.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use elastickv_tests::cluster::Cluster;
use serde::Serialize;

use crate::elastickv;
use crate::load::{VALUE_BYTES, key};

const BALANCE_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of data groups in a distributed layout.
const GROUPS: u64 = 3;

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Layout {
    pub ranges: u64,
    /// Whether the ranges are in data groups. Otherwise, they are in the control group.
    pub is_distributed: bool,
}

impl Layout {
    pub fn name(self) -> String {
        format!("ranges: {}, groups: {}", self.ranges, self.groups())
    }

    fn groups(self) -> u64 {
        if self.is_distributed { GROUPS } else { 1 }
    }

    /// Divides the keys `0..keys` evenly, and leaves the balancer paused. Each data group gets adjacent ranges.
    pub async fn apply(self, cluster: &Cluster, keys: u64) -> Result<()> {
        let admin = cluster.ranges();
        admin.pause().await?;
        if self.is_distributed {
            // While there are only three ranges, the balancer gives each one its own group and its own leader.
            self.split(cluster, keys, (1..GROUPS).map(|group| group * self.ranges / GROUPS).collect())
                .await?;
            distribute(cluster).await?;
            admin.pause().await?;
        }
        self.split(cluster, keys, (1..self.ranges).collect()).await?;
        let ranges = admin.list().await?;
        let groups: BTreeSet<_> = ranges.iter().map(|range| range.group_id).collect();
        let found = (ranges.len() as u64, groups.len() as u64);
        ensure!(found == (self.ranges, self.groups()), "expected {}, but found {found:?}", self.name());
        Ok(())
    }

    /// The number of the first key of a range.
    fn first_key(self, range: u64, keys: u64) -> u64 {
        range * keys / self.ranges
    }

    async fn split(self, cluster: &Cluster, keys: u64, ranges: Vec<u64>) -> Result<()> {
        for batch in ranges.chunks(100) {
            let starts: Vec<_> = batch.iter().map(|range| key(self.first_key(*range, keys))).collect();
            cluster.ranges().split(&starts).await?;
        }
        Ok(())
    }
}

/// Makes the balancer move all ranges into data groups. On three nodes, it does so only after a move by hand.
async fn distribute(cluster: &Cluster) -> Result<()> {
    let admin = cluster.ranges();
    let names: Vec<_> = cluster.nodes().iter().map(|node| node.name.to_string()).collect();
    admin.move_key(key(0), &names).await?;
    admin.resume().await?;
    admin.wait_until_balanced(BALANCE_TIMEOUT).await.map(drop)
}

pub async fn fill(cluster: &Cluster, keys: u64) -> Result<()> {
    elastickv::fill(cluster, keys, VALUE_BYTES, key).await
}

pub fn processes(cluster: &Cluster) -> Vec<u32> {
    cluster.nodes().iter().filter_map(|node| node.process.id()).collect()
}
