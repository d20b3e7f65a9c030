//! `docs/grpc.md` agrees with the library, and its Python program works.

use std::fs;

use anyhow::{Context, Result, ensure};
use elastickv_client::raw::{CallKind, RetryDecision, decide_retry, outcome_is_unknown};
use elastickv_client::{Client, ErrorReason, RpcFailure};
use elastickv_tests::{ports, python, workspace};
use futures_util::future::try_join_all;
use tokio::process::Command;

use super::{config_with_token, token_of_new_user};
use crate::artifacts::setup::{GENERATED_KEK, Trial, address};

const PAGE: &str = include_str!("../../../docs/grpc.md");
const PROGRAMS: usize = 4;

/// The second cell of the row that has the reason in its first cell.
fn action_for(reason: &str) -> Option<&'static str> {
    PAGE.lines().find_map(|line| {
        let mut cells = line.strip_prefix("| ")?.split(" | ");
        cells.next().filter(|reasons| reasons.contains(&format!("`{reason}`")))?;
        cells.next()
    })
}

#[test]
fn the_page_gives_the_action_of_the_library_for_each_reason() -> Result<()> {
    for reason in ErrorReason::ALL {
        let failure = RpcFailure::Refused {
            address: "node:1".parse()?,
            reason: *reason,
            message: String::new(),
            details: Default::default(),
        };
        let action = if outcome_is_unknown(CallKind::Write, &failure) {
            "unknown"
        } else if decide_retry(CallKind::Write, &failure) == RetryDecision::Stop {
            "do not retry"
        } else {
            "retry"
        };
        ensure!(
            action_for(reason.name()) == Some(action),
            "docs/grpc.md must say \"{action}\" for {reason:?}"
        );
    }
    Ok(())
}

#[test]
fn the_page_has_each_reason_of_locking_transactions() -> Result<()> {
    let source = fs::read_to_string(workspace::root().join("server/cluster/store/src/error/rejection.rs"))?;
    let reasons: Vec<_> =
        source.split("error(\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    ensure!(reasons.len() > 5, "{reasons:?}");
    let missing: Vec<_> = reasons.iter().filter(|reason| action_for(reason).is_none()).collect();
    ensure!(missing.is_empty(), "docs/grpc.md lacks {missing:?}");
    Ok(())
}

/// Several programs conflict with each other, and their first address is that of a dead node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Python"]
async fn the_python_program_of_the_page_counts_each_run() -> Result<()> {
    let python = tokio::task::spawn_blocking(python::environment).await??;
    let mut trial = Trial::new("client-python")?;
    trial.run(&trial.init_line_with("trial", 1, GENERATED_KEK))?;
    trial.start_nodes().await?;
    let token = token_of_new_user(&trial, "all=kv:visits")?;
    let (_, rest) = PAGE.split_once("```python\n").context("no program")?;
    let (program, _) = rest.split_once("```").context("no end of the program")?;
    let run = async || {
        let mut command = Command::new(&python);
        command.args(["-c", program, &ports::free()?.to_string(), &address(0, trial.port).to_string()]);
        command.current_dir(trial.operator.home().join("trial")).env("TOKEN", &token);
        let output = command.env("PYTHONPATH", workspace::root().join("proto/proto")).output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    };
    let mut printed = try_join_all((0..PROGRAMS).map(|_| run())).await?;
    printed.sort();
    ensure!(printed == Vec::from_iter((1..=PROGRAMS).map(|count| format!("{count}\n"))), "{printed:?}");
    let stored = Client::connect(config_with_token(&trial, &token)?).await?.get("visits").await?;
    ensure!(stored.context("no value")?.value == PROGRAMS.to_string());
    Ok(())
}
