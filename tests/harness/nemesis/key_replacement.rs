//! Encrypts a cluster, and replaces its DEKs again and again in the background.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1::{self, KeyState};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::operator::{admin, endpoint_flag};
use crate::wait::TIMEOUT;

const COMMAND: &str = "encryption replace-deks --yes --expect-cluster test --deadline 2m";
/// The pause between two commands.
const PAUSE: Duration = Duration::from_millis(500);
/// A fault can still stop the command that is running when the faults end. Its successor has no such excuse.
const MAX_FAILURES_AFTER_FAULTS: usize = 1;

/// Runs `encryption replace-deks` until it is finished or dropped.
#[derive(Debug)]
pub struct KeyReplacement {
    stop: watch::Sender<bool>,
    running: JoinSet<Result<()>>,
}

impl KeyReplacement {
    /// The cluster must have a KEK.
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        cluster.encrypt().await?;
        let (stop, stopped) = watch::channel(false);
        let line = format!("{COMMAND} {}", endpoint_flag(cluster));
        Ok(Self { stop, running: JoinSet::from_iter([replace_until_stopped(line, stopped)]) })
    }

    /// Call this after the last fault. Lets the current replacement finish. Then checks that keys were rotated before
    /// this call, and that all keys except the two newest are retired.
    pub async fn finish(mut self, cluster: &Cluster) -> Result<()> {
        self.stop.send_replace(true);
        ensure!(key_states(cluster).await?.len() > 2, "no DEK was rotated during the faults");
        self.running.join_next().await.context("the task is gone")???;
        let states = key_states(cluster).await?;
        let count = |wanted| states.iter().filter(|state| **state == wanted).count();
        let retired = count(KeyState::Retired);
        println!("{retired} DEKs were replaced and retired");
        let names: Vec<_> = states.iter().map(KeyState::as_str_name).collect();
        ensure!(retired >= 2 && count(KeyState::Active) == 2 && states.len() == retired + 2, "{names:?}");
        Ok(())
    }
}

async fn key_states(cluster: &Cluster) -> Result<Vec<KeyState>> {
    let status = cluster.node(cluster.leader(TIMEOUT).await?).client().encryption_status().await?;
    Ok(status.keys.iter().map(v1::EncryptionKey::state).collect())
}

/// A retirement needs all members, so a fault may stop the command. An operator then resumes it.
async fn replace_until_stopped(line: String, mut stopped: watch::Receiver<bool>) -> Result<()> {
    let mut late_failures = 0;
    loop {
        let result = admin(&line).await?;
        if result.status == 0 {
            if tokio::time::timeout(PAUSE, stopped.wait_for(|stop| *stop)).await.is_ok() {
                return Ok(());
            }
            continue;
        }
        let text =
            |pointer| result.document.pointer(pointer).and_then(|text| text.as_str()).unwrap_or_default();
        let error = format!("replace-deks: {} {}", text("/error/code"), text("/error/message"));
        println!("{error}");
        late_failures += usize::from(*stopped.borrow());
        ensure!(text("/error/name") != "Unexpected" && late_failures <= MAX_FAILURES_AFTER_FAULTS, "{error}");

        tokio::time::sleep(PAUSE).await;
    }
}
