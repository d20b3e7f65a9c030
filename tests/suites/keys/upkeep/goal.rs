//! The cluster reaches each goal without the command, although its leader dies at each step.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::erasure::QUICK_ERASURE;
use super::replace_kek::BUNDLED;
use super::{NODES, YES, configure};
use crate::artifacts::setup::{GENERATED_KEK, Trial};
use crate::backups::items;

const GOAL_TIMEOUT: Duration = Duration::from_secs(180);

impl Trial {
    fn goal(&self) -> Result<Value> {
        Ok(self.run("encryption goal status")?["goal"].take())
    }

    /// Kills the command as soon as the cluster has recorded its request.
    pub(super) async fn begin_goal(&self, line: &str) -> Result<()> {
        let earlier = self.goal()?["requested_at"].take();
        let mut command =
            self.operator.command(&format!("{line} {YES}"), &[]).stdout(Stdio::null()).spawn()?;
        let is_recorded = async || self.goal().is_ok_and(|goal| goal["requested_at"] != earlier);
        let recorded = wait::until_true("the request", TIMEOUT, is_recorded).await;
        command.kill()?;
        let output = command.wait_with_output()?;
        recorded.with_context(|| format!("{output:?}"))
    }

    /// Calls `fault` once in each state of the goal, until the goal has finished. Returns the steps of these states.
    pub(super) async fn finish_goal(&self, fault: impl AsyncFn() -> Result<()>) -> Result<BTreeSet<String>> {
        let mut states = BTreeSet::new();
        loop {
            let next_state = async || {
                let goal = self.goal()?;
                let history = self.run("encryption history")?;
                let done = items(&history["operations"]).iter();
                let done = done.filter(|it| it["state"] == "done" && it["actor"] == goal["actor"]).count();
                let state = goal["step"].as_str().map(|step| (step.to_owned(), done));
                ensure!(
                    goal["state"] == "finished" || state.as_ref().is_some_and(|it| !states.contains(it)),
                    "{goal}"
                );
                Ok(state)
            };
            let state = wait::until("the next step", GOAL_TIMEOUT, next_state).await;
            match state.with_context(|| self.nodes.iter().map(|node| node.log_tail()).collect::<String>())? {
                Some(state) => states.insert(state),
                None => return Ok(states.into_iter().map(|(step, _)| step).collect()),
            };
            fault().await?;
        }
    }

    async fn restart_leader(&self) -> Result<()> {
        let leader = wait::until("a leader", TIMEOUT, async || {
            let name = self.run("cluster status")?["leader"].take();
            self.nodes.iter().find(|node| name == node.config().name).context("no leader")
        });
        let leader = leader.await?;
        leader.kill()?;
        leader.start()?;
        self.wait_until_ready().await
    }

