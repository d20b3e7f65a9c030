//! Causes each error, and records how a command reports the error.

use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::{CertificateFiles, CertificateSpec, replace_file};
use elastickv_tests::cluster::{Cluster, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::transcripts::{Operator, tls_flags};
use elastickv_tests::wait::TIMEOUT;

use super::{SHORT_DEADLINE, run_until_successful, terminals, values, wait_for_json};

const UNUSED_ADDRESS: &str = "127.0.0.1:1";

pub async fn cause_errors(operator: &mut Operator, cluster: &mut Cluster) -> Result<()> {
    invalid_arguments(operator)?;
    contexts(operator, cluster)?;
    files(operator)?;
    access_errors(operator, cluster).await?;
    rejected_access_file(operator, cluster).await?;
    rejected_commands(operator).await?;
    terminals::prompts(operator).await?;
    terminals::no_terminal(operator)?;
    retire_active_key(operator)?;
    ambiguous_key_id(operator)?;
    values::cause_errors(operator, cluster).await?;
    slow_rewrite(operator).await?;
    unavailable_kek(operator, cluster).await?;
    another_cluster(operator, cluster).await?;
    shared_address(operator, cluster).await?;
    blocked_leader(operator, cluster).await?;
    missing_members(operator, cluster).await
}

fn invalid_arguments(operator: &mut Operator) -> Result<()> {
    for (code, line) in [
        ("EK-0001", "cluster stats"),
        ("EK-0002", "cluster drain n9"),
        ("EK-0004", "kv get --keys hex xyz"),
        ("EK-0005", "explain EK-9999"),
        ("EK-0006", "cluster remove n3"),
        ("EK-0017", "schema Nonsense"),
        ("EK-1244", "encryption history --id 01937a5e-0000-7000-8000-000000000001"),
        ("EK-1301", "encryption keys show 0"),
        ("EK-0020", "cluster log-level chatty"),
        ("EK-1503", "kms check nowhere:key"),
    ] {
        operator.expect_error(code, line, 2)?;
    }
    operator.advice("EK-0001").shows("status");
    operator.advice("EK-0002").shows("n3");
    operator.advice("EK-0004").shows("hex");
    operator.advice("EK-0005").shows("EK-1003");
    operator.advice("EK-0017").shows("ClusterStatus");
    operator.advice("EK-1244").shows("retire-dek");
    operator.advice("EK-1301").shows("retired");
    operator.advice("EK-0020").shows("debug");
    operator.advice("EK-1503").shows("file:");
    operator.run_successfully("cluster log-level --reset")
}

fn contexts(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    operator.expect_error("EK-0013", "context use prod", 2)?;
    operator.advice("EK-0013").shows("test");
    operator.expect_error("EK-0014", "context add test --endpoint a.example:1", 3)?;
    operator.advice("EK-0014").shows(&cluster.nodes()[0].address.to_string());
    let endpoint = cluster.nodes()[0].address;
    let tls_options = tls_flags(cluster.authority()?, cluster.authority()?.owner());
    let other = "0193f2c4-7a11-4be2-9d57-2f1f6c0a8e31";
    let line = format!("context add other --endpoint {endpoint} {tls_options} --cluster-id {other}");
    operator.run_successfully(&line)?;
    operator.expect_error("EK-1229", "--context other cluster status", 3)?;
    operator.advice("EK-1229").resolves();
    let line = format!("context add careful --endpoint {endpoint} {tls_options} --protected");
    operator.run_successfully(&line)?;
    operator.expect_error("EK-0016", "--context careful kv put colour red", 2)?;
    let file = operator.home().join("elastickv/admin.yaml");
    let good = fs::read(&file)?;
    fs::write(&file, String::from_utf8_lossy(&good).replace("protected:", "protekted:"))?;
    operator.expect_error("EK-0012", "cluster status", 2)?;
    fs::write(&file, good)?;
    Ok(())
}

fn files(operator: &mut Operator) -> Result<()> {
    fs::write(operator.home().join("script"), "put\n")?;
    operator.expect_error("EK-1918", "kv txn script", 2)?;
    operator.advice("EK-1918").shows("put ");
    fs::write(operator.home().join("nonsense"), "no export\n")?;
    operator.expect_error("EK-1919", "kv import --file nonsense", 2)?;
    operator.advice("EK-1919").shows("JSON");
    operator.expect_error("EK-1920", "kv export --file people.ndjson", 3)?;
    operator.expect_error("EK-1504", "kms generate kek.bin", 3)?;
    let missing_file = operator.home().join("nowhere.bin");
    operator.expect_error("EK-1501", &format!("kms check {}", kek::uri(&missing_file)), 12)?;
    let advice = operator.advice("EK-1501").explained().with("URI", kek::uri(&missing_file));
    kek::create(&missing_file)?;
    advice.resolves();
    operator.expect_error("EK-1104", "certs ca --dir people", 3)?;
    operator.expect_error("EK-0011", "man nowhere", 1)?;
    fs::write(operator.home().join("bad-canaries"), "x\n")?;
    operator.expect_error("EK-2003", "encryption scan --data-dir people --canary-file bad-canaries", 2)?;
    operator.advice("EK-2003").shows("text:");
    fs::create_dir_all(operator.home().join("leaking"))?;
    fs::write(operator.home().join("leaking/file"), "a-canary-that-is-in-a-file\n")?;
    fs::write(operator.home().join("found"), "text:a-canary-that-is-in-a-file\n")?;
    operator.expect_error("EK-2002", "encryption scan --data-dir leaking --canary-file found", 9)?;
    operator.advice("EK-2002").shows("all data encrypted");
    operator.record("encryption scan --data-dir nowhere --canary-file found", 1)?;
    Ok(())
}

async fn access_errors(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let authority = cluster.authority()?;
    let endpoint = cluster.nodes()[0].address;
    let connection = format!("--context none --endpoint {endpoint}");
    let ca = authority.certificate().display().to_string();
    operator.expect_error("EK-1101", &format!("{connection} --tls-ca {ca} cluster status"), 6)?;
    let reader = tls_flags(authority, &authority.issue("reader", &CertificateSpec::client("reader"))?);
    authority.allow("  - { name: reader, roles: [read] }\n")?;
    // Wait until the new role has taken effect. Skip the stopped node, which has left the cluster.
    for node in cluster.nodes().iter().filter(|node| node.is_running()) {
        let get = format!("--context none --endpoint {} {reader} kv get colour", node.address);
        run_until_successful(operator, &get).await?;
    }
    operator.expect_error("EK-1102", &format!("{connection} {reader} cluster drain n3"), 6)?;
    let expired = authority.issue("expired", &CertificateSpec::client("owner").valid(-7200..-3600))?;
    let line = format!("{connection} {} --deadline 3s cluster status", tls_flags(authority, &expired));
    operator.expect_error("EK-1014", &line, 5)?;
    expired_certificate(operator, cluster, &expired)?;
    operator.expect_error("EK-1103", &format!("{connection} --tls-ca nowhere.crt cluster status"), 2)?;
    let line = format!("--context none --endpoint {UNUSED_ADDRESS} --deadline 2s cluster status");
    operator.expect_error_concurrently("EK-1001", &line, 5)?;
    operator.advice("EK-1001").with("HOST:PORT", endpoint).shows("n1");
    Ok(())
}

fn expired_certificate(operator: &mut Operator, cluster: &Cluster, expired: &CertificateFiles) -> Result<()> {
    let dir = operator.home().join("renewed");
    cluster.authority()?.export(&dir)?;
    let pair = CertificateFiles { certificate: dir.join("owner.crt"), key: dir.join("owner.key") };
    fs::copy(&expired.certificate, &pair.certificate)?;
    fs::copy(&expired.key, &pair.key)?;
    let line = format!("{} --deadline 3s cluster status", tls_flags(cluster.authority()?, &pair));
    // The later transcripts show the short certificates of the nodes.
    operator.advice("EK-1014").printed_by(&line).with("DIR", "renewed --local").resolves();
    Ok(())
}

/// Nodes that cannot load a changed access file keep using its previous version.
async fn rejected_access_file(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let (access_file, certificate) =
        (cluster.authority()?.access_file(), cluster.scratch().join("certs/n3.crt"));
    for (file, members) in [(access_file, 3), (certificate, 1)] {
        let valid = fs::read(&file)?;
        replace_file(&file, b"nonsense\n")?;
        wait_for_rejected_files(operator, members).await?;
        operator.expect_error("EK-2019", "doctor", 9)?;
        replace_file(&file, &valid)?;
        wait_for_rejected_files(operator, 0).await?;
    }
    Ok(())
}

async fn wait_for_rejected_files(operator: &Operator, members: usize) -> Result<()> {
    wait_for_json(operator, "the members to check their files", "cluster status", |document| {
        let warnings = document["warnings"].as_array().into_iter().flatten();
        warnings.filter(|warning| warning["code"] == "EK-2019").count() == members
    })
    .await
}

async fn rejected_commands(operator: &mut Operator) -> Result<()> {
    operator.expect_error("EK-1213", "kv put colour red --expect-cluster other", 3)?;
    operator.advice("EK-1213").shows("test");
    operator.expect_error("EK-1910", "kv put colour red --if-version 7", 3)?;
    operator.advice("EK-1910").shows("blue");
    operator.expect_error("EK-1906", "kv get nothing", 15)?;
    operator.advice("EK-1906").printed_by("kv get col").shows("colour");
    operator.expect_error_on_terminal("EK-0007", "cluster remove n3", "production", 14)?;
    run_until_successful(operator, "cluster drain n3").await?;
    operator.expect_error("EK-1216", "cluster status --fail-on warn", 4)?;
    operator.advice("EK-1216").printed_by("doctor").resolves();
    operator.expect_error(
        "EK-1211",
        "cluster remove n2 --previous-index 1 --yes --expect-cluster test",
        11,
    )?;
    operator.advice("EK-1211").shows("n2");
    operator.expect_error("EK-1208", "cluster add n1=n1.example:50051 --no-wait", 3)?;
    operator.advice("EK-1208").shows("n1");
    let wait = format!("cluster wait --for member=n9:voter {SHORT_DEADLINE}");
    operator.expect_error_concurrently("EK-1601", &wait, 8)?;
    operator.advice("EK-1601").choosing("doctor").shows("Clients: reads and writes work");
    operator.record("cluster transfer-leader n1 --detailed-exit-code", 10).map(drop)
}

fn retire_active_key(operator: &mut Operator) -> Result<()> {
    let document = operator.run_json("encryption keys list")?;
    let keys = document["data"]["keys"].as_array().context("no keys")?;
    let active = keys.iter().find(|key| key["state"] == "active").context("no key is active")?;
    let line = format!("encryption retire-dek --key-id {} --yes --expect-cluster test", active["key_id"]);
    operator.record(&line, 3).map(drop)
}

/// Create keys until two ids have the same first digit.
fn ambiguous_key_id(operator: &mut Operator) -> Result<()> {
    loop {
        let document = operator.run_json("encryption keys list")?;
        let ids =
            document["data"]["keys"].as_array().into_iter().flatten().map(|key| key["key_id"].to_string());
        let mut first: Vec<String> = ids.map(|id| id[..1].to_owned()).collect();
        first.sort();
        if let Some(twice) = first.windows(2).find(|pair| pair[0] == pair[1]) {
            let line = format!("encryption keys show {}", twice[0]);
            operator.expect_error("EK-1302", &line, 2)?;
            operator.advice("EK-1302").shows(&twice[0]);
            return Ok(());
        }
        operator.run_successfully("encryption rotate-dek --purpose storage")?;
    }
}

/// Start a slow rewrite. The rewrite has a low rate limit and must encrypt a large value.
async fn slow_rewrite(operator: &mut Operator) -> Result<()> {
    fs::write(operator.home().join("mebibyte"), Vec::from_iter((0..1 << 20).map(|_| rand::random::<u8>())))?;
    operator.run_successfully("kv put large --value-file mebibyte")?;
    operator.run_successfully("encryption rotate-dek --purpose storage")?;
    terminals::start_and_interrupt(operator, "encryption rewrite --rate 1KiB/s").await?;
    let watch = format!("encryption rewrite status --watch {SHORT_DEADLINE}");
    operator.expect_error_concurrently("EK-1604", &watch, 8)?;
    let repeated = operator.run_json("encryption rewrite --rate 1KiB/s --no-wait")?;
    ensure!(repeated["error"]["code"] == "EK-1604", "the command has not found its rewrite: {repeated}");
    operator.expect_error("EK-1606", "encryption rewrite", 11)?;
    operator.record_text("encryption rewrite set-rate 2KiB/s", 0)?;
    operator.record_json("encryption rewrite set-rate 1KiB/s", 0)?;
    operator.record("encryption rewrite pause", 0)?;
    operator.expect_error("EK-2013", "doctor", 0)?;
    operator.advice("EK-2013").recorded().resolves();
    operator.record_json("encryption rewrite resume", 0)?;
    terminals::watch_progress(operator).await?;
    operator.record("encryption rewrite cancel", 0)?;
    wait_for_rewrites(operator)
}

/// Both errors advise waiting, so the rewrite gets a rate at which it ends soon.
fn wait_for_rewrites(operator: &mut Operator) -> Result<()> {
    let start = "encryption rewrite --rate 512KiB/s --no-wait";
    operator.run_successfully("encryption rotate-dek --purpose storage")?;
    operator.advice("EK-1604").printed_by(start).shows("finished");
    operator.run_successfully("encryption rotate-dek --purpose storage")?;
    operator.run_json(start)?;
    operator.advice("EK-1606").resolves();
    Ok(())
}

/// One member cannot unwrap the new DEK, because its KEK became unavailable after the preflight checks.
async fn unavailable_kek(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let (leader, third) = (cluster.node(cluster.leader(TIMEOUT).await?), cluster.node_indexes()[2]);
    leader.fault_points.pause_at("gate-judged", 1)?;
    let mut rotation = operator.command("encryption rotate-dek --purpose storage", &[]).spawn()?;
    leader.fault_points.wait_for_pause("gate-judged", 1, TIMEOUT).await?;
    cluster.set_kek_fault(third, Some("fail"))?;
    leader.fault_points.release("gate-judged")?;
    wait_for_key_warning(operator, true).await?;
    wait_for_json(operator, "only n3 to be missing", "encryption status", |document| {
        let waiting = document["data"]["running"]["waiting"].as_array().map(Vec::as_slice);
        matches!(waiting, Some([one]) if one["member"] == "n3")
    })
    .await?;
    operator.expect_error("EK-1307", "encryption status", 0)?;
    cluster.set_kek_fault(third, None)?;
    wait_for_key_warning(operator, false).await?;
    ensure!(rotation.wait()?.success(), "the rotation failed");
    Ok(())
}

async fn wait_for_key_warning(operator: &Operator, wanted: bool) -> Result<()> {
    wait_for_json(operator, "the warning about the key to change", "encryption status", |document| {
        document["warnings"].to_string().contains("EK-1307") == wanted
    })
    .await
}

async fn another_cluster(operator: &mut Operator, cluster: &mut Cluster) -> Result<()> {
    let foreign_node = cluster.add_joining_node().await?;
    cluster.node(foreign_node).process.change(|config| {
        config.arguments.retain(|argument| argument != "--join");
        config.arguments.push("--bootstrap".into());
    });
    let (name, address) = (cluster.node(foreign_node).name.clone(), cluster.node(foreign_node).address);
    operator.add_node_placeholders(foreign_node.0, address, cluster.node(foreign_node).http_address);
    cluster.start(foreign_node)?;
    cluster.leader_among(&[foreign_node], TIMEOUT).await?;
    operator.expect_error("EK-1227", &format!("cluster add {name}={address} --no-wait"), 3)?;
    let tls_options = tls_flags(cluster.authority()?, cluster.authority()?.owner());
    let both = format!("--context none --endpoint {},{address} {tls_options}", cluster.nodes()[0].address);
    operator.expect_error("EK-1204", &format!("{both} cluster status"), 3)?;
    let only_foreign = format!("cluster status --context none --endpoint {address} {tls_options}");
    operator.advice("EK-1204").explained().with("cluster status", only_foreign).shows(&name);
    cluster.kill(&[foreign_node]).map(drop)
}

/// A new member gets the address of a lost member that has not been removed yet.
async fn shared_address(operator: &mut Operator, cluster: &mut Cluster) -> Result<()> {
    let old = add_member(operator, cluster, None).await?;
    cluster.kill(&[old])?;
    let address = cluster.node(old).address;
    let new = add_member(operator, cluster, Some(address)).await?;
    operator.expect_error("EK-0003", &format!("cluster drain {address}"), 2)?;
    operator.advice("EK-0003").shows(&cluster.node(new).name);
    operator.advice("EK-0006").printed_by(&format!("cluster remove {}", cluster.node(old).name)).resolves();
    cluster.kill(&[new])?;
    operator.advice("EK-1203").printed_by("doctor").choosing("cluster remove").resolves();
    Ok(())
}

async fn add_member(
    operator: &mut Operator,
    cluster: &mut Cluster,
    address: Option<SocketAddr>,
) -> Result<NodeIndex> {
    let index = cluster.add_joining_node().await?;
    if let Some(address) = address {
        cluster.node(index).process.change(|config| {
            let is_address = |argument: &OsString| {
                let argument = argument.to_string_lossy();
                argument.starts_with("--listen=") || argument.starts_with("--advertise=")
            };
            config.arguments.retain(|argument| !is_address(argument));
            config.arguments.push(format!("--listen={address}").into());
        });
    }
    let node = cluster.node(index);
    let at = address.unwrap_or(node.address);
    operator.add_node_placeholders(index.0, at, node.http_address);
    let line = format!("cluster add {}={at} --no-wait", node.name);
    cluster.start(index)?;
    if address.is_some() {
        run_until_successful(operator, &line).await?;
    } else {
        cluster.wait_for_answer(index, TIMEOUT).await?;
        let doctor = format!("--endpoint {},{at} doctor", cluster.nodes()[0].address);
        operator.advice("EK-1222").printed_by(&doctor).resolves();
    }
    Ok(index)
}

/// The leader stops applying committed entries, but remains the leader.
async fn blocked_leader(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let leader = cluster.node(cluster.leader(TIMEOUT).await?);
    let rotate = "encryption rotate-dek --purpose storage";
    leader.fault_points.pause_at("step-due", 1)?;
    let id = values::operation_id(Duration::ZERO, Duration::ZERO, 17)?;
    let mut rotation = operator.command(&format!("{rotate} --op-id {id}"), &[]).spawn()?;
    leader.fault_points.wait_for_pause("step-due", 1, TIMEOUT).await?;
    operator.expect_error("EK-1240", rotate, 11)?;
    operator.advice("EK-1240").shows("rotate-dek");
    operator.expect_error_concurrently("EK-1603", &format!("{rotate} --op-id {id} {SHORT_DEADLINE}"), 8)?;
    terminals::interrupt_operation(operator, &format!("{rotate} --op-id {id}")).await?;
    leader.fault_points.release("step-due")?;
    operator.advice("EK-1603").resolves();
    ensure!(rotation.wait()?.success(), "the rotation failed");

    leader.fault_points.pause_at("entry-committed", 1)?;
    let mut rotation = operator.command(rotate, &[]).spawn()?;
    leader.fault_points.wait_for_pause("entry-committed", 1, TIMEOUT).await?;
    operator.expect_error_concurrently("EK-1007", "kv put colour green --deadline 2s", 13)?;
    leader.fault_points.release("entry-committed")?;
    ensure!(rotation.wait()?.success(), "the rotation failed");
    Ok(())
}

async fn missing_members(operator: &mut Operator, cluster: &mut Cluster) -> Result<()> {
    let indexes = cluster.node_indexes();
    let others = &indexes[1..3];
    let put = "kv put colour red --deadline 2s";
    cluster.kill(&others[1..])?;
    operator.expect_error("EK-1011", "cluster snapshot --all", 7)?;
    operator.advice("EK-1011").shows("n3");
    operator.expect_error("EK-1203", "cluster status", 7)?;
    operator.expect_error("EK-2010", "doctor", 9)?;
    operator.advice("EK-2010").explained().shows("n3");
    operator.record("encryption rewrap-deks --dry-run", 3)?;
    operator.capture_until_exit("encryption-check", "encryption rewrap-deks --dry-run", 3).await?;
    operator.expect_error("EK-1202", "encryption rotate-dek --purpose storage --dry-run", 0)?;
    let begin = operator.recorded().len();
    let line = "cluster transfer-leader n3";
    operator.record_text(line, 3)?;
    // Another node may have become leader in the meantime.
    cluster.transfer_leadership(indexes[0], TIMEOUT).await?;
    operator.record_json(line, 3)?;
    operator.expect_code_since("EK-1228", begin);
    operator.advice("EK-1228").shows("n3");
    cluster.transfer_leadership(indexes[0], TIMEOUT).await?;
    cluster.kill(&others[..1])?;
    wait_for_json(operator, "the leader to report the lost majority", put, |document| {
        document["error"]["message"].as_str().is_some_and(|message| message.contains("has no quorum"))
    })
    .await?;
    operator.expect_error("EK-1003", put, 5)?;
    operator.advice("EK-1003").shows("has lost its majority");
    operator.expect_error("EK-2018", "doctor", 9)?;
    let [leader, second] = [indexes[0], others[0]];
    cluster.kill(&[leader])?;
    cluster.start(second)?;
    wait_for_json(operator, "no leader", put, |document| document["error"]["code"] == "EK-1002").await?;
    operator.expect_error_concurrently("EK-1002", put, 5)?;
    operator.advice("EK-1002").shows("has lost its majority");
    [leader, others[1]].iter().try_for_each(|&other| cluster.start(other))?;
    cluster.settle(TIMEOUT).await?;
    // In this state, the finding advises to start the members, which has been done.
    operator.advice("EK-2018").explained().resolves_soon().await;
    Ok(())
}
