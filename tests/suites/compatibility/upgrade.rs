//! A rolling upgrade between two real builds, through the runbook and under load.
//!
//! The second build is this source with `next-version.patch`. `ELASTICKV_BIN` can name an earlier release as the first.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::runbooks::Runbooks;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{process, test_slots, workspace};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::path;
use crate::artifacts::setup::{Account, Trial, YES};
use crate::keys::common::{EXIT_START_REFUSED, refused_start};
use crate::soak::load::Load;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: calls cargo"]
async fn a_cluster_under_load_is_upgraded_rolled_back_and_upgraded_again() -> Result<()> {
    let next = build_next_version()?;
    let old = workspace::plain_server()?;
    let _slot = test_slots::acquire().await?;
    let (trial, account) = start(&old).await?;
    let mut load = Load::start(&account, trial.nodes.len(), 50, 10).await?;
    let upgrade = async {
        upgrade_and_roll_back(&trial, &account, &old, &next).await?;
        roll_out(&trial, &next).await?;
        ensure!(trial.run(&format!("cluster finalize-upgrade {YES}"))?["cluster_version"] == 2);
        for node in 0..trial.nodes.len() {
            wait::until("the new fields", TIMEOUT, async || {
                account.sqs(node).send("probe", "after the upgrade").await?;
                ensure!(receive_priority(&account).await? == "7");
                Ok(())
            })
            .await?;
        }
        check_refusal(&trial, &old, &next).await
    };
    load.during(upgrade).await?;
    let rings = load.stop().await?;
    try_join_all(rings.iter().map(|ring| ring.check(&account))).await?;
    println!(
        "All {} acknowledged writes were read back.",
        rings.iter().map(|ring| ring.writes.len()).sum::<usize>()
    );
    trial.finish_backups().await?;
    trial.run("cluster digest").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: calls cargo"]
async fn control_a_build_that_ignores_the_cluster_version_cannot_be_rolled_back() -> Result<()> {
    let next = build_next_version()?;
    let old = workspace::plain_server()?;
    let _slot = test_slots::acquire().await?;
    let (trial, account) = start(&old).await?;
    for node in &trial.nodes {
        node.change(|config| config.environment.push(("IGNORE_CLUSTER_VERSION".to_owned(), "1".into())));
    }
    let result = upgrade_and_roll_back(&trial, &account, &old, &next).await;
    ensure!(format!("{result:?}").contains("a newer release"), "{result:?}");
    Ok(())
}

/// The patch changes the version of the packages, so both builds can share one directory and their libraries.
fn build_next_version() -> Result<PathBuf> {
    const SCRIPT: &str = r#"
        git ls-files -z | xargs -0 cp --parents -t "$1"
        cd "$1"
        patch -p1 <"$2"
        ELASTICKV_BUILD_SHA=000000000002 cargo build --offline --quiet --bin elastickv --target-dir "$3"
        mv "$3/debug/elastickv" ."#;
    let patch = path("next-version.patch");
    let mut hash = Command::new("sh");
    hash.args(["-c", "git ls-files -z Cargo.* proto server '*.patch' | xargs -0 cat | sha256sum"]);
    let sources = process::run(hash.current_dir(workspace::root()))?;
    let dir = workspace::install_once("next-version", &sources, |dir| {
        fs::create_dir(dir)?;
        let mut shell = Command::new("sh");
        shell.args(["-ec", SCRIPT, "sh"]).args([dir, &patch, &workspace::target_dir()]);
        process::run(shell.current_dir(workspace::root())).map(drop)
    })?;
    Ok(dir.join("elastickv"))
}

async fn start(server: &Path) -> Result<(Trial, Account)> {
    let mut trial = Trial::new("upgrade")?;
    trial.server = server.to_owned();
    trial.flags.push("--snapshot-entries=500".into());
    trial.run(&trial.init_line("trial"))?;
    trial.start_nodes().await?;
    trial.run(&format!("cluster rebalance --range-size 1MiB {YES}"))?;
    trial.create_data_group()?;
    trial.run(&format!("backup schedule file://{}/backups --every 5s", trial.operator.home().display()))?;
    let account = trial.account(&trial.add_user("application", "all=*")?)?;
    account.sqs(0).create("probe", json!({})).await?;
    Ok((trial, account))
}

async fn upgrade_and_roll_back(trial: &Trial, account: &Account, old: &Path, next: &Path) -> Result<()> {
    let output = roll_out(trial, next).await?;
    ensure!(output.contains("finalize-upgrade"), "{output}");
    account.sqs(0).send("probe", "written by the next version").await?;
    let output = roll_out(trial, old).await?;
    ensure!(!output.contains("finalize-upgrade"), "{output}");
    ensure!(receive_priority(account).await?.is_null());
    Ok(())
}

/// Returns the field that the next version adds to a message.
async fn receive_priority(account: &Account) -> Result<Value> {
    let mut sqs = account.sqs(0);
    let message = sqs.receive("probe", json!({"WaitTimeSeconds": 20})).await?.pop().context("no message")?;
    sqs.delete("probe", &message).await?;
    Ok(message.json["Attributes"]["Priority"].clone())
}

/// Installs a server on all nodes, and returns the output of the runbook.
async fn roll_out(trial: &Trial, server: &Path) -> Result<String> {
    for node in &trial.nodes {
        node.change(|config| config.binary = server.to_owned());
    }
    let runbooks = Runbooks::new(trial.operator.home().join("requests"))?;
    let mut command = runbooks.command("rolling-upgrade.sh")?;
    command.arg("trial").env("XDG_CONFIG_HOME", trial.operator.home());
    let restart = async |request: &str| {
        let node = trial.nodes.iter().find(|node| request == format!("{} restart", node.config().name));
        let node = node.context("the request is no restart")?;
        ensure!(node.terminate(TIMEOUT).await?.success(), "{}", node.log_tail());
        node.start()
    };
    let (status, output) = runbooks.run(command, restart).await?;
    ensure!(status == 0, "{output}");
    Ok(output)
}

async fn check_refusal(trial: &Trial, old: &Path, next: &Path) -> Result<()> {
    let node = &trial.nodes[2];
    node.kill()?;
    node.change(|config| config.binary = old.to_owned());
    println!("{}", refused_start(node, EXIT_START_REFUSED, "ClusterVersionUnsupported").await?);
    node.change(|config| config.binary = next.to_owned());
    node.start()?;
    trial.run("cluster wait --for healthy").map(drop)
}
