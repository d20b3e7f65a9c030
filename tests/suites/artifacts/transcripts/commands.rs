//! Run every command with text output and with JSON output. In the chosen order, each command has an effect.

use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;

use aho_corasick::AhoCorasick;
use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek, remove_copies};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::TIMEOUT;

use super::{YES, new_nodes};

/// A fake commit id. It has the same length as a real id, and sorts before every real id.
const OTHER_BUILD: &str = "00000a1b2c3d";

pub async fn run_all(operator: &mut Operator, cluster: &mut Cluster) -> Result<()> {
    local_commands(operator)?;
    contexts(operator)?;
    kv_commands(operator)?;
    protocol_commands(operator).await?;
    cluster_commands(operator, cluster).await?;
    encryption_commands(operator).await?;
    rewrite_commands(operator).await?;
    diagnostic_commands(operator)?;
    offline_commands(operator, cluster).await
}

fn local_commands(operator: &mut Operator) -> Result<()> {
    for line in ["version", "explain EK-1003", "schema --list", "completions fish", "kms list-schemes"] {
        operator.record(line, 0)?;
    }
    operator.record_json("schema Version", 0)?;
    fs::create_dir_all(operator.home().join("pages"))?;
    operator.record("man pages", 0)?;
    operator.record_text("kms generate kek.bin", 0)?;
    operator.record_json("kms generate kek2.bin", 0)?;
    let kek = operator.home().join("kek.bin");
    operator.record(&format!("kms check {}", kek::uri(&kek)), 0)?;
    operator.record("kms policy vault-transit://transit/elastickv", 0)?;
    for (directory, as_text) in [("people", true), ("programs", false)] {
        fs::create_dir_all(operator.home().join(directory))?;
        for line in [
            "certs ca",
            "certs node n1 --cluster-name test",
            "certs client alice",
            "certs token bob",
            "certs access-key shop",
        ] {
            let line = format!("{line} --dir {directory}");
            match as_text {
                true => operator.record_text(&line, 0)?,
                false => operator.record_json(&line, 0).map(drop)?,
            }
        }
    }
    Ok(())
}

fn contexts(operator: &mut Operator) -> Result<()> {
    operator.record_text("context add staging --endpoint staging.example:50051 --protected", 0)?;
    operator.record_json("context add lab --endpoint lab.example:50051 --rewrite-rate 5MiB/s", 0)?;
    for line in
        ["context list", "context use test", "context show", "context show --resolved", "context test"]
    {
        operator.record(line, 0)?;
    }
    operator.record_text("context remove staging", 0)?;
    operator.record_json("context remove lab", 0)?;
    Ok(())
}

fn kv_commands(operator: &mut Operator) -> Result<()> {
    let put = operator.record("kv put colour blue", 0)?;
    let commit_ts: u64 = put["data"]["commit_ts"].as_str().context("no timestamp")?.parse()?;
    operator.record(&format!("kv watch colour --after {} --limit 1", commit_ts - 1), 0)?;
    operator.record("kv lock locks/nightly -- true", 0)?;
    operator.record("kv put shape round", 0)?;
    for line in ["kv get colour", "kv list", "kv show colour"] {
        operator.record(line, 0)?;
    }
    operator.record_text_with_input("kv txn -", "get colour\nput size small\n", 0)?;
    operator.record_json_with_input("kv txn -", "get colour\nput size large\n", 0)?;
    operator.record_text("kv export --file people.ndjson", 0)?;
    operator.record_json("kv export --file programs.ndjson", 0)?;
    operator.record("kv import --file people.ndjson", 0)?;
    operator.record("kv delete shape", 0)?;
    operator.record_text("kv delete shape", 0)?;
    operator.record("kv delete-range --prefix s --yes --expect-cluster test", 0)?;
    Ok(())
}

