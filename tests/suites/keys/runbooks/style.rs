//! The runbooks are valid POSIX shell scripts, and each has a help text and an entry in their README.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::{debian, workspace};

const INSTALL_SCRIPT: &str = "install.sh";

fn scripts() -> Result<Vec<PathBuf>> {
    let mut scripts = vec![workspace::root().join(INSTALL_SCRIPT)];
    for entry in std::fs::read_dir(workspace::root().join("docs/runbooks"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "sh") {
            scripts.push(path);
        }
    }
    ensure!(scripts.len() == 10, "{scripts:?}");
    Ok(scripts)
}

#[test]
#[ignore = "gate: needs shellcheck"]
fn shellcheck_reports_no_problems() -> Result<()> {
    debian::require("shellcheck", "shellcheck")?;
    let scripts = scripts()?;
    let mut command = Command::new("shellcheck");
    command.args(["--shell=sh", "--external-sources", "--source-path=SCRIPTDIR"]).args(&scripts);
    let output = command.output().context("no shellcheck")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}

/// Learners are restarted first, because they have no vote and so affect the cluster least. The leader is restarted
/// last, so that the leadership changes only once.
#[test]
fn learners_are_restarted_first_and_the_leader_last() -> Result<()> {
    let common = workspace::root().join("docs/runbooks/common.sh");
    let script = r#". "$1"
        ask() { printf '%s\n' 'n2 voter leader' 'n5 learner learner' 'n1 voter follower' 'n4 learner learner'; }
        in_order"#;
    let output = Command::new("sh").args(["-euc", script, "sh"]).arg(common).output()?;
    let order = String::from_utf8_lossy(&output.stdout);
    ensure!(order.split_whitespace().eq(["n4", "n5", "n1", "n2"]), "{order}");
    Ok(())
}

#[test]
fn every_runbook_is_listed_and_has_a_help_text() -> Result<()> {
    let page = std::fs::read_to_string(workspace::root().join("docs/runbooks/README.md"))?;
    for script in scripts()? {
        let name = script.file_name().context("the script has no name")?.to_string_lossy().into_owned();
        if name == "common.sh" {
            continue;
        }
        let is_runbook = !script.ends_with(INSTALL_SCRIPT);
        ensure!(!is_runbook || page.contains(&format!("({name})")), "{name} is not in the README");
        let output = Command::new(&script).arg("--help").output()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.success() && text.starts_with(&name), "{name} --help: {text}");
    }
    Ok(())
}

#[test]
fn a_runbook_with_an_unknown_option_or_argument_calls_no_command() -> Result<()> {
    for (line, status) in [
        ("enable-encryption.sh prod --dry-run", 2),
        ("enable-encryption.sh prod other", 2),
        ("kek-leak.sh prod new old --help", 0),
        ("rolling-upgrade.sh prod --dry-run", 2),
        ("rolling-upgrade.sh prod 1.2.3", 2),
    ] {
        let mut command = Command::new("sh");
        command.args(line.split(' ')).current_dir(workspace::root().join("docs/runbooks"));
        // A runbook that calls this command exits with status 1.
        let output = command.env("EK_ADMIN", "false").output()?;
        ensure!(output.status.code() == Some(status), "{line}: {output:?}");
    }
    Ok(())
}
