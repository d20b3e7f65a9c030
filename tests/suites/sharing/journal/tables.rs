//! Each RPC is recorded as docs/security.md says. `sharing::audit` checks the operations of the other protocols.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::NodeClient;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{test_slots, workspace};
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use crate::sharing::{SharedCluster, YES};

/// These commands send the RPCs that refuse an empty request before they announce it.
const COMMANDS: [&str; 11] = [
    "user issuer remove unknown",
    "audit configure --keep 30d",
    "backup create full",
    "backup restore full",
    "quota set redis/1 1GiB",
    "encryption rotate-dek --purpose raft",
    "encryption retire-dek --all",
    "encryption replace-deks",
    "encryption goal pause",
    "encryption rewrite --rate 1B/s --no-wait",
    "encryption rewrite cancel",
];

/// The path of each RPC, and its column `journal`.
fn documented() -> Result<BTreeMap<String, String>> {
    let page = fs::read_to_string(workspace::root().join("docs/security.md"))?;
    let (_, table) = page.split_once("| call | needs | journal |").context("no table")?;
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    let cells = rows.map(|row| Vec::from_iter(row.split('|').map(str::trim)));
    Ok(cells.map(|cells| (cells[1].trim_matches('`').to_owned(), cells[3].to_owned())).collect())
}

async fn send_empty_request(client: &NodeClient, path: &str) -> Result<()> {
    let mut grpc = Grpc::new(client.channel());
    grpc.ready().await?;
    let (request, path) = (tonic::Request::new(()), path.parse()?);
    let first_response = async {
        grpc.server_streaming(request, path, ProstCodec::<(), ()>::default())
            .await?
            .into_inner()
            .message()
            .await
    };
    tokio::time::timeout(TIMEOUT, first_response).await.map(drop).context("no response")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn each_rpc_is_journaled_summarized_or_neither() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("rpcs").await?;
    let trial = &cluster.trial;
    for line in COMMANDS {
        let consent = if line.starts_with("backup create") { "" } else { YES };
        println!("{line}: {}", trial.operator.run_json(&format!("{line} {consent}"))?["error"]);
    }
    let user = cluster.add_user("root", "all=* operate admin")?;
    let mut wrong = Vec::new();
    for (path, recording) in documented()? {
        // Some RPCs run only on the leader. A drained node could not lead.
        for node in 0..3 {
            send_empty_request(&user.grpc(node)?, &path).await.context(path.clone())?;
            if path.ends_with("/Drain") {
                send_empty_request(&user.grpc(node)?, "/elastickv.v1.Cluster/Undrain").await?;
            }
        }
        trial.wait_for("cluster wait --for leader", |document| document["ok"] == true).await?;
        let call = path.trim_start_matches('/').trim_start_matches("elastickv.v1.");
        let entries = cluster.journal(&format!("--call {call}"))?;
        let is_accepted = |entry: &&serde_json::Value| entry["result"] != "NotPermitted";
        let types = BTreeSet::from_iter(
            entries.iter().filter(is_accepted).filter_map(|entry| entry["type"].as_str()),
        );
        let has_unannounced_success = entries
            .iter()
            .any(|entry| entry["type"] == "summary" && entry["result"] == "Ok" && entry["user"] == "root");
        let is_right = match recording.as_str() {
            "journaled" => types.contains("intent") && types.contains("outcome") && !has_unannounced_success,
            "summarized" => types == ["summary"].into(),
            _ => types.is_empty(),
        };
        if !is_right {
            wrong.push(format!("{path} is {recording}, but has {types:?}"));
        }
    }
    ensure!(documented()?.len() > 100 && wrong.is_empty(), "{wrong:#?}");
    Ok(())
}