/// One extra node serves Redis clients, so that the main cluster gets none of their keys. It is both the
/// source and the target of the import.
async fn protocol_commands(operator: &mut Operator) -> Result<()> {
    let cluster = ClusterConfig::new("transcripts-protocols").nodes(1).with_redis().start().await?;
    let node = cluster.node(cluster.settle(TIMEOUT).await?);
    node.redis().await?.run("MSET colour blue shape round").await?;
    let (from, to) = (format!("localhost:{}", node.redis_address.port()), node.redis_address);
    operator.add_placeholder(&from, "10.0.0.5:6379");
    operator.add_placeholder(to, "10.0.0.11:6379");
    let line = format!("redis import --from redis://{from} --to {to} --context none");
    operator.expect_error("EK-1928", &line, 3)?;
    operator.record(&format!("{line} --replace"), 0)?;
    cluster.finish().await
}

async fn cluster_commands(operator: &mut Operator, cluster: &mut Cluster) -> Result<()> {
    for line in ["cluster status", "cluster digest", "cluster snapshot --all"] {
        operator.record(line, 0)?;
    }
    operator.record("cluster wait --for ready", 0)?;
    operator.record("cluster drain n3", 0)?;
    operator.record("cluster undrain n3", 0)?;
    operator.record("cluster finalize-upgrade", 0)?;
    operator.record("cluster accept-clocks", 0)?;
    operator.record("cluster delete-lost-rows", 0)?;
    operator.record_text("cluster transfer-leader n2", 0)?;
    operator.record_json("cluster transfer-leader n1", 0)?;
    let fourth = cluster.add_joining_node().await?;
    cluster.start(fourth)?;
    let address = cluster.node(fourth).address;
    operator.add_node_placeholders(fourth.0, address, cluster.node(fourth).http_address);
    cluster.wait_for_answer(fourth, TIMEOUT).await?;
    new_nodes::waiting_node_errors(operator, cluster, &address.to_string())?;
    new_nodes::add_as_advised(operator, cluster)?;
    new_nodes::learner_errors(operator)?;
    operator.record_json("cluster promote n4", 0)?;
    operator.run_successfully("cluster transfer-leader n1")?;
    operator.record_text("cluster remove n4 --yes --expect-cluster test", 0)?;
    operator.record_json("cluster remove n4 --yes --expect-cluster test", 0)?;
    operator.expect_error("EK-1206", &format!("cluster add n4={address} --no-wait"), 3)?;
    cluster.kill(&[fourth])?;
    Ok(())
}

async fn encryption_commands(operator: &mut Operator) -> Result<()> {
    operator.record("encryption status", 0)?;
    operator.record("encryption enable-storage-envelope --dry-run", 0)?;
    operator
        .capture_until_exit("encryption-check", "encryption enable-storage-envelope --dry-run", 0)
        .await?;
    operator.record("encryption probe-node-id --members", 0)?;
    operator.record_text(&format!("encryption bootstrap {YES} --reason TICKET-17"), 0)?;
    operator.record_json(&format!("encryption bootstrap {YES}"), 0)?;
    operator.record_text(&format!("encryption enable-storage-envelope {YES}"), 0)?;
    operator.record_json("encryption enable-storage-envelope", 0)?;
    operator.record_text(&format!("encryption enable-raft-envelope {YES}"), 0)?;
    operator.record_json("encryption enable-raft-envelope", 0)?;
    operator.record_text("encryption rotate-dek --purpose storage --reason quarterly", 0)?;
    operator.record_json("encryption rotate-dek --purpose raft", 0)?;
    operator.record("encryption rewrap-deks", 0)?;
    operator.record("encryption register-writer n1", 0)?;
    operator.record("encryption keys list", 0)?;
    operator.record(&format!("encryption keys show {}", key(operator, "active")?), 0)?;
    // Record the history before a key is retired. After a retirement, the output varies because a member may lag
    // behind.
    operator.record("encryption history", 0)?;
    operator.record("encryption report", 0)?;
    operator.capture_until_exit("encryption-status", "encryption status", 0).await?;
    operator.expect_error("EK-1249", "encryption disable", 3)?;
    operator.advice("EK-1249").explained().shows("new cluster");
    Ok(())
}

