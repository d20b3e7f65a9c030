//! Each part of a data directory can be current, old or missing, and this test tries all combinations. The member must
//! either serve all data, or refuse to start or wait with a specific error. It must never use the same epoch in two runs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use elastickv_tests::cluster::{Cluster, control_group};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::describe_exit;
use elastickv_tests::scale;
use elastickv_tests::wait::{self, TIMEOUT};

use super::{EXIT_NOT_ADMITTED, LOG, STORE, copy, encrypted_cluster};
use crate::keys::common::{
    EXIT_START_REFUSED, WAITING_FOR_FILES, any_follower, leader_client, log_since_start, logged_error, put,
    stop,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PartVersion {
    Current,
    Earlier,
    Missing,
}

const VERSIONS: [PartVersion; 3] = [PartVersion::Current, PartVersion::Earlier, PartVersion::Missing];

/// The parts of a data directory, except its identity.
const SIDECAR: &str = "encryption";
const LOAD_MARK: &str = "groups/1/log-load";
const SNAPSHOTS: &str = "groups/1/snapshots";
const PARTS: [&str; 5] = [SIDECAR, LOAD_MARK, STORE, LOG, SNAPSHOTS];
/// Within this time, the member must either serve requests or refuse to start.
const START_LIMIT: Duration = Duration::from_secs(10);

type PartVersions = BTreeMap<&'static str, PartVersion>;

fn all_combinations() -> Vec<PartVersions> {
    let mut all = vec![PartVersions::new()];
    for part in PARTS {
        for versions in std::mem::take(&mut all) {
            all.extend(
                VERSIONS.map(|version| versions.clone().into_iter().chain([(part, version)]).collect()),
            );
        }
    }
    all
}

/// Each start of the node writes a new token to the sidecar, the log and the store. Returns whether these parts have
/// the same token. A missing store is ignored. The server must detect every mismatch.
fn has_matching_tokens(versions: &PartVersions) -> bool {
    let sidecar = versions[SIDECAR];
    versions[LOAD_MARK] == sidecar && [sidecar, PartVersion::Missing].contains(&versions[STORE])
}

/// Replace a part with the same part of another directory, or remove the part.
fn place_part(part: &str, from: Option<&PathBuf>, to: &Path) -> Result<()> {
    let to = to.join(part);
    if to.is_dir() {
        fs::remove_dir_all(&to)?;
    } else if to.exists() {
        fs::remove_file(&to)?;
    }
    if let Some(from) = from.map(|from| from.join(part)).filter(|from| from.exists()) {
        copy(&from, &to)?;
    }
    Ok(())
}

/// Start the member, and wait until it serves requests or refuses to start. If it refuses or waits for a missing
/// directory, this function returns the error.
async fn start(cluster: &Cluster, index: NodeIndex) -> Result<Option<String>> {
    let node = cluster.node(index);
    let committed_index = control_group(&leader_client(cluster).await?.describe().await?)?.committed_index;
    cluster.start(index)?;
    wait::until("the member to serve or to refuse its start", START_LIMIT, || async {
        if let Some(status) = node.process.ended() {
            let error = logged_error(&node.process).unwrap_or_default();
            let name = error.split(':').next().unwrap_or_default().to_owned();
            let refused = [Some(EXIT_START_REFUSED), Some(EXIT_NOT_ADMITTED)].contains(&status.code());
            let end = format!("{}\n{}", describe_exit(status), log_since_start(&node.process));
            ensure!(refused && !name.is_empty(), wait::PermanentError(end));
            return Ok(Some(name));
        }
        let response = match node.client().describe().await {
            Err(error) if error.to_string().contains(WAITING_FOR_FILES) => {
                node.process.kill()?;
                return Ok(Some(error.to_string()));
            }
            response => response?,
        };
        let reasons: Vec<_> = response.reasons.iter().map(|reason| reason.message.as_str()).collect();
        ensure!(response.ready, "not ready: {reasons:?}");
        ensure!(control_group(&response)?.applied_index >= committed_index, "not all entries are applied");
        Ok(None)
    })
    .await
}

/// Write a value, create a snapshot, and stop the member. Its log keeps all entries.
async fn write_and_snapshot(cluster: &Cluster, index: NodeIndex, key: &str) -> Result<()> {
    put(cluster, key, "value").await?;
    cluster.settle(TIMEOUT).await?;
    cluster.node(index).client().snapshot(false).await?;
    stop(cluster, index).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_node_with_a_partly_restored_directory_serves_correct_data_or_refuses_to_start() -> Result<()> {
    let cluster = encrypted_cluster("parts").await?;
    let index = any_follower(&cluster).await?;
    let dir = &cluster.node(index).data_dir;
    let (earlier, current) = (cluster.scratch().join("earlier"), cluster.scratch().join("present"));
    write_and_snapshot(&cluster, index, "first").await?;
    copy(dir, &earlier)?;
    for key in ["second", "third"] {
        cluster.start(index)?;
        write_and_snapshot(&cluster, index, key).await?;
    }
    copy(dir, &current)?;
    let mut failures = Vec::new();
    for versions in
        all_combinations().iter().filter(|versions| scale::pick(has_matching_tokens(versions), true))
    {
        for (part, version) in versions {
            let from = match version {
                PartVersion::Current => Some(&current),
                PartVersion::Earlier => Some(&earlier),
                PartVersion::Missing => None,
            };
            place_part(part, from, dir)?;
        }
        cluster.node(index).remove_copies()?;

        let outcome = start(&cluster, index).await;
        let repeats = cluster.nonces()?.repeats;
        println!("{versions:?}: {outcome:?}");
        match &outcome {
            Ok(Some(_)) => {}
            Ok(None) => {
                cluster.check_digests().await?;
                // The next case continues with this state.
                stop(&cluster, index).await?;
                copy(dir, &current)?;
            }
            Err(_) => drop(cluster.kill(&[index])?),
        }
        if outcome.is_err() || repeats > 0 {
            failures.push(format!("{versions:?}: {outcome:?}, {repeats} repeated nonces"));
        }
    }

    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    cluster.finish().await
}
