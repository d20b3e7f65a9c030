//! Retirement of replaced keys. As long as anything needs a key, the retirement is refused and the error lists all
//! reasons. After the retirement, the key must be gone, even from the memory of the servers.
//!
//! All parts of the test use one cluster. First, the test creates every condition that can block the retirement of a
//! storage key ([`blockers`]). Then a raft key is retired while the leader still holds writes that were encrypted with
//! that key ([`late`]). Then keys are replaced many times. The amount of key data that a node stores and loads must not
//! grow ([`rounds`]). Before and after a retirement, the memory of all servers is searched for the key ([`memory`]).
//!
//! The test must trigger each possible reason for a refusal ([`REASONS`]).
//!
//! `ELASTICKV_SCALE=full` replaces the keys twenty times.

mod blockers;
mod late;
mod memory;
mod rounds;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::Value;

use crate::keys::admin::{Blocker, CONFIRM_FLAGS, blocker, blockers_in, encryption, only_key};
use crate::keys::common::{put, rolling_restart};
use memory::DataKeyBytes;

const LEADER: NodeIndex = NodeIndex(0);
const WITH_LEFTOVERS: NodeIndex = NodeIndex(1);
const PAUSED: NodeIndex = NodeIndex(2);
/// The name of the check that compares a member's keys and stage with those of the leader.
const IN_SYNC_CHECK: &str = "state-in-sync";
const FILES_CHECK: &str = "no-file-under-it";
/// All reasons for which a cluster with healthy members can refuse a retirement. `MalformedRows` is not listed, because
/// it needs a damaged store. Unit tests cover that reason.
const REASONS: [&str; 16] = [
    "BeforeKeyFloor",
    "CountedBefore",
    "FilesLeft",
    "KeyInUse",
    "KeyNotClosed",
    "Leftovers",
    "LogFromBefore",
    "NotCounted",
    "NotInKeyFloor",
    "OlderReads",
    "RewriteAtWork",
    "RowsLeft",
    "EncryptsUnderKey",
    "SnapshotFromBefore",
    "SnapshotUnderWay",
    "Unreachable",
];
/// How long a running request may still use a key after the key was retired.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(5);
/// Values in each batch.
const VALUES: usize = 40;

type RetireBlockers = BTreeSet<Blocker>;

fn on_all_members(check: &str, reason: &str) -> RetireBlockers {
    ["n1", "n2", "n3"].into_iter().map(|name| blocker(name, check, reason)).collect()
}

fn union<const N: usize>(parts: [RetireBlockers; N]) -> RetireBlockers {
    parts.into_iter().flatten().collect()
}

fn on_member(member: &str, check: &str, reason: &str) -> RetireBlockers {
    [blocker(member, check, reason)].into()
}

/// Returns the problems in a JSON document. The document's findings and its error must list the same problems.
fn problems_in(document: &Value) -> Result<RetireBlockers> {
    let blocking = blockers_in(document)?;
    let in_error = document["error"]["blocking"].as_array().map_or(0, Vec::len);
    ensure!(in_error == blocking.len(), "the error lists other problems than the findings: {document}");
    ensure!(blocking.is_empty() || document["error"]["name"] == "GateRefused", "{document}");
    Ok(blocking.into_iter().collect())
}

struct RetirementTest {
    cluster: Cluster,
    values: usize,
    /// The reasons that have occurred so far.
    occurred: RefCell<BTreeSet<String>>,
}

impl RetirementTest {
    async fn start_encrypted(config: ClusterConfig) -> Result<Self> {
        let config =
            config.encrypted().traceable().with_fault_points().election_timeout(Duration::from_millis(2500));
        // The test may pause writes for a long time, so use a long timeout. Also disable automatic snapshots.
        let config = config.setting("request-timeout", "120s").setting("snapshot-entries", 0);
        let test = Self { cluster: config.start().await?, values: 0, occurred: RefCell::default() };
        test.cluster.transfer_leadership(LEADER, TIMEOUT).await?;
        test.run(&format!("enable-storage-envelope {CONFIRM_FLAGS}")).await?;
        test.run(&format!("enable-raft-envelope {CONFIRM_FLAGS}")).await?;
        Ok(test)
    }

    async fn run(&self, line: &str) -> Result<Value> {
        encryption(&self.cluster, line, 0).await
    }

    async fn write(&mut self) -> Result<()> {
        let client = self.cluster.node(LEADER).client();
        for _ in 0..VALUES {
            let (key, value) = pair(self.values);
            client.put(key, value, Bytes::new()).await?;
            self.values += 1;
        }
        Ok(())
    }

    async fn check_all_values(&self) -> Result<()> {
        let leader = self.cluster.settle(TIMEOUT).await?;
        let content = self.cluster.node(leader).client().scan_all(Linearizable).await?;
        let mut expected: Vec<_> = (0..self.values).map(pair).collect();
        expected.sort();
        ensure!(content == expected, "found {} of {} values", content.len(), expected.len());
        self.cluster.check_digests().await?;
        Ok(())
    }

    /// The problems according to `--dry-run`, which changes nothing.
    async fn simulate(&self, key: u32) -> Result<RetireBlockers> {
        self.problems(key, "--dry-run --no-wait").await
    }

    /// Wait until `--dry-run` reports exactly these problems. Files are ignored, because an interrupted rewrite may or
    /// may not have replaced them.
    async fn wait_for_problems(&self, key: u32, expected: &RetireBlockers) -> Result<()> {
        wait::until("the expected problems", TIMEOUT, || async {
            let mut found = self.simulate(key).await?;
            found.retain(|(_, check, _)| check != FILES_CHECK);
            ensure!(found == *expected, "found {found:?}, expected {expected:?}");
            Ok(())
        })
        .await
    }