fn key(operator: &Operator, state: &str) -> Result<String> {
    let document = operator.run_json("encryption keys list")?;
    let keys = document["data"]["keys"].as_array().context("no keys")?;
    let found = keys.iter().find(|key| key["state"] == state && key["purpose"] == "storage");
    Ok(found.with_context(|| format!("no key is {state}: {document}"))?["key_id"].to_string())
}

async fn rewrite_commands(operator: &mut Operator) -> Result<()> {
    operator.record_text("encryption rewrite --reason audit", 0)?;
    operator.record_json("encryption rewrite", 0)?;
    operator.record("encryption rewrite status", 0)?;
    // A finished rewrite cannot be changed.
    for line in ["pause", "resume", "set-rate 5MiB/s", "cancel"] {
        operator.expect_error("EK-1607", &format!("encryption rewrite {line}"), 11)?;
    }
    let retiring = key(operator, "retiring")?;
    operator.record_text(&format!("encryption retire-dek --key-id {retiring} --dry-run"), 0)?;
    let unconfirmed = operator.run_json(&format!("encryption retire-dek --key-id {retiring} --prepare"))?;
    let hint = unconfirmed["error"]["try"].as_str().unwrap_or_default();
    ensure!(hint.ends_with(" --prepare --yes --expect-cluster test"), "{unconfirmed}");
    operator.record(&format!("encryption retire-dek --key-id {retiring} {YES}"), 0)?;
    operator.run_successfully("encryption rotate-dek --purpose storage")?;
    let retiring = key(operator, "retiring")?;
    operator.expect_error("EK-1201", &format!("encryption retire-dek --key-id {retiring} {YES}"), 3)?;
    operator.advice("EK-1201").resolves();
    operator.run_successfully("encryption rotate-dek --purpose storage")?;
    let retiring = key(operator, "retiring")?;
    let line = format!("encryption retire-dek --key-id {retiring} --prepare");
    let terminal = operator.terminal(&line)?;
    terminal.wait_for_screen("the prompt", |screen| screen.contains("to continue:")).await?;
    terminal.type_text("test\n")?;
    let ended = terminal.wait_for_exit(0).await?;
    operator.capture("encryption-retire-dek", &line, &[&ended.screen]);
    let replace = "encryption replace-deks --yes --expect-cluster test";
    operator.record_text(replace, 0)?;
    operator.run_successfully("encryption rotate-dek --purpose storage")?;
    let replaced = operator.record_json(replace, 0)?;
    ensure!(
        replaced["data"]["operations"][1]["kind"] == "rotate-dek",
        "another command's DEK was kept: {replaced}"
    );
    // A goal that has ended stays as it is.
    for line in [
        "encryption goal status",
        "encryption goal pause",
        "encryption goal resume",
        "encryption goal cancel",
    ] {
        operator.record(line, 0)?;
    }
    Ok(())
}

fn diagnostic_commands(operator: &mut Operator) -> Result<()> {
    operator.expect_error("EK-2012", "doctor", 0)?;
    operator.record("cluster log-level", 0)?;
    // The text depends on the timing. cli/tests/golden has an example.
    operator.record_json("cluster activity", 0)?;
    operator.record_text("cluster activity --node n9", 2)?;
    operator.record_text("cluster log-level debug --for 10m", 0)?;
    operator.record_json("cluster log-level --reset", 0)?;
    operator.record_text("support-bundle --out people.tar.gz", 0)?;
    operator.record_json("support-bundle --out programs.tar.gz", 0)?;
    Ok(())
}

