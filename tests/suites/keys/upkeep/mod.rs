//! The key policy, goals, changes and losses of the KEK, erasures, and thieves. Most clusters come from `cluster init`.

mod customer;
mod erasure;
mod goal;
mod leak;
mod locked_target;
mod loot;
mod recovery_key;
mod replace_kek;
mod revocation;
mod thief;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use elastickv_tests::cluster::kek;
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;
use serde_json::Value;

use super::kms::servers::KmsServers;
use crate::artifacts::setup::Trial;
use crate::backups::items;
use crate::backups::users::wait_until_covered;

const YES: &str = "--yes --expect-cluster trial";
const NODES: [&str; 3] = ["n1", "n2", "n3"];

fn write_private(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    let temporary = path.with_added_extension("new");
    fs::write(&temporary, content)?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600))?;
    Ok(fs::rename(temporary, path)?)
}

fn write_kms_variables(path: &Path, servers: &KmsServers) -> Result<()> {
    write_private(
        path,
        String::from_iter(servers.environment.iter().map(|(name, value)| format!("{name}={value}\n"))),
    )
}

/// Changes the configuration file in a bundle. An empty value removes the setting.
fn configure(bundle: &Path, settings: &[(&str, &str)]) -> Result<()> {
    let path = bundle.join("elastickv.yaml");
    let mut lines = Vec::from_iter(fs::read_to_string(&path)?.lines().map(str::to_owned));
    for (name, value) in settings {
        lines.retain(|line| !line.starts_with(&format!("{name}:")));
        lines.extend((!value.is_empty()).then(|| format!("{name}: {value}")));
    }
    write_private(&path, lines.join("\n"))
}

fn has_cause(exposure: &Value, name: &str) -> bool {
    items(&exposure["causes"]).iter().any(|cause| cause["name"] == name)
}

impl Trial {
    /// The value of `old` is in a data group and in a scheduled backup.
    async fn with_backups(label: &str) -> Result<Self> {
        let trial = Self::new(label)?;
        trial.run(&trial.init_line("trial"))?;
        trial.start_with_backups().await
    }

    async fn start_with_backups(self) -> Result<Self> {
        let mut trial = self;
        trial.start_nodes().await?;
        trial.run(&format!("cluster rebalance --replicas 3 --pause {YES}"))?;
        trial.run("range split m")?;
        trial.run(&format!("range move --key m --to n1,n2,n3 {YES}"))?;
        trial.run("kv put old first")?;
        trial.run(&format!("backup schedule {} --every 1s", trial.target()))?;
        wait_until_covered(&trial).await?;
        Ok(trial)
    }

    /// The files of a cluster with one node.
    fn alone(label: &str, kek_flags: &str) -> Result<Self> {
        let trial = Self::new(label)?;
        let others = format!("{} {} --generate-kek --kek-in bundle", trial.node(2), trial.node(3));
        trial.run(&trial.init_line("trial").replace(&others, kek_flags))?;
        Ok(trial)
    }

    /// Whether the TLS key in the directory `loot` is accepted.
    fn accepts_stolen_node_key(&self) -> Result<bool> {
        let flags = "--tls-ca trial/ca.crt --tls-cert loot/node.crt --tls-key loot/node.key";
        let line = format!("encryption keys list --context none --endpoint 127.0.0.11:{} {flags}", self.port);
        Ok(self.operator.run_json(&line)?["ok"] == true)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.operator.home().join(name)
    }

    fn bundle(&self, node: &str) -> PathBuf {
        self.path("trial/nodes").join(node)
    }

    fn target(&self) -> String {
        format!("file://{}", self.path("backups").display())
    }

    pub fn new_kek(&self, name: &str) -> Result<String> {
        kek::create(&self.path(name))?;
        Ok(kek::uri(&self.path(name)))
    }

    pub fn set_keks(&self, nodes: &[&str], new: &str, old: &str) -> Result<()> {
        nodes
            .iter()
            .try_for_each(|node| configure(&self.bundle(node), &[("kek", new), ("kek-previous", old)]))
    }

    fn shell(&self, script: &str) -> Result<()> {
        let output = self.operator.script(script)?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(())
    }

    fn key_ids(&self) -> Result<Vec<Value>> {
        Ok(items(&self.run("encryption keys list")?["keys"])
            .iter()
            .map(|key| key["key_id"].clone())
            .collect())
    }

    fn has_value(&self, key: &str, value: &str) -> Result<bool> {
        Ok(self.operator.run(&format!("kv get {key} -o short"), "", &[])?.stdout.trim_ascii()
            == value.as_bytes())
    }

    async fn wait_until_ready(&self) -> Result<()> {
        self.wait_for("cluster wait --for ready", |document| document["ok"] == true).await
    }

    async fn crash_and_restart(&self) -> Result<()> {
        self.nodes.iter().try_for_each(|node| node.kill().map(drop))?;
        self.nodes.iter().try_for_each(|node| node.start())?;
        self.wait_until_ready().await
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_policy_waits_for_a_healthy_cluster_and_then_replaces_the_deks() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial = Trial::with_backups("policy").await?;
    let old = trial.key_ids()?;
    trial.expect_failure("encryption policy --max-age 1h --window 01:00-02:00", "Usage", "3 days")?;
    trial.nodes[2].terminate(TIMEOUT).await?;
    trial.wait_for("encryption policy --max-age 20s", |set| set["ok"] == true).await?;
    trial
        .wait_for("encryption policy", |it| {
            it["data"]["overdue"] == true && it["data"]["waiting"] == "the cluster is not known to be healthy"
        })
        .await?;
    ensure!(trial.key_ids()? == old);

    trial.nodes[2].start()?;
    let are_retired = |status: &Value| {
        assert!(
            status["data"]["stage"] != "new-data-encrypted",
            "a replacement counts as a first encryption"
        );
        items(&status["data"]["keys"])
            .iter()
            .filter(|key| old.contains(&key["key_id"]) && key["state"] == "retired")
            .count()
            == old.len()
    };
    trial.wait_for("encryption status", are_retired).await?;
    ensure!(trial.run("encryption history")?["operations"][0]["actor"] == "policy");
    ensure!(trial.has_value("old", "first")?);
    Ok(())
}
