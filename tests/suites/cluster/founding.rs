//! Founders are killed at each step of the founding. The cluster still gets the newest version, encrypted files and a
//! journal.
//!
//! The steps are the failpoints that the founders pass in a run without faults. The long version kills each founder, and
//! all together, each time that they pass one. The short version takes a random sample.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use elastickv_tests::canaries::{self, CanarySearch};
use elastickv_tests::fault_points::FaultPoints;
use elastickv_tests::process::Process;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::seq::SliceRandom;

use crate::artifacts::setup::Trial;
use crate::keys::common::{EXIT_START_REFUSED, logged_error};

const FOUNDERS: usize = 3;

#[derive(Clone, Debug)]
struct Kill {
    founder: usize,
    point: String,
    nth: usize,
    /// The other founders die too.
    takes_all: bool,
}

/// Starts the founders of a cluster from `cluster init`, as builds with these ranges of cluster versions.
fn start(versions: [&str; FOUNDERS], kill: Option<&Kill>) -> Result<(Trial, Vec<FaultPoints>)> {
    let mut trial = Trial::new("founding")?;
    trial.run(&trial.init_line("trial"))?;
    let mut all_points = Vec::new();
    for (founder, versions) in versions.into_iter().enumerate() {
        let dir = trial.operator.home().join(format!("points-{founder}"));
        let points = FaultPoints::below(dir.clone())?;
        if let Some(kill) = kill.filter(|kill| kill.founder == founder) {
            points.kill_at(&kill.point, kill.nth)?;
        }
        all_points.push(points);
        trial.flags = vec![
            format!("--testing-points-dir={}", dir.display()).into(),
            format!("--testing-cluster-versions={versions}").into(),
            // Like a power failure, a kill then loses what is not synced.
            "--testing-file-layer=losing".into(),
        ];
        trial.start_node()?;
    }
    Ok((trial, all_points))
}

/// Restarts the killed founders until the cluster is complete. Returns whether one was killed.
async fn finish_founding(trial: &Trial, takes_all: bool) -> Result<bool> {
    let mut restarts = 0;
    let finished = wait::until("the end of the founding", TIMEOUT * 2, async || {
        let report = trial.operator.run_json("encryption status --deadline 1s")?;
        ensure!(!report["data"]["files_encrypted_index"].is_null(), "{report}");
        Ok(())
    });
    let mut finished = std::pin::pin!(finished);
    loop {
        let ended = wait::until("a kill", TIMEOUT * 3, async || {
            trial.nodes.iter().find_map(Process::ended).context("all founders run")
        });
        tokio::select! {
            finished = &mut finished => return finished.map(|()| restarts > 0),
            status = ended => ensure!(status?.code().is_none(), "a founder has stopped by itself"),
        }
        restarts += 1;
        if takes_all {
            trial.nodes.iter().try_for_each(|node| node.kill().map(drop))?;
        }
        trial.nodes.iter().filter(|node| node.id().is_none()).try_for_each(Process::start)?;
    }
}

