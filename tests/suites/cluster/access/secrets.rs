//! Core dumps and swap must not contain keys, and a server without TLS must not listen on public addresses.

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use elastickv_sys::memory_protection::can_lock_all_memory;
use elastickv_tests::certificates::{CertificateSpec, TestCa};
use elastickv_tests::cluster::{ClusterConfig, Node};
use elastickv_tests::process::describe_exit;
use elastickv_tests::scratch::Scratch;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workspace;
use rustix::process::{Resource, Rlimit, Signal, kill_process, prlimit};

use crate::cluster::common::{pid, run_before_server};

/// Whether an aborted process writes a core dump on this machine.
fn core_dumps_are_enabled() -> Result<bool> {
    let scratch = Scratch::new("core-control")?;
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -c unlimited; kill -ABRT $$"]).current_dir(scratch.path());
    Ok(shell.output()?.status.core_dumped())
}

/// Abort a server that has keys, and check that it writes no core dump.
pub async fn check_no_core_dump(node: &Node) -> Result<()> {
    let id = pid(node.process.id())?;
    let unlimited = Rlimit { current: None, maximum: None };
    let raised = prlimit(Some(id), Resource::Core, unlimited).is_ok();
    if !(raised && core_dumps_are_enabled()?) {
        // This machine writes no core dumps, so the test checks only the log message of the server.
        println!("SKIPPED: processes write no core dumps on this machine");
    }
    kill_process(id, Signal::ABORT)?;
    let status = node.process.wait_for_exit(TIMEOUT).await?;
    ensure!(status.signal() == Some(6), "{}", describe_exit(status));
    ensure!(!status.core_dumped(), "the server wrote a core dump");
    ensure!(node.process.log().contains("keys are kept out of core dumps"), "{}", node.process.log_tail());
    Ok(())
}

/// If the user's resource limits allow it, the server locks its memory so that the memory is never swapped out.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs root"]
async fn server_memory_is_locked_if_permitted() -> Result<()> {
    const RAISE_LIMIT: &str = "ulimit -l unlimited";
    let raised = Command::new("sh").args(["-c", RAISE_LIMIT]).stderr(Stdio::null()).status()?.success();
    ensure!(raised || can_lock_all_memory(), "this user may not lock memory. Add the capability IPC_LOCK");
    let cluster = ClusterConfig::new("locked").nodes(1).encrypted().start().await?;
    let process = &cluster.nodes()[0].process;
    process.terminate(TIMEOUT).await?;
    run_before_server(process, RAISE_LIMIT);
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    let status =
        fs::read_to_string(format!("/proc/{}/status", process.id().context("the node is not running")?))?;
    let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:")).context("no VmLck line")?;
    let locked: u64 = locked.trim().trim_end_matches(" kB").parse()?;
    ensure!(locked > 0 && process.log().contains("memory=locked"), "{locked} kB\n{}", process.log_tail());
    cluster.finish().await
}

#[tokio::test]
#[ignore = "gate: real processes"]
async fn a_public_listener_requires_tls() -> Result<()> {
    let scratch = Scratch::new("exposed")?;
    let authority = TestCa::new(scratch.path())?;
    let certificate = authority.issue("n1", &CertificateSpec::node("n1"))?;
    let tls_flags = authority.arguments(&certificate);
    let server = async |subcommand: &[&str], listen: &str, flags: &[OsString], exit, message: &str| {
        let mut command = tokio::process::Command::new(workspace::testing_server()?);
        command.args(subcommand).args(["--node-name=n1", "--cluster-name=test", "--bootstrap"]);
        command.arg(format!("--data-dir={}", scratch.path().join("n1").display()));
        command.args([listen, "--advertise=n1.example.com:50051"]).args(flags).kill_on_drop(true);
        let output = tokio::time::timeout(TIMEOUT, command.output()).await??;
        // `config check` must print the message on standard error. A starting server may use either output stream.
        let stdout: &[u8] = if subcommand.is_empty() { &output.stdout } else { &[] };
        let is_logged = String::from_utf8([stdout, &output.stderr[..]].concat())?.contains(message);
        ensure!(output.status.code() == Some(exit) && is_logged, "{command:?}: {output:?}");
        anyhow::Ok(())
    };
    let check = ["config", "check"];
    for listen in ["--listen=0.0.0.0:50051", "--http-listen=[::]:9090"] {
        server(&check, listen, &[], 2, "other machines can reach").await?;
        server(&check, listen, &["--allow-insecure".into()], 0, "").await?;
        server(&check, listen, &tls_flags, 0, "").await?;
        server(&check, listen, &tls_flags[..3], 2, "access-file").await?;
        server(&[], listen, &[], 2, "other machines can reach").await?;
        ensure!(!scratch.path().join("n1").exists(), "a refused start created a data directory");
    }
    Ok(())
}
