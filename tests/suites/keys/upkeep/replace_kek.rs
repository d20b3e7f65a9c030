//! Changes of the KEK without a restart.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use elastickv_kek::kms::KmsService::{Aws, Vault};
use elastickv_tests::cluster::kek;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{python, test_slots, transcripts};

use super::loot::Loot;
use super::{NODES, YES, configure, write_kms_variables};
use crate::artifacts::setup::Trial;
use crate::backups::items;
use crate::backups::users::wait_until_covered;
use crate::keys::kms::servers::{KEK, KmsServers, uri};

pub const BUNDLED: &str = "file:./kek";
/// Uses one connection and no retries, until its input ends.
const CLIENT: &str = r"
import select, socket, ssl, sys
plain = socket.create_connection(('127.0.0.11', int(sys.argv[1])))
node = ssl.create_default_context(cafile='trial/ca.crt').wrap_socket(plain, server_hostname='127.0.0.11').makefile('rwb', 0)
def call(line, expected):
    node.write(f'{line}\r\n'.encode())
    reply = node.readline().decode().strip()
    assert reply == expected, reply
call(f'AUTH {sys.argv[2]}', '+OK')
count = 0
while not select.select([sys.stdin], [], [], 0.01)[0]:
    count += 1
    call('INCR counter', f':{count}')
print(count, 'requests')
assert count > 10
";

fn replace(trial: &Trial) -> Result<()> {
    let output = trial.operator.run(&format!("encryption replace-kek {YES}"), "", &[])?;
    ensure!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("can be destroyed"),
        "{output:?}"
    );
    Ok(())
}

/// Replaces a KEK that is not beside the data, so that the DEKs stay. Returns the files with the old wrapped DEKs.
async fn old_wrapped_keys_after_a_change(label: &str, flags: &[&str]) -> Result<Vec<PathBuf>> {
    let volume = Tmpfs::mount("keks", 1 << 20)?;
    let (first, second) = (volume.dir().join("kek"), volume.dir().join("kek-2"));
    let mut trial = Trial::new(label)?;
    trial.run(&trial.init_line_with(
        "trial",
        3,
        &format!("--generate-kek --kek-in {}", volume.dir().display()),
    ))?;
    fs::copy(trial.path("trial/kek"), &first)?;
    trial.flags = flags.iter().map(Into::into).collect();
    let trial = trial.start_with_backups().await?;
    // The records reach the tables of the store.
    trial.run("cluster snapshot --all")?;
    let before = Loot::take(&trial, &first)?;
    kek::create(&second)?;
    trial.set_keks(&NODES, &kek::uri(&second), &kek::uri(&first))?;
    replace(&trial)?;
    let after = Loot::take(&trial, &second)?;
    ensure!(after.deks(&second)? == before.deks(&first)? && after.deks(&first)?.is_empty());
    for backup in items(&trial.run("backup list")?["backups"]) {
        let id = backup["id"].as_str().context("no id")?;
        trial.expect_failure(
            &format!("backup verify backups --id {id} --kek {}", kek::uri(&first)),
            "KekMismatch",
            id,
        )?;
    }
    Ok(after.files_with_wrapped_keys_of(&before).into_iter().cloned().collect())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn no_file_has_anything_that_the_old_kek_unwraps() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let found = old_wrapped_keys_after_a_change("old-wrappings", &[]).await?;
    ensure!(found.is_empty(), "{found:?}");
    let control =
        old_wrapped_keys_after_a_change("kept-wrappings", &["--testing-without=erase-old-wrappings"]);
    ensure!(!control.await?.is_empty(), "the rule is not needed");
    Ok(())
}

fn destroy_first_kek(trial: &Trial) -> Result<()> {
    trial.shell("rm trial/kek trial/nodes/*/kek")
}

