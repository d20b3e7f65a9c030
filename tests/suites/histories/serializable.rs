//! During all kinds of faults, transactions must be strictly serializable, and single-key operations must be
//! linearizable. The cluster is encrypted, and its DEKs are replaced meanwhile.
//!
//! The simulation has further control runs, with the same clients and checkers.

use anyhow::{Result, ensure};
use elastickv_check::Anomaly::{DecreasingTimestamp, LostAppend, NotLinearizable, RealTimeCycle, WrongTotal};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::histories::HistoryConfig;
use elastickv_tests::nemesis::{FaultKind, FaultRounds};
use elastickv_tests::{scale, test_slots};

use crate::histories::run::{HistoryRun, SEED};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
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
#[ignore = "release: slow control"]
async fn control_without_the_ceiling_a_clock_jump_hides_writes() -> Result<()> {
    let any_of = [DecreasingTimestamp, LostAppend, NotLinearizable, RealTimeCycle, WrongTotal];
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::new("no-ceiling").setting("testing-without", "ceiling");
    run_with_faults(config, 1, &[FaultKind::JumpClock]).await?.require_any_of(&any_of)
}

async fn run_with_faults(config: ClusterConfig, rounds: usize, faults: &[FaultKind]) -> Result<HistoryRun> {
    let (seed, acknowledged_between) = (*SEED, scale::pick(300, 850));
    let faults = FaultRounds { rounds, seed, acknowledged_between, faults: faults.to_vec() };
    HistoryRun::of(config.with_links().with_adjustable_clocks(), HistoryConfig::new(seed), faults).await
}
