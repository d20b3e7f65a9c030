//! One member is suspended: its connections remain open, but it does not answer. Status commands must still show all
//! other members within their deadline. For the suspended member, the commands must show the age of the last known
//! status.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workspace;
use serde_json::Value;

use crate::cluster::admin::{self, list, run, text};

/// The default deadline of a command.
const DEADLINE: Duration = Duration::from_secs(10);

pub async fn hung_member_does_not_hide_the_others(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader(TIMEOUT).await?;
    // Suspend a follower, and then the leader. In the second case, the new leader has no earlier response from the
    // suspended member.
    for hung_index in [cluster.others(leader)[0], leader] {
        let hung = cluster.node(hung_index);
        hung.process.suspend()?;
        let result = match cluster.leader_among(&cluster.others(hung_index), TIMEOUT).await {
            Ok(_) => check_commands(cluster, hung).await,
            Err(error) => Err(error),
        };
        hung.process.resume()?;
        result.with_context(|| format!("{} hangs", hung.name))?;
        cluster.settle(TIMEOUT).await?;
    }
    Ok(())
}

async fn check_commands(cluster: &Cluster, hung: &Node) -> Result<()> {
    for (line, exit) in [
        ("cluster status", 7),
        ("encryption status", 7),
        ("encryption keys list", 0),
        ("encryption rotate-dek --purpose storage --dry-run", 0),
        ("encryption rewrap-deks --dry-run", 3),
        ("doctor", 9),
    ] {
        let started_at = Instant::now();
        let with_text = admin::command(cluster, line)?.env("COLUMNS", "80").output();
        let (with_json, output) = tokio::join!(run(cluster, line), with_text);
        let ((code, report), output) = (with_json?, output?);
        let took = started_at.elapsed();
        ensure!(code == exit && report["data"].is_object(), "{line}: exit {code}, {report}");
        ensure!(took < DEADLINE, "{line} took {took:?} while a member hangs");
        let shown = String::from_utf8([output.stdout, output.stderr].concat())?;
        let is_shown = if line.contains("--dry-run") {
            check_preflight_result(&report, &hung.name).context(line)?;
            shown.lines().any(|line| line.contains(&hung.name) && line.contains("answer"))
        } else {
            check_status(&report, &hung.name).context(line)?;
            let words: Vec<&str> = shown.split_whitespace().collect();
            words.join(" ").contains("the leader has not heard from it for")
        };
        ensure!(output.status.code() == Some(exit) && is_shown, "{line}: {}\n{shown}", output.status);
    }
    check_completion(cluster).await
}

/// Check that shell completion offers the names of all members. On a busy machine, this can take several
/// attempts.
async fn check_completion(cluster: &Cluster) -> Result<()> {
    wait::until("completion to offer all names", TIMEOUT, async || {
        let mut command = tokio::process::Command::new(workspace::admin()?);
        command.args(["--", "elastickv-admin", "--endpoint", &admin::endpoints(cluster)]);
        command.args(["cluster", "drain", ""]).env("ELASTICKV_ADMIN_COMPLETE", "fish");
        let offered = String::from_utf8(command.output().await?.stdout)?;
        let missing = cluster.nodes().iter().find(|node| !offered.contains(&node.name));
        ensure!(missing.is_none(), "offered while a member hangs: {offered:?}");
        Ok(())
    })
    .await
}

/// Check that the result contains the response times of all members except the hanging member.
fn check_preflight_result(report: &Value, name: &str) -> Result<()> {
    let members = report["data"]["members"].as_array().context("no members")?;
    ensure!(members.len() == 3, "{report}");
    for member in members {
        let is_hung = member["name"] == name;
        ensure!(member["answered"] == !is_hung && member["took_ms"].is_null() == is_hung, "{member}");
        let of_member =
            |finding: &&Value| finding["check"] == "reachable" && finding["member"] == member["name"];
        let found = list(&report["data"]["findings"]).iter().find(of_member);
        let verdict = &found.context("no reachability check")?["verdict"];
        ensure!((verdict == "passes") != is_hung, "{member}: {verdict}");
    }
    Ok(())
}

fn check_status(report: &Value, name: &str) -> Result<()> {
    let members = report["members"].as_array().context("no members")?;
    ensure!(members.len() == 3, "{report}");
    for member in members {
        let is_hung = member["id"] == name;
        ensure!(member["reachable"] == !is_hung && member["age_ms"].is_u64(), "{member}");
        ensure!(member["last_error"].is_string() == is_hung, "{member}");
    }
    let problems = list(&report["warnings"]).iter().chain(list(&report["data"]["findings"]));
    let mut messages = problems.map(|problem| text(&problem["message"]));
    ensure!(messages.any(|text| text.starts_with(name) && text.contains("does not answer")), "{report}");
    Ok(())
}
