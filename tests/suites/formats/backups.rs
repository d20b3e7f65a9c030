//! A value can be read from a backup with only the KEK and the format documentation.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::DekPurpose;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{ClusterConfig, kek};
use elastickv_tests::{python, workspace};

use crate::backups::{run_on, schedule, wait_until_covered};

fn check_error(output: &Output, expected: &str) -> Result<()> {
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && output.stdout.is_empty(), "the script must fail without output");
    ensure!(message.contains(expected), "expected {expected:?}: {message}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Python"]
async fn a_script_can_read_a_backup_with_only_the_kek() -> Result<()> {
    let interpreter = tokio::task::spawn_blocking(python::environment).await??;
    let cluster = ClusterConfig::new("by-hand").nodes(1).encrypted().start().await?;
    let client = cluster.nodes()[0].client();
    client.put("before\0it was encrypted".into(), "clear".into(), Bytes::new()).await?;
    client.enable_storage().await?;
    client.enable_raft().await?;
    for number in 0..50 {
        let key = Bytes::from(format!("key-{number}"));
        let value = format!("some words that come again {number} ").repeat(number);
        client.put(key.clone(), "an earlier version".into(), Bytes::new()).await?;
        client.put(key.clone(), value.into(), Bytes::new()).await?;
        if number % 7 == 0 {
            client.delete(key, Bytes::new()).await?;
        }
        if number == 25 {
            client.rotate(DekPurpose::Storage).await?;
        }
    }
    let dir = cluster.scratch().join("backup");
    schedule(&cluster, &dir, "").await?;
    wait_until_covered(&cluster).await?;
    client.put("key-1".into(), "from an increment".into(), Bytes::new()).await?;
    client.delete("key-2".into(), Bytes::new()).await?;
    wait_until_covered(&cluster).await?;
    run_on(&cluster, "backup schedule --off").await?;

    let script = workspace::root().join("tests/python/backup.py");
    let run = |kek: &Path| Command::new(&interpreter).arg(&script).arg(&dir).arg(kek).output();
    let read = run(&cluster.kek_file())?;
    ensure!(read.status.success(), "{}", String::from_utf8_lossy(&read.stderr));
    let other = cluster.scratch().join("other-kek.bin");
    kek::create(&other)?;
    check_error(&run(&other)?, "it was wrapped by another KEK")?;
    let values: BTreeMap<String, String> = serde_json::from_slice(&read.stdout).context("invalid output")?;
    let content = client.scan_all(Linearizable).await?;
    // The other rows belong to the adapters.
    let values = BTreeMap::from_iter(values.into_iter().filter(|(key, _)| !key.starts_with("ff")));
    let expected: BTreeMap<String, String> =
        content.iter().map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    ensure!(values == expected, "{} values read, {} stored", values.len(), expected.len());
    println!("{} values read by the script", values.len());
    let backup = fs::read_dir(&dir)?.next().context("no backup")??.path();
    let object = fs::read_dir(backup.join("data"))?.next().context("no object")??.path();
    let mut bytes = fs::read(&object)?;
    bytes[40] ^= 1;
    fs::write(&object, bytes)?;
    check_error(&run(&cluster.kek_file())?, "was modified")?;
    cluster.finish().await
}