/// Acts on each claim: it reads the journal, and searches the disks for a name.
async fn check(trial: &Trial, version: u32) -> Result<()> {
    trial.run("cluster wait --for healthy")?;
    ensure!(trial.run("cluster status")?["cluster_version"] == version);
    let name = [(); canaries::BYTES].map(|()| rand::random_range(b'a'..=b'z'));
    trial.run(&format!("kv put {} value", String::from_utf8_lossy(&name)))?;
    trial.add_user("auditor", "monitor")?;
    ensure!(trial.run("audit list")?.to_string().contains("user:auditor"), "the journal lacks the call");
    for (number, node) in (1..).zip(&trial.nodes) {
        node.kill()?;
        let dir = trial.node_dir(number).join("data");
        ensure!(fs::read_to_string(dir.join("identity.json"))?.contains(r#""has_encrypted_files": true"#));
        let found = CanarySearch::of(&[name])?.without_keys(&dir)?;
        ensure!(found.canaries() == 0, "{found}");
    }
    Ok(())
}

/// Returns whether the founder has reached the point. Another founder may have become the leader.
async fn found_despite(kill: &Kill) -> Result<bool> {
    let (trial, points) = start(["1-2"; FOUNDERS], Some(kill))?;
    let founding = async {
        let was_killed = finish_founding(&trial, kill.takes_all).await?;
        points[kill.founder].release(&kill.point)?;
        // The kill may have come just before its release.
        let was_killed_late = points[kill.founder].count(&kill.point, "killed")? > usize::from(was_killed);
        if was_killed_late {
            trial.nodes[kill.founder].kill()?;
            trial.nodes[kill.founder].start()?;
        }
        check(&trial, 2).await.map(|()| was_killed || was_killed_late)
    };
    let logs = || String::from_iter(trial.nodes.iter().map(Process::log_tail));
    founding.await.with_context(|| format!("{kill:?}\n{}", logs()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_founder_that_restarts_with_the_id_of_its_cluster_creates_it_at_the_newest_version() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    for (point, takes_all) in [("founders-invited", false), ("cluster-created", true)] {
        ensure!(found_despite(&Kill { founder: 0, point: point.to_owned(), nth: 1, takes_all }).await?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_founding_survives_a_kill_at_each_step() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (trial, points) = start(["1-2"; FOUNDERS], None)?;
    finish_founding(&trial, false).await?;
    let mut kills = Vec::new();
    for (founder, points) in points.iter().enumerate() {
        let mut counts = BTreeMap::new();
        for reached in points.reached()? {
            let nth = *counts.entry(reached.point.clone()).and_modify(|nth| *nth += 1).or_insert(1);
            kills.extend([false, true].map(|takes_all| Kill {
                founder,
                point: reached.point.clone(),
                nth,
                takes_all,
            }));
        }
    }
    check(&trial, 2).await?;
    let steps = kills.len();
    kills.shuffle(&mut rand::rng());
    kills.truncate(scale::pick(8, steps));
    let runs = stream::iter(kills).map(|kill| tokio::spawn(async move { found_despite(&kill).await }));
    let reached: Vec<bool> = runs.buffer_unordered(3).map(|joined| joined?).try_collect().await?;
    let killed = reached.iter().filter(|was_killed| **was_killed).count();
    println!("{} of {steps} cases have run, and {killed} have reached their failpoint", reached.len());
    ensure!(killed > 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn founders_with_different_builds_choose_the_newest_common_version_or_refuse() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    for (versions, common) in [(["1-3", "1-3", "1-2"], 2), (["2-3", "3-4", "1-3"], 3)] {
        let (trial, _) = start(versions, None)?;
        finish_founding(&trial, false).await?;
        check(&trial, common).await?;
    }
    let (trial, _) = start(["1-1", "1-2", "2-2"], None)?;
    ensure!(trial.nodes[0].wait_for_exit(TIMEOUT).await?.code() == Some(EXIT_START_REFUSED));
    let error = logged_error(&trial.nodes[0])?;
    ensure!(
        error.contains("ClusterVersionUnsupported") && error.contains("n3 supports version 2"),
        "{error}"
    );
    let identity = fs::read_to_string(trial.node_dir(1).join("data/identity.json"))?;
    ensure!(!identity.contains("cluster_id"), "the refusal has left a cluster behind");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn founders_that_restart_with_the_id_of_their_cluster_still_name_the_missing_one() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let kill = Kill { founder: 0, point: "founders-invited".to_owned(), nth: 1, takes_all: true };
    let (trial, _) = start(["1-1"; FOUNDERS], Some(&kill))?;
    trial.nodes[0].wait_for_exit(TIMEOUT).await?;
    for node in &trial.nodes[1..] {
        node.kill()?;
        node.start()?;
    }
    trial.wait_for("doctor", |report| report.to_string().contains("cannot reach n1")).await
}