async fn offline_commands(operator: &mut Operator, cluster: &mut Cluster) -> Result<()> {
    let third = cluster.node_indexes()[2];
    ensure!(cluster.terminate(third).await?.success());
    let directory = cluster.node(third).data_dir.display().to_string();
    fs::write(operator.home().join("canaries"), "text:a-canary-that-is-in-no-file\n")?;
    operator.record(&format!("encryption scan --data-dir {directory} --canary-file canaries"), 0)?;
    let sidecar = cluster.node(third).data_dir.join("encryption/keys.json");
    let content = fs::read(&sidecar)?;
    fs::remove_file(&sidecar)?;
    cluster.node(third).remove_copies()?;
    operator.expect_error("EK-1402", &format!("doctor --data-dir {directory}"), 9)?;
    operator.advice("EK-1402").resolves();
    fs::write(&sidecar, &content[..content.len() / 2])?;
    operator.expect_error("EK-1406", &format!("doctor --data-dir {directory}"), 9)?;
    operator.advice("EK-1406").recorded().resolves();
    operator.record_json(&format!("encryption resync-sidecar --data-dir {directory}"), 0)?;
    damaged_directories(operator, cluster, third)?;
    let kek = cluster.kek_file();
    operator.expect_error(
        "EK-1742",
        &format!("doctor --data-dir {directory} --kek file:{}", kek.display()),
        0,
    )?;
    let other = another_build(cluster)?;
    let own = cluster.node(third).process.config().binary;
    cluster.node(third).process.change(|config| config.binary = other);
    cluster.start(third)?;
    cluster.settle(TIMEOUT).await?;
    operator.expect_error("EK-1220", "cluster status", 0)?;
    operator.advice("EK-1220").shows(&OTHER_BUILD[..7]);
    ensure!(cluster.terminate(third).await?.success());
    cluster.node(third).process.change(|config| config.binary = own);
    cluster.start(third)?;
    cluster.settle(TIMEOUT).await.map(drop)
}

/// Record the errors for copies of a data directory in which a file is damaged, missing or from another node.
fn damaged_directories(operator: &mut Operator, cluster: &Cluster, index: NodeIndex) -> Result<()> {
    type Damage = fn(&Path) -> Result<()>;
    let cases: [(&str, i32, Damage); 4] = [
        ("EK-1740", 0, |copy| invert_all_files(&copy.join("groups/1/state"))),
        ("EK-1741", 9, |copy| invert_all_files(&copy.join("groups/1/log"))),
        ("EK-1403", 9, |copy| remove_copies(copy).and(Ok(fs::remove_file(copy.join("groups/1/log-load"))?))),
        ("EK-1704", 3, |copy| Ok(chown(copy.join("identity.json"), Some(1), None)?)),
    ];
    let directory = &cluster.node(index).data_dir;
    for (code, status, damage) in cases {
        let copy = cluster.scratch().join(format!("copy-{code}"));
        let copied = Command::new("cp").arg("-a").args([directory, &copy]).status()?;
        ensure!(copied.success(), "cannot copy {}", directory.display());
        damage(&copy)?;
        let line =
            format!("doctor --data-dir {} --kek file:{}", copy.display(), cluster.kek_file().display());
        operator.expect_error(code, &line, status)?;
    }
    Ok(())
}

/// Invert every bit of every file.
pub fn invert_all_files(path: &Path) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| invert_all_files(&entry?.path()));
    }
    let inverted: Vec<u8> = fs::read(path)?.iter().map(|byte| !byte).collect();
    Ok(fs::write(path, inverted)?)
}

/// Returns a copy of the server binary that has a different commit id.
fn another_build(cluster: &Cluster) -> Result<PathBuf> {
    let config = cluster.nodes()[0].process.config();
    let output = Command::new(&config.binary).arg("--version").output()?;
    let output = String::from_utf8(output.stdout)?;
    let digits =
        |word: &&str| word.len() == OTHER_BUILD.len() && word.chars().all(|digit| digit.is_ascii_hexdigit());
    let sha = output.split(|letter: char| !letter.is_ascii_alphanumeric()).find(digits);
    let sha = sha.with_context(|| format!("no commit id in {output}"))?;
    let bytes = fs::read(&config.binary)?;
    let bytes = AhoCorasick::new([sha])?.replace_all_bytes(&bytes, &[OTHER_BUILD]);
    let other = cluster.scratch().join("another-build");
    fs::write(&other, bytes)?;
    fs::set_permissions(&other, fs::metadata(&config.binary)?.permissions())?;
    Ok(other)
}