    /// Run `retire-dek`, which must refuse.
    async fn problems(&self, key: u32, flags: &str) -> Result<RetireBlockers> {
        let line = format!("retire-dek --key-id {key} {flags}");
        let found = problems_in(&encryption(&self.cluster, &line, 3).await?)?;
        self.occurred.borrow_mut().extend(found.iter().map(|(.., reason)| reason.clone()));
        Ok(found)
    }

    fn check_all_reasons_occurred(&self) -> Result<()> {
        let occurred = self.occurred.borrow();
        let missing: Vec<_> = REASONS.into_iter().filter(|reason| !occurred.contains(*reason)).collect();
        ensure!(missing.is_empty(), "these reasons have not occurred: {missing:?}");
        Ok(())
    }

    /// With `--no-wait`, the command takes no counts and no snapshots.
    async fn attempt_once(&self, key: u32) -> Result<RetireBlockers> {
        let flags = format!("{CONFIRM_FLAGS} --no-wait --op-id {}", uuid::Uuid::now_v7());
        wait::until("the refusal", TIMEOUT, || self.problems(key, &flags)).await
    }

    /// Try to retire the key, and return the problems. If a member has not applied the latest entry yet, try again.
    async fn try_retire(&self, key: u32) -> Result<RetireBlockers> {
        wait::until("all members to be in sync", TIMEOUT, || async {
            let found = self.attempt_once(key).await?;
            ensure!(!found.iter().any(|(_, check, _)| check == IN_SYNC_CHECK), "{found:?}");
            Ok(found)
        })
        .await
    }

    /// Retire the key, and check that it is gone from all sidecars.
    async fn retire(&self, key: u32, extra_flags: &str) -> Result<()> {
        let document = self.run(&format!("retire-dek --key-id {key} {CONFIRM_FLAGS}{extra_flags}")).await?;
        ensure!(document["data"]["changed"] == true, "{document}");
        let again = self.run(&format!("retire-dek --key-id {key} {CONFIRM_FLAGS}")).await?;
        ensure!(again["data"]["changed"] == false, "{again}");
        for node in self.cluster.nodes() {
            let sidecar = std::fs::read_to_string(node.data_dir.join("encryption/keys.json"))?;
            ensure!(!sidecar.contains(&format!("\"{key}\"")), "{} still has the key: {sidecar}", node.name);
        }
        Ok(())
    }

    fn secret(&self, key: u32) -> Result<DataKeyBytes> {
        DataKeyBytes::of(self.cluster.node(LEADER), &self.cluster.kek_file(), key)
    }

    /// Make the original node the leader again. It may have lost the leadership during the memory search.
    async fn restore_leader(&self) -> Result<()> {
        self.cluster.settle(TIMEOUT).await?;
        self.cluster.transfer_leadership(LEADER, TIMEOUT).await
    }

    /// Check that all servers have the key in memory.
    async fn check_in_memory(&self, secret: &DataKeyBytes) -> Result<()> {
        for node in self.cluster.nodes() {
            let found = secret.search(node)?;
            ensure!(found.is_complete(), "{} uses the key, but the search found only {found:?}", node.name);
        }
        self.restore_leader().await
    }

    /// Check that no server has any part of the key in memory. Requests that still use the key get some time to end.
    async fn check_not_in_memory(&self, secret: &DataKeyBytes) -> Result<()> {
        wait::until("the key to be removed from memory", IN_FLIGHT_TIMEOUT, || async {
            for node in self.cluster.nodes() {
                let found = secret.search(node)?;
                ensure!(found.is_empty(), "{} still has the key in memory: {found:?}", node.name);
            }
            Ok(())
        })
        .await?;
        self.restore_leader().await
    }
}

fn pair(number: usize) -> (Bytes, Bytes) {
    (format!("key-{number:05}").into(), format!("value of {number}, which is long enough").into())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_key_can_be_retired_only_when_nothing_needs_it() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut test = RetirementTest::start_encrypted(ClusterConfig::on_tmpfs("retire")).await?;
    test.write().await?;
    test.run("rotate-dek --purpose storage").await?;
    blockers::storage(&mut test).await.context("retiring a storage key")?;
    late::raft(&mut test).await.context("retiring a raft key while writes under it are paused")?;
    test.check_all_reasons_occurred()?;
    rounds::run(&mut test).await.context("replacing keys many times")?;
    rolling_restart(&test.cluster).await?;
    test.check_all_values().await?;
    test.cluster.finish().await
}

/// The rows stay plaintext in this test, so only log entries can need the key.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_raft_key_can_be_retired_while_rows_are_plaintext() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("retired-clear").nodes(1).encrypted().start().await?;
    let run = async |line: &str| encryption(&cluster, line, 0).await;
    run(&format!("bootstrap {CONFIRM_FLAGS}")).await?;
    run(&format!("enable-raft-envelope {CONFIRM_FLAGS}")).await?;
    let old = only_key(&cluster, "raft", "active").await?;
    put(&cluster, "kept", "value").await?;
    run("rotate-dek --purpose raft").await?;
    run(&format!("retire-dek --key-id {old} {CONFIRM_FLAGS} --prepare --deadline 180s")).await?;
    ensure!(only_key(&cluster, "raft", "retired").await? == old);
    cluster.finish().await
}
