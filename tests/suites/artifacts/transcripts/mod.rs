//! Transcripts of every command and every error of `elastickv-admin`.
//!
//! Each command runs twice, with text output at 80 columns and with JSON output. Most commands use one cluster with
//! encryption and TLS. The tests create the real cause of each error. The text output is compared with
//! tests/transcripts, and the JSON output is validated ([`elastickv_tests::transcripts`]).

mod advice;
mod backups;
mod commands;
mod errors;
mod modified_store;
mod new_nodes;
mod old_cluster;
mod outside_faults;
mod partitions;
mod ranges;
mod stopped_store;
mod terminals;
mod values;
mod without_cluster;

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workspace;
use serde_json::Value;

const YES: &str = "--yes --expect-cluster test";
/// For commands that wait in vain. The time must suffice for their first calls, even on a busy machine.
const SHORT_DEADLINE: &str = "--deadline 8s";

#[test]
fn every_command_and_error_has_its_transcript() -> Result<()> {
    transcripts::check_completeness()
}

#[test]
fn every_exit_status_occurs_in_a_transcript() -> Result<()> {
    let reference = fs::read_to_string(workspace::root().join("docs/cli.md"))?;
    let (_, table) = reference.split_once("| exit | meaning | exit | meaning |").context("no table")?;
    let rows = table.split("\n\n").next().unwrap_or_default().lines();
    let cells = rows.flat_map(|row| [row.split('|').nth(1), row.split('|').nth(3)]).flatten();
    let numbers = cells.flat_map(|cell| cell.split(['/', ',']).map(str::trim));
    let documented: BTreeSet<i32> = numbers.filter_map(|number| number.parse().ok()).collect();
    let stored = transcripts::exit_statuses()?;
    ensure!(documented == stored, "docs/cli.md documents {documented:?}, the transcripts contain {stored:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn all_commands_match_their_transcripts() -> Result<()> {
    let config = ClusterConfig::new("transcripts")
        .nodes(3)
        .encrypted()
        .with_tls()
        .with_fault_points()
        .with_adjustable_clocks();
    // The output contains the leader's name. A long timeout prevents unwanted elections on a busy machine.
    let config = config.election_timeout(Duration::from_secs(3));
    let mut cluster = config.start().await?;
    let first = cluster.node_indexes()[0];
    cluster.settle(TIMEOUT).await?;
    if cluster.leader(TIMEOUT).await? != first {
        cluster.transfer_leadership(first, TIMEOUT).await?;
    }
    let mut operator = Operator::of(&cluster)?;
    operator.run_successfully("backup schedule --off --not-needed")?;
    commands::run_all(&mut operator, &mut cluster).await?;
    errors::cause_errors(&mut operator, &mut cluster).await?;
    finish(&operator, cluster).await?;
    // The test of `cluster init` owns that transcript.
    let own = operator.recorded().iter().filter(|run| !run.line.starts_with("cluster add "));
    transcripts::compare_commands(&Vec::from_iter(own.cloned()))
}

async fn finish(operator: &Operator, cluster: Cluster) -> Result<()> {
    let comparison = operator.compare_with_golden();
    cluster.finish().await?;
    comparison
}

/// Repeat a command until its JSON document fulfils a condition.
async fn wait_for_json(
    operator: &Operator,
    what: &str,
    line: &str,
    condition: impl Fn(&Value) -> bool,
) -> Result<()> {
    wait::until(what, TIMEOUT, async || {
        let document = operator.run_json(line)?;
        ensure!(condition(&document), "{document}");
        Ok(())
    })
    .await
}

/// Repeat a command until it succeeds, because a member may not be ready yet.
async fn run_until_successful(operator: &Operator, line: &str) -> Result<()> {
    wait::until(line, TIMEOUT, async || operator.run_successfully(line)).await
}