    async fn reach_with_faults(&self, line: &str, expected_step: &str) -> Result<()> {
        let old_keys = self.key_ids()?;
        self.begin_goal(line).await?;
        let steps = self.finish_goal(async || self.restart_leader().await).await?;
        ensure!(steps.contains(expected_step), "{line}: the leader was killed only in {steps:?}");
        ensure!(self.has_value("old", "first")?);
        let is_kept = self.key_ids()?.iter().any(|key| old_keys.contains(key));
        ensure!(expected_step == "encrypting" || !is_kept, "{line} has kept a DEK");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn each_goal_is_reached_although_the_command_and_each_leader_are_killed() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = Trial::new("goals")?;
    trial.run(&trial.init_line("trial"))?;
    trial.flags = QUICK_ERASURE.map(Into::into).into();
    for node in NODES {
        configure(&trial.bundle(node), &[("require-encryption", "")])?;
        trial.start_node()?;
    }
    trial.wait_until_ready().await?;
    trial.create_data_group()?;
    trial.run("kv put old first")?;
    trial.reach_with_faults("encryption enable", "encrypting").await?;
    ensure!(trial.run("encryption status")?["stage"] == "fully-encrypted");

    trial.run(&format!("backup schedule {} --every 1s", trial.target()))?;
    trial.wait_for("encryption policy --max-age 20s", |policy| policy["data"]["due"] == true).await?;
    trial.reach_with_faults("encryption replace-deks", "replacing-deks").await?;
    trial.set_keks(&NODES, &trial.new_kek("kek-2")?, BUNDLED)?;
    trial.reach_with_faults("encryption replace-kek", "replacing-deks").await?;
    trial.run("kv put gone/key value")?;
    trial.reach_with_faults("encryption erase kv:gone/*", "collecting-garbage").await?;
    ensure!(trial.run("encryption erase kv:gone/*")?["existed"] == true);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_goal_can_be_paused_resumed_and_cancelled_and_the_single_steps_still_work() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial = Trial::with_backups("goal-changes").await?;
    for (change, state) in [("pause", "paused"), ("cancel", "cancelled")] {
        // A retirement needs all members, so the goal cannot finish before the change.
        trial.nodes[2].terminate(TIMEOUT).await?;
        let old_keys = trial.key_ids()?;
        trial.begin_goal("encryption replace-deks").await?;
        ensure!(trial.run(&format!("encryption goal {change}"))?["goal"]["state"] == state);
        trial.nodes[2].start()?;
        trial.crash_and_restart().await?;
        ensure!(trial.goal()?["state"] == state && trial.key_ids()?.iter().any(|key| old_keys.contains(key)));
        trial.run("encryption goal resume")?;
        if state == "paused" {
            ensure!(trial.run("encryption goal status --watch")?["goal"]["state"] == "finished");
            ensure!(trial.key_ids()?.iter().all(|key| !old_keys.contains(key)));
        }
    }
    trial.expect_failure("encryption goal status --watch", "JobOver", "cancelled")?;
    trial.run(&format!("encryption retire-dek --all --prepare {YES}"))?;

    for purpose in ["storage", "raft"] {
        let keys = trial.run("encryption keys list")?;
        let old =
            &items(&keys["keys"]).iter().find(|key| key["purpose"] == purpose).context("no DEK")?["key_id"];
        let retire = format!("encryption retire-dek --key-id {old} {YES}");
        trial.run(&format!("encryption rotate-dek --purpose {purpose} {YES}"))?;
        if purpose == "storage" {
            trial.expect_failure(&retire, "GateRefused", "encryption rewrite")?;
        }
        trial.run("encryption rewrite")?;
        trial.run(&retire)?;
        ensure!(!trial.key_ids()?.contains(old));
    }
    ensure!(trial.has_value("old", "first")?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn no_command_revives_a_cancelled_erasure_or_resumes_the_goal_of_another_operator() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    // With the default retention, an erasure waits for the garbage collection for longer than this test runs.
    let mut trial = Trial::alone("cancelled-erasure", GENERATED_KEK)?;
    trial.start_nodes().await?;
    trial.run("kv put gone/key first")?;
    let line = format!("encryption erase kv:gone/* {YES} -o json");
    let command = trial.operator.command(&line, &[]).stdout(Stdio::piped()).spawn()?;
    let is_waiting = async || trial.goal().is_ok_and(|goal| goal["step"] == "collecting-garbage");
    wait::until_true("the deletion", TIMEOUT, is_waiting).await?;

    // The command misses the cancellation, and next sees the goal of another operator.
    let pid = Pid::from_child(&command);
    kill_process(pid, Signal::STOP)?;
    let meanwhile = async {
        trial.run("encryption goal cancel")?;
        trial.run("kv put gone/key second")?;
        trial.run("kv put other/key first")?;
        trial.begin_goal("encryption erase kv:other/*").await?;
        trial.run("encryption goal pause")
    };
    let meanwhile = meanwhile.await;
    kill_process(pid, Signal::CONT)?;
    let command = Mutex::new(command);
    let has_ended = async || command.lock().is_ok_and(|mut it| it.try_wait().is_ok_and(|end| end.is_some()));
    let ended = wait::until_true("the end of the first command", TIMEOUT, has_ended).await;
    let mut command = command.into_inner()?;
    command.kill()?;
    meanwhile?;
    ensure!(trial.has_value("gone/key", "second")?, "the cancelled erasure has come back");
    ended?;
    let output = String::from_utf8(command.wait_with_output()?.stdout)?;
    ensure!(output.contains("another one has begun"), "{output}");

    trial.operator.run_json(&format!("encryption enable {YES} --deadline 5s"))?;
    ensure!(trial.goal()?["state"] == "paused", "`encryption enable` has resumed the other goal");
    Ok(())
}