async fn check_restart_and_restore(trial: &Trial, at: u64) -> Result<()> {
    trial.run("kv put old second")?;
    trial.crash_and_restart().await?;
    ensure!(trial.has_value("old", "second")?);
    trial.run(&format!("backup restore {} --prefix old --at {at} {YES}", trial.target()))?;
    ensure!(trial.has_value("old", "first")?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_old_kek_can_be_destroyed_after_all_members_have_the_new_one() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial = Trial::with_backups("replace-kek").await?;
    let before = wait_until_covered(&trial).await?;
    let new = trial.new_kek("kek-2")?;
    let line = format!("encryption replace-kek {YES}");
    trial.set_keks(&NODES[..2], &new, BUNDLED)?;
    trial.expect_failure(&line, "GateRefused", "n3: its KEK")?;
    trial.nodes[2].terminate(TIMEOUT).await?;
    trial.expect_failure(&line, "n3", "answer")?;
    ensure!(!trial.run("encryption history")?.to_string().contains("rewrap"));

    trial.set_keks(&NODES, &new, BUNDLED)?;
    trial.nodes[2].start()?;
    trial.wait_until_ready().await?;
    replace(&trial)?;
    let add = format!("cluster add {} --dir trial --no-wait", trial.node(4));
    trial.expect_failure(&add, "KekMismatch", "trial/kek")?;
    trial.run(&format!("{add} --kek {new}"))?;
    ensure!(!trial.bundle("n4").join("kek").exists());
    destroy_first_kek(&trial)?;
    check_restart_and_restore(&trial, before).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs key management services"]
async fn the_kek_moves_from_a_file_to_vault_and_to_aws_under_load() -> Result<()> {
    let servers = KmsServers::start(&[Vault, Aws]).await?;
    let _slot = test_slots::acquire().await?;
    let trial = Trial::with_backups("kek-moves").await?;
    let before = wait_until_covered(&trial).await?;
    let token = trial.run("user add shop all=redis:*")?["token"].take();
    let client = Command::new(python::environment()?)
        .args(["-c", CLIENT, &trial.redis_port.to_string(), token.as_str().context("no token")?])
        .current_dir(trial.operator.home())
        .stdin(Stdio::piped())
        .spawn()?;

    for bundle in NODES.map(|node| trial.bundle(node)) {
        write_kms_variables(&bundle.join("kms.env"), &servers)?;
        configure(&bundle, &[("kms-env-file", "kms.env")])?;
    }
    trial.set_keks(&NODES, &uri(Vault, KEK), BUNDLED)?;
    replace(&trial)?;
    destroy_first_kek(&trial)?;
    trial.set_keks(&NODES, &uri(Aws, KEK), &uri(Vault, KEK))?;
    replace(&trial)?;
    servers.control::<()>("delete-vault-key").await?;
    wait_until_covered(&trial).await?;
    ensure!(client.wait_with_output()?.status.success(), "a request has failed");
    check_restart_and_restore(&trial, before).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_commands_and_errors_match_their_transcripts() -> Result<()> {
    let mut trial = Trial::alone("kek-transcripts", "--generate-kek --kek-in bundle")?;
    configure(&trial.bundle("n1"), &[("accept-kek-beside-data", "")])?;
    trial.start_node()?;
    trial.wait_for("encryption status", |status| status["data"]["stage"] == "fully-encrypted").await?;

    trial.operator.expect_error("EK-2221", "doctor", 0)?;
    trial.operator.advice("EK-2221").choosing("--not-needed").resolves();
    trial.operator.expect_error("EK-1510", "doctor", 0)?;
    trial.operator.advice("EK-1510").explained().shows("stolen disk");
    let line = format!("encryption replace-kek {YES}");
    fs::copy(trial.path("trial/kek"), trial.bundle("n1").join("copy"))?;
    trial.set_keks(&["n1"], "file:./copy", BUNDLED)?;
    trial.operator.expect_error("EK-1512", &line, 3)?;

    let new = trial.new_kek("kek-2")?;
    trial.set_keks(&["n1"], &new, "")?;
    trial.wait_for("encryption status", |status| status.to_string().contains("EK-1511")).await?;
    trial.operator.expect_error("EK-1511", "encryption status", 0)?;
    trial.run("backup create local")?;
    let id = trial.run("backup list")?["backups"][0]["id"].take();
    trial.set_keks(&["n1"], &new, BUNDLED)?;
    trial.operator.expect_error("EK-1513", &line, 3)?;
    trial.run(&format!("backup delete {} --from local {YES}", id.as_str().context("no backup")?))?;

    trial.run("user add shop all=redis:* --access-key")?;
    let newest = trial.new_kek("kek-3")?;
    trial.set_keks(&["n1"], &newest, &new)?;
    let errors = trial.operator.recorded().len();
    trial.operator.record(&format!("{line} --leaked"), 0)?;
    trial.operator.record("encryption policy --max-age 30d --window 01:00-05:00 --rate 20MiB/s", 0)?;
    trial.set_keks(&["n1"], &new, &newest)?;
    trial.expect_failure(&line, "Kek", "has leaked")?;
    trial.operator.compare_with_golden()?;
    transcripts::compare_commands(&trial.operator.recorded()[errors..])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_command_does_not_release_a_kek_to_which_another_command_has_returned() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial = Trial::with_backups("kek-rollback").await?;
    let new = trial.new_kek("kek-2")?;
    trial.set_keks(&NODES, &new, BUNDLED)?;
    let line = format!("encryption replace-kek {YES}");
    let first = trial.operator.command(&line, &[]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    trial.wait_for("encryption goal status", |it| it["data"]["goal"]["step"] == "replacing-deks").await?;
    ensure!(trial.run("encryption goal pause")?["goal"]["state"] == "paused");
    trial.set_keks(&NODES, BUNDLED, &new)?;
    replace(&trial)?;
    let output = first.wait_with_output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(3) && error.contains("EK-1513"), "{output:?}");
    ensure!(error.contains("has changed again") && error.contains("keep both KEKs"), "{error}");
    ensure!(!String::from_utf8_lossy(&output.stdout).contains("destroyed"), "{output:?}");
    Ok(())
}
