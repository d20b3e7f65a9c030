//! `certs renew` on running nodes.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::NodeClient;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tls::Dialer;
use futures_util::future::try_join_all;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::{Account, Trial, address};

const LIFETIME: SignedDuration = SignedDuration::from_secs(30);
/// This directory has only the CA. So the certificates can reach the nodes only through their RPCs.
const RENEW: &str = "certs renew --dir authority";

async fn start(label: &str) -> Result<Trial> {
    let mut trial = Trial::new(label)?;
    // An election on a busy machine would make requests fail.
    trial.flags.push("--election-timeout=5s".into());
    trial.run(&trial.init_line("trial"))?;
    trial.start_nodes().await?;
    let home = trial.operator.home();
    fs::create_dir(home.join("authority"))?;
    for name in ["ca.crt", "ca.key"] {
        fs::copy(home.join("trial").join(name), home.join("authority").join(name))?;
    }
    Ok(trial)
}

/// Returns when the new certificates expire.
fn renew(trial: &Trial, lifetime: SignedDuration) -> Result<Timestamp> {
    let report = trial.run(&format!("{RENEW} --valid-for {}s", lifetime.as_secs()))?;
    Ok(report["valid_until"].as_str().context("no expiry")?.parse()?)
}

async fn wait_until(time: Timestamp) -> Result<()> {
    wait::until_true("the certificates to age", 2 * TIMEOUT, async || Timestamp::now() > time).await
}

fn node_files(trial: &Trial, name: &str) -> Result<Vec<Vec<u8>>> {
    (1..=3).map(|number| Ok(fs::read(trial.node_dir(number).join(name))?)).collect()
}

fn operator_file(trial: &Trial, name: &str) -> PathBuf {
    trial.operator.home().join("trial").join(name)
}

/// Writes to both groups through one node, on old and new connections. Returns the number of rounds.
async fn write(shop: &Account, node: usize, stop: &AtomicBool) -> Result<u64> {
    let mut old_redis = shop.redis(node).await?;
    let old_grpc = shop.grpc(node)?;
    let mut rounds = 0;
    while !stop.load(Ordering::SeqCst) {
        let line = format!("SET key{node} {rounds}");
        old_redis.run(&line).await?;
        shop.redis(node).await?.run(&line).await?;
        old_grpc.put(format!("a{node}").into(), "value".into(), Bytes::new()).await?;
        shop.grpc(node)?.put(format!("z{node}").into(), "value".into(), Bytes::new()).await?;
        rounds += 1;
    }
    Ok(rounds)
}

