//! `kv lock`: mutual exclusion with leases and fencing tokens.

use std::fs;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{test_slots, workspace};
use tokio::process::Command;

use crate::cluster::admin::endpoints;

/// This script increments a counter. The read and the write are separate calls, so only the lock protects the counter.
///
/// The optional argument is a signal. The script first sends this signal to its parent, `kv lock`, which then cannot
/// renew the lease. After the script has read the counter, it lets another client take the lock and increment the
/// counter. Then the script tries to write its own outdated value.
const INCREMENT: &str = r#"
trap '' TERM
[ -z "$1" ] || kill "-$1" $PPID
count=$($admin kv get counter --deadline 60s) || exit
[ -z "$1" ] || $admin kv lock counter-lock --ttl 5m -- sh "$0"
{
    [ "$fencing" = off ] || echo "check $ELASTICKV_LOCK_KEY $ELASTICKV_LOCK_TOKEN"
    echo "put counter $((count + 1))"
} | $admin kv txn - --deadline 60s >/dev/null 2>&1
echo "${1:-healthy} $?" >>results
[ "$1" != STOP ] || kill -CONT $PPID
"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn fifty_clients_lose_no_update_although_lock_holders_are_paused_and_killed() -> Result<()> {
    const CLIENTS: usize = 50;
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::new("lock-fencing").start().await?;
    let signal = |client| match client % 16 {
        3 => Some("STOP"),
        8 => Some("KILL"),
        _ => None,
    };
    let signals: Vec<_> = (0..CLIENTS).map(signal).collect();
    let kill_leader = async {
        wait::until_true("some increments", TIMEOUT, async || results(&cluster).len() >= 10).await?;
        let leader = cluster.leader(TIMEOUT).await?;
        ensure!(cluster.kill(&[leader])? == 1);
        cluster.leader_among(&cluster.others(leader), TIMEOUT).await?;
        cluster.start(leader)
    };
    let (counter, ()) = tokio::try_join!(compete(&cluster, &signals, "on"), kill_leader)?;
    let results = results(&cluster);
    let count = |wanted: &str| results.iter().filter(|result| *result == wanted).count();
    // Exit status 3 means that the fencing token was outdated. The status can also be 13, if the leader was killed
    // during the first attempt of the write.
    let counts = [count("healthy 0"), count("STOP 3") + count("STOP 13"), count("KILL 3") + count("KILL 13")];
    ensure!(counts == [CLIENTS, 3, 3] && counter == CLIENTS, "counter {counter}, {results:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_the_fencing_token_a_paused_holder_overwrites_an_update() -> Result<()> {
    let cluster = ClusterConfig::new("lock-control").nodes(1).start().await?;
    let counter = compete(&cluster, &[Some("STOP")], "off").await?;
    let results = results(&cluster);
    ensure!(results == ["healthy 0", "STOP 0"] && counter == 1, "{counter}, {results:?}");
    cluster.finish().await
}

/// Starts one client for each entry of `signals`, and waits for all clients. Returns the final value of the counter.
async fn compete(cluster: &Cluster, signals: &[Option<&str>], fencing: &str) -> Result<usize> {
    let leader = async || Ok::<_, anyhow::Error>(cluster.node(cluster.leader(TIMEOUT).await?).client());
    leader().await?.put("counter".into(), "0".into(), Default::default()).await?;
    fs::write(cluster.scratch().join("increment"), INCREMENT)?;
    let mut clients = Vec::new();
    for signal in signals {
        let ttl = if signal.is_some() { "3s" } else { "5m" };
        let mut command =
            admin(cluster, &["kv", "lock", "counter-lock", "--ttl", ttl, "--", "sh", "increment"])?;
        clients.push((signal, command.args(signal).env("fencing", fencing).spawn()?));
    }
    for (signal, client) in clients {
        // The pipes stay open until the script has ended, even if its parent was killed.
        let ended = tokio::time::timeout(5 * TIMEOUT, client.wait_with_output()).await??;
        let expected = match signal {
            None => Some(0),
            Some("STOP") => Some(11),
            Some(_) => None,
        };
        ensure!(ended.status.code() == expected, "{signal:?}: {ended:?}");
    }
    let counter = leader().await?.get("counter".into(), Consistency::Linearizable).await?;
    Ok(std::str::from_utf8(&counter.context("no counter")?)?.parse()?)
}

/// Returns one line per client, with the client's signal (or `healthy`) and the exit status of its write.
fn results(cluster: &Cluster) -> Vec<String> {
    let text = fs::read_to_string(cluster.scratch().join("results")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_command_keeps_its_output_and_exit_status_and_the_lock_is_always_released() -> Result<()> {
    let cluster = ClusterConfig::new("lock-command").nodes(1).start().await?;
    let run = async |command: &[&str]| {
        let line = [&["kv", "lock", "l", "--ttl", "5m", "--max-wait", "0s", "--"], command].concat();
        let ended = admin(&cluster, &line)?.output().await?;
        anyhow::Ok((ended.status.code(), String::from_utf8(ended.stdout)?))
    };
    ensure!(run(&["sh", "-c", "echo out; exit 42"]).await? == (Some(42), "out\n".to_owned()));
    ensure!(run(&["no-such-program"]).await?.0 == Some(2));
    ensure!(run(&["sh", "-c", "kill -TERM $PPID; exec sleep 600"]).await?.0 == Some(143));
    let umask = Command::new("sh").args(["-c", "umask"]).output().await?.stdout;
    ensure!(run(&["sh", "-c", "umask"]).await? == (Some(0), String::from_utf8(umask)?));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_lease_is_renewed_and_a_failed_renewal_stops_the_command() -> Result<()> {
    let cluster = ClusterConfig::new("lock-renewal").nodes(1).start().await?;
    let node = &cluster.nodes()[0];
    let holder = admin(&cluster, &["kv", "lock", "l", "--ttl", "6s", "--", "sleep", "600"])?.spawn()?;
    wait::until("a renewal", TIMEOUT, || async {
        let versions = node.client().history("l/lease".into()).await?.versions;
        ensure!(versions.len() >= 2 && versions.iter().take(2).all(|version| !version.deleted));
        Ok(())
    })
    .await?;
    node.process.suspend()?;
    let ended = tokio::time::timeout(TIMEOUT, holder.wait_with_output()).await;
    node.process.resume()?;
    let ended = ended??;
    ensure!(ended.status.code() == Some(11) && String::from_utf8(ended.stderr)?.contains("EK-1927"));
    cluster.finish().await
}

fn admin(cluster: &Cluster, arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(workspace::admin()?);
    command.args(arguments).current_dir(cluster.scratch()).env("admin", workspace::admin()?);
    command.env("ELASTICKV_ENDPOINT", endpoints(cluster)).env("XDG_CONFIG_HOME", cluster.scratch());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    Ok(command)
}
