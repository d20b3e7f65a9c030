//! Errors about nodes that are not members or have no vote.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::transcripts::{Operator, tls_flags};
use elastickv_types::NodeName;

pub fn waiting_node_errors(operator: &mut Operator, cluster: &Cluster, address: &str) -> Result<()> {
    let tls_options = tls_flags(cluster.authority()?, cluster.authority()?.owner());
    let add_context = format!("context add new --endpoint {address} {tls_options} --pin");
    operator.expect_error("EK-1004", &add_context, 5)?;
    operator.expect_error("EK-1010", "cluster add n9=127.0.0.1:1 --no-wait", 5)?;
    let member = cluster.nodes()[0].address;
    let both = format!("--context none --endpoint {member},{address} {tls_options}");
    operator.expect_error("EK-1222", &format!("{both} cluster status"), 0)?;
    let silent = format!("--context none --endpoint {member},127.0.0.1:1 {tls_options}");
    operator.expect_error("EK-1224", &format!("{silent} cluster status"), 0)?;
    let [one, other] = colliding_names()?;
    operator.expect_error("EK-1226", &format!("encryption probe-node-id {one} {other}"), 3)?;
    Ok(())
}

pub fn add_as_advised(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    operator.advice("EK-1004").with("MEMBER", cluster.nodes()[0].address).resolves();
    operator.run_successfully("context remove new")
}

/// Afterwards, n4 is the leader.
pub fn learner_errors(operator: &mut Operator) -> Result<()> {
    operator.expect_error("EK-1207", "cluster transfer-leader n4", 3)?;
    operator.expect_error("EK-1210", "cluster promote n4 --min-applied-index 999999999", 3)?;
    operator.advice("EK-1210").explained().with("NAME", "n4").shows("n4");
    operator.advice("EK-1207").recorded().resolves();
    Ok(())
}

/// Returns two node names with the same short node id. There are only 65,536 short ids, so the search is fast.
fn colliding_names() -> Result<[NodeName; 2]> {
    let mut seen = BTreeMap::new();
    for number in 0..u32::from(u16::MAX) {
        let name: NodeName = format!("node{number}").parse()?;
        if let Some(other) = seen.insert(name.full_id().short(), name.clone()) {
            return Ok([other, name]);
        }
    }
    None.context("no names with the same short id")
}