async fn outlive_three_generations(trial: &Trial) -> Result<()> {
    for _ in 0..3 {
        let before = node_files(trial, "node.crt")?;
        let expiry = renew(trial, LIFETIME)?;
        ensure!(node_files(trial, "node.crt")?.iter().all(|new| !before.contains(new)));
        wait_until(expiry - LIFETIME / 2).await?;
    }
    trial.run(RENEW)?;
    wait_until(Timestamp::now() + LIFETIME / 2 + SignedDuration::from_secs(2)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_cluster_under_load_outlives_three_generations_of_certificates() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial = start("generations").await?;
    trial.create_data_group()?;
    let shop = trial.account(&trial.add_user("shop", "all=*")?)?;
    let keys = node_files(&trial, "node.key")?;

    let stop = Arc::new(AtomicBool::new(false));
    let writers = Vec::from_iter((0..3).map(|node| {
        let (shop, stop) = (shop.clone(), stop.clone());
        tokio::spawn(async move { write(&shop, node, &stop).await })
    }));
    let outlived = outlive_three_generations(&trial).await;
    stop.store(true, Ordering::SeqCst);
    outlived?;
    let rounds = try_join_all(writers).await?.into_iter().collect::<Result<Vec<_>>>()?;
    println!("rounds of four writes through each node, none failed: {rounds:?}");
    ensure!(rounds.iter().all(|rounds| *rounds >= 20), "{rounds:?}");
    ensure!(trial.nodes.iter().all(|node| node.ended().is_none()));
    ensure!(node_files(&trial, "node.key")? == keys);

    // The files are complete, so a node starts with them after a crash.
    trial.nodes[0].kill()?;
    trial.nodes[0].start()?;
    trial.wait_for("cluster wait --for healthy", |document| document["ok"] == true).await?;
    control_without_a_renewal(&trial, &shop).await
}

/// The clients notice expired certificates. The nodes then need files.
async fn control_without_a_renewal(trial: &Trial, shop: &Account) -> Result<()> {
    wait_until(renew(trial, SignedDuration::from_secs(10))? + SignedDuration::from_secs(1)).await?;
    ensure!(shop.redis(0).await.is_err(), "an expired certificate works");
    trial.expect_failure("certs renew --dir trial", "CertificateNotInstalled", "copy each file")?;
    trial.wait_for("kv put colour blue", |document| document["ok"] == true).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn doctor_warns_and_renewal_names_what_it_cannot_do() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = start("renewal").await?;
    check_warnings(&mut trial).await?;
    check_other_client(&trial).await?;
    check_expired_operator(&trial).await?;
    check_other_authority(&trial)?;

    let file = trial.node_dir(2).join("node.crt");
    let mounted = file.with_extension("mounted");
    fs::rename(&file, &mounted)?;
    symlink(&mounted, &file)?;
    let before = fs::read(&file)?;
    trial.operator.expect_error("EK-1016", RENEW, 7)?;
    ensure!(fs::read(&file)? == before);
    fs::rename(&mounted, &file)?;

    // A node that shares its read-only file with the operator has nothing to write.
    fs::set_permissions(&file, fs::Permissions::from_mode(0o400))?;
    trial.expect_failure(RENEW, "CertificateNotInstalled", "it is read-only")?;
    trial.run("certs renew --dir trial")?;

    trial.nodes[2].kill()?;
    trial.expect_failure(
        "certs renew --dir trial",
        "CertificateNotInstalled",
        "copy trial/nodes/n3/node.crt",
    )?;
    trial.operator.compare_with_golden()
}

async fn check_warnings(trial: &mut Trial) -> Result<()> {
    let monitor = trial.account(&trial.add_user("prometheus", "monitor")?)?;
    let metrics = monitor.http(0, "/metrics").await?.body;
    for name in
        ["elastickv_ca_expires_unix_seconds", "elastickv_client_certificate_expires_unix_seconds{client="]
    {
        ensure!(metrics.contains(name), "{name} is missing in {metrics}");
    }
    trial.run(&format!("{RENEW} --days 2"))?;
    let subjects = expiring(trial)?;
    ensure!(subjects == ["n1", "n2", "n3", "operator"], "{subjects:?}");
    trial.operator.advice("EK-2012").printed_by("doctor").resolves();
    Ok(())
}

/// The owners of the certificates that `doctor` warns about.
fn expiring(trial: &Trial) -> Result<Vec<Value>> {
    let findings = trial.operator.run_json("doctor")?["data"]["findings"].take();
    let expiring = findings.as_array().into_iter().flatten().filter(|finding| finding["code"] == "EK-2012");
    Ok(expiring.map(|finding| finding["subject"].clone()).collect())
}

/// The client shows its renewed certificate to another node than its old one.
async fn check_other_client(trial: &Trial) -> Result<()> {
    trial.run(RENEW)?;
    trial.add_user("shop", "monitor")?;
    trial.run("certs client shop --dir authority --days 2")?;
    let connect = async |node| {
        let [ca, certificate, key] =
            ["ca.crt", "shop.crt", "shop.key"].map(|name| trial.operator.home().join("authority").join(name));
        let dialer = Dialer::load(&ca, Some((&certificate, &key)), None)?;
        NodeClient::with_tls(&address(node, trial.port).to_string(), &dialer)?.describe().await?;
        anyhow::Ok(())
    };
    connect(0).await?;
    ensure!(expiring(trial)? == ["shop"]);
    trial.run(RENEW)?;
    ensure!(expiring(trial)? == ["shop"]);
    connect(1).await?;
    ensure!(expiring(trial)?.is_empty());
    Ok(())
}

async fn check_expired_operator(trial: &Trial) -> Result<()> {
    let [certificate, key] = ["operator.crt", "operator.key"].map(|name| operator_file(trial, name));
    let copy = trial.operator.home().join("authority/operator.crt");
    fs::copy(&certificate, &copy)?;
    fs::copy(&key, copy.with_extension("key"))?;
    trial.run(&format!("{RENEW} --local --valid-for 10s"))?;
    fs::rename(&copy, &certificate)?;
    let dialer = Dialer::load(&operator_file(trial, "ca.crt"), Some((&certificate, &key)), None)?;
    let describe = async || {
        anyhow::Ok(NodeClient::with_tls(&address(0, trial.port).to_string(), &dialer)?.describe().await?)
    };
    wait::until_true("the operator to be locked out", TIMEOUT, async || describe().await.is_err()).await?;

    let report = trial.run(RENEW)?;
    ensure!(report["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3), "{report}");
    trial.run("cluster status").map(drop)
}

/// The wrong directory must not lock the operator out.
fn check_other_authority(trial: &Trial) -> Result<()> {
    let files =
        || anyhow::Ok((node_files(trial, "node.crt")?, fs::read(operator_file(trial, "operator.crt"))?));
    let before = files()?;
    trial.run("certs ca --dir other --name trial")?;
    trial.expect_failure("certs renew --dir other", "CertificateNotInstalled", "another CA")?;
    let home = trial.operator.home();
    fs::copy(home.join("authority/ca.crt"), home.join("other/ca.crt"))?;
    trial.expect_failure("certs renew --dir other", "BadCredentials", "not the key of ca.crt")?;
    trial.expect_failure("certs renew --dir nowhere", "BadCredentials", "cert-manager")?;
    trial.expect_failure(&format!("{RENEW} --expect-cluster prod"), "ClusterMismatch", "prod")?;
    trial.run(&format!("{RENEW} --dry-run"))?;
    ensure!(files()? == before);
    Ok(())
}
