//! Errors of reads and writes.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use elastickv_proto as pb;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workspace;

use super::SHORT_DEADLINE;

/// The default limit of a scan.
const SCAN_LIMIT: usize = 1000;
/// The number of pairs that an import writes in one batch.
const IMPORT_BATCH: usize = 500;

pub async fn cause_errors(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    limits(operator)?;
    timestamps(operator)?;
    files(operator)?;
    locked_key(operator, cluster).await?;
    lease_locks(operator)?;
    conflicts(operator).await
}

fn limits(operator: &mut Operator) -> Result<()> {
    let long = format!("put {} blue\n", "k".repeat(1 << 16));
    operator.expect_error_with_input("EK-1901", "kv txn -", &long, 2)?;
    fs::write(operator.home().join("large"), vec![b'v'; (16 << 20) + 1])?;
    operator.expect_error("EK-1902", "kv put colour --value-file large", 2)?;
    operator.expect_error_with_input("EK-1903", "kv txn -", "put \"\" blue\n", 2)?;
    operator.expect_error("EK-1904", "kv get --keys hex ffff64", 2)?;
    let many: String = (0..10_001).map(|number| format!("put {number} blue\n")).collect();
    operator.expect_error_with_input("EK-1915", "kv txn -", &many, 2)?;
    operator.expect_error("EK-1916", "kv put colour blue --ttl 20000000000000000s", 2)?;
    operator.expect_error("EK-1905", "cluster snapshot --group 9", 2)?;
    operator.advice("EK-1905").shows("n1");
    let more: String = (0..=SCAN_LIMIT).map(|number| format!("put many/{number:04} v\n")).collect();
    ensure!(operator.run("kv txn -", &more, &[])?.status.success());
    operator.expect_error("EK-1907", "kv list --prefix many/", 0)?;
    operator.run_successfully("kv export --prefix many/ --file many.ndjson")?;
    operator.run_successfully("kv delete-range --prefix many/ --yes --expect-cluster test")
}

/// An operation id with a time in the past or future.
pub fn operation_id(before: Duration, after: Duration, number: u32) -> Result<String> {
    let ms = (SystemTime::now() - before + after).duration_since(UNIX_EPOCH)?.as_millis();
    let digits = format!("{ms:012x}");
    Ok(format!("{}-{}-7000-8000-{number:012x}", &digits[..8], &digits[8..]))
}

fn timestamps(operator: &mut Operator) -> Result<()> {
    operator.expect_error("EK-1912", "kv get colour --at 18446744073709551615", 3)?;
    let ahead = operation_id(Duration::ZERO, Duration::from_secs(86_400), 1)?;
    operator.expect_error("EK-1923", &format!("kv put colour blue --op-id {ahead}"), 3)?;
    let line = "encryption rotate-dek --purpose storage";
    operator.expect_error("EK-1242", &format!("{line} --op-id {ahead}"), 2)?;
    Ok(())
}

fn files(operator: &mut Operator) -> Result<()> {
    let file = operator.home().join("short.ndjson");
    let export = fs::read_to_string(operator.home().join("people.ndjson"))?;
    let lines: Vec<&str> = export.lines().collect();
    let truncated = lines[..lines.len() - 1].join("\n") + "\n";
    fs::write(&file, &truncated)?;
    fs::write(operator.home().join("short2.ndjson"), &truncated)?;
    let import = |name: &str| format!("kv import --file {name}.ndjson");
    operator.expect_error_of_each("EK-1921", &import("short"), &import("short2"), 7)?;
    fs::write(&file, format!("{}\n", lines[0]))?;
    operator.expect_error("EK-1922", &import("short"), 3)?;
    // The file contains one complete batch. The invalid line is in the second batch.
    let many = fs::read_to_string(operator.home().join("many.ndjson"))?;
    let begin: String = many.lines().take(1 + IMPORT_BATCH).map(|line| line.to_owned() + "\n").collect();
    fs::write(operator.home().join("spoiled.ndjson"), begin.clone() + "nonsense\n")?;
    fs::write(operator.home().join("spoiled2.ndjson"), begin + "nonsense\n")?;
    operator.expect_error_of_each("EK-1925", &import("spoiled"), &import("spoiled2"), 7)?;
    operator.run_successfully("kv delete-range --prefix many/ --yes --expect-cluster test")
}

/// Another transaction has locked the key.
async fn locked_key(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let client = cluster.node(cluster.leader(TIMEOUT).await?).client();
    let start = client.begin().await?;
    let kv = pb::Kv { key: "locked".into(), value: "1".into(), ..pb::Kv::default() };
    let errors = client.lock(start, 600_000, vec![kv]).await?;
    ensure!(errors.is_empty(), "{} keys could not be locked", errors.len());
    operator.expect_error_concurrently("EK-1924", &format!("kv put locked 2 {SHORT_DEADLINE}"), 11)?;
    client.roll_back(start).await?;
    Ok(())
}

fn lease_locks(operator: &mut Operator) -> Result<()> {
    operator.run_successfully("kv put locks/busy/lease held")?;
    operator.expect_error("EK-1926", "kv lock locks/busy --max-wait 0s -- true", 11)?;
    operator.run_successfully("kv put locks/busy/holder nightly-job")?;
    operator.advice("EK-1926").shows("nightly-job");
    let take_over = format!(
        "{} kv delete-range --prefix locks/ --yes --expect-cluster test >/dev/null",
        workspace::admin()?.display()
    );
    fs::write(operator.home().join("nightly.sh"), take_over)?;
    operator.expect_error("EK-1927", "kv lock locks/nightly --ttl 5m -- sh nightly.sh", 11)?;
    Ok(())
}

async fn conflicts(operator: &mut Operator) -> Result<()> {
    let script = operator.home().join("turn");
    fs::write(&script, "get turn\nput turn mine\n")?;
    let line = "kv txn turn --retries 0";
    let begin = operator.recorded().len();
    wait::until("a conflict", TIMEOUT, async || {
        let spawn = |more: &[&str]| -> Result<_> { Ok(operator.command(line, more).spawn()?) };
        let text_runs = [spawn(&[])?, spawn(&[])?, spawn(&[])?];
        let json_runs = [spawn(&["-o", "json"])?, spawn(&["-o", "json"])?, spawn(&["-o", "json"])?];
        let find_conflict = |children: [std::process::Child; 3]| -> Result<Option<std::process::Output>> {
            let mut conflict = None;
            for child in children {
                let output = child.wait_with_output()?;
                conflict = conflict.or((output.status.code() == Some(11)).then_some(output));
            }
            Ok(conflict)
        };
        match (find_conflict(text_runs)?, find_conflict(json_runs)?) {
            (Some(text_run), Some(json_run)) => Ok((text_run, json_run)),
            _ => anyhow::bail!("all transactions committed"),
        }
    })
    .await
    .map(|(text_run, json_run)| {
        operator.record_text_output(line, &text_run, 11);
        operator.record_json_output(line, &json_run, 11);
        operator.expect_code_since("EK-1909", begin);
    })
}
