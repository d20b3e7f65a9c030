//! With `--require-encryption`, a cluster stores no plaintext, even if it cannot enable encryption at once.

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::wait::{self, TIMEOUT};

const VALUE: &str = "the first value, which is a secret";

/// One node first has another KEK, so the preflight checks fail. Returns whether a write was accepted meanwhile.
async fn start_with_wrong_kek(config: ClusterConfig) -> Result<(Cluster, bool)> {
    let cluster = config.nodes(2).encrypted().prepare().await?;
    let (first, second) = (&cluster.nodes()[0], &cluster.nodes()[1]);
    for node in cluster.nodes() {
        node.process.change(|config| config.arguments.push("--require-encryption".into()));
    }
    let other_kek = cluster.scratch().join("other.kek");
    kek::create(&other_kek)?;
    let original = second.process.config();
    second.process.change(|config| {
        config.arguments.retain(|argument| !argument.to_string_lossy().starts_with("--kek="));
        config.arguments.push(format!("--kek=file:{}", other_kek.display()).into());
    });
    cluster.start_all()?;
    cluster.leader(TIMEOUT).await?;
    let is_accepted = wait::until("a decision about a write", TIMEOUT, async || {
        match first.client().put("key".into(), VALUE.into(), Bytes::new()).await {
            Err(error) if !error.to_string().contains("still enabling encryption") => Err(error.into()),
            result => Ok(result.is_ok()),
        }
    })
    .await?;
    second.process.kill()?;
    second.process.change(|config| *config = original);
    cluster.start(second.index)?;
    Ok((cluster, is_accepted))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn no_write_is_accepted_before_encryption_is_enabled() -> Result<()> {
    let (cluster, is_accepted) = start_with_wrong_kek(ClusterConfig::on_tmpfs("required")).await?;
    ensure!(!is_accepted, "a write was accepted without encryption");
    let client = cluster.nodes()[0].client();
    wait::until("a write", TIMEOUT, async || {
        Ok(client.put("key".into(), VALUE.into(), Bytes::new()).await?)
    })
    .await?;
    for node in cluster.nodes() {
        cluster.terminate(node.index).await?;
        ensure!(!node.disk_contains(VALUE)?, "{} has stored plaintext", node.name);
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_an_early_write_is_detected() -> Result<()> {
    let config =
        ClusterConfig::on_tmpfs("required-control").setting("testing-without", "required-encryption");
    let (cluster, is_accepted) = start_with_wrong_kek(config).await?;
    ensure!(is_accepted, "the write was refused without the rule");
    cluster.abandon();
    Ok(())
}
