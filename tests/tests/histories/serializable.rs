//! During all kinds of faults, transactions must be strictly serializable, and single-key operations must be
//! linearizable. The cluster is encrypted, and its DEKs are replaced meanwhile.
//!
//! Each control run is a short run in which the servers have one safety rule disabled. The checker must then find an
//! error.

use anyhow::{Result, ensure};
use elastickv_check::Anomaly::{
    self, AbortedRead, DecreasingTimestamp, DivergedLists, DuplicateAppend, LostAppend, NotLinearizable,
    OwnEffectRead, ReadSkew, RealTimeCycle, WriteSkew, WrongTotal,
};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::histories::HistoryConfig;
use elastickv_tests::nemesis::{FaultKind, FaultRounds};
use elastickv_tests::{scale, test_slots};

use crate::histories::run::{HistoryRun, SEED};

#[tokio::test(flavor = "multi_thread")]
async fn histories_are_strictly_serializable_during_faults() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let run =
        run_with_faults(ClusterConfig::new("histories").encrypted(), scale::pick(6, 60), &FaultKind::ALL)
            .await?;
    run.require_consistent(80.0, scale::pick(10.0, 5.0))?;
    ensure!(run.record.already_applied_retries > 0, "no retried write had already taken effect");
    run.cluster.check_digests().await?;
    run.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: slow"]
async fn control_without_read_validation_updates_are_lost() -> Result<()> {
    let any_of = [DivergedLists, LostAppend, ReadSkew, WriteSkew, WrongTotal];
    control("read-validation", 1, &FaultKind::ALL, &any_of).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: slow"]
async fn control_without_request_ids_repeated_writes_are_applied_twice() -> Result<()> {
    let any_of = [DuplicateAppend, AbortedRead, OwnEffectRead, DivergedLists, NotLinearizable];
    control("sessions", 4, &FaultKind::ALL, &any_of).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: slow"]
async fn control_without_leader_confirmation_reads_are_stale() -> Result<()> {
    let any_of = [RealTimeCycle, NotLinearizable, LostAppend, DivergedLists];
    control("fresh-reads", 2, &FaultKind::ALL, &any_of).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: slow"]
async fn control_without_the_ceiling_a_clock_jump_hides_writes() -> Result<()> {
    let any_of = [DecreasingTimestamp, LostAppend, NotLinearizable, RealTimeCycle, WrongTotal];
    control("ceiling", 1, &[FaultKind::JumpClock], &any_of).await
}

async fn control(rule: &str, rounds: usize, faults: &[FaultKind], any_of: &[Anomaly]) -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::new(&format!("no-{rule}")).setting("testing-without", rule);
    run_with_faults(config, rounds, faults).await?.require_any_of(any_of)
}

async fn run_with_faults(config: ClusterConfig, rounds: usize, faults: &[FaultKind]) -> Result<HistoryRun> {
    let (seed, acknowledged_between) = (*SEED, scale::pick(300, 850));
    let faults = FaultRounds { rounds, seed, acknowledged_between, faults: faults.to_vec() };
    HistoryRun::of(config.with_links().with_adjustable_clocks(), HistoryConfig::new(seed), faults).await
}
