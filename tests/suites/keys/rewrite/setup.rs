//! A cluster with plaintext rows, rows encrypted with a replaced key, and canaries from all stages.

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::verify::verify;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workload::{WriteHistory, WriteOperation, WriterConfig};
use elastickv_tests::written_canaries::WrittenCanaries;
use serde_json::Value;

use super::rows;
use crate::keys::admin::{CONFIRM_FLAGS, encryption, only_key};
use crate::keys::common::all_clients;

pub const LOAD: WriterConfig = WriterConfig {
    writers: 16,
    value_bytes: 256,
    hot_keys: 16,
    deadline: std::time::Duration::from_secs(5),
    first: 0,
};

#[derive(Clone, Copy, Debug)]
pub struct DataSize {
    /// The number of keys. Half of the keys are written as plaintext. Each key has several versions.
    pub keys: u64,
    /// The number of canaries. They are written in four parts.
    pub canaries: usize,
}

#[derive(Debug)]
pub struct RewriteTest {
    pub cluster: Cluster,
    pub size: DataSize,
    pub operations: Vec<WriteOperation>,
    pub written: WrittenCanaries,
    /// The number of canaries that were written while the log was plaintext.
    pub plaintext_canaries: usize,
    pub old_key: u32,
}

impl RewriteTest {
    pub async fn start(config: ClusterConfig, size: DataSize) -> Result<Self> {
        let cluster = config.encrypted().start().await?;
        let (operations, written) = (Vec::new(), WrittenCanaries::of("early"));
        let mut test = Self { cluster, size, operations, written, plaintext_canaries: 0, old_key: 0 };
        rows::write(&test.cluster.client()?, 0..size.keys / 2).await?;
        test.write_canaries().await?;
        test.run(&format!("enable-storage-envelope {CONFIRM_FLAGS}")).await?;
        test.write_canaries().await?;
        test.plaintext_canaries = test.written.canaries.len();
        test.old_key = test.active_key().await?;
        test.run(&format!("enable-raft-envelope {CONFIRM_FLAGS}")).await?;
        rows::write(&test.cluster.client()?, size.keys / 2..size.keys).await?;
        test.write_canaries().await?;
        test.run("rotate-dek --purpose storage").await?;
        Ok(test)
    }

    pub fn clients(&self) -> Vec<NodeClient> {
        all_clients(&self.cluster)
    }

    pub async fn run(&self, line: &str) -> Result<Value> {
        encryption(&self.cluster, line, 0).await
    }

    pub async fn write_canaries(&mut self) -> Result<()> {
        let clients = self.clients();
        self.written.write(&clients, self.size.canaries / 4).await
    }

    pub async fn active_key(&self) -> Result<u32> {
        only_key(&self.cluster, "storage", "active").await
    }

    pub async fn verify(&self) -> Result<()> {
        let leader = self.cluster.settle(TIMEOUT).await?;
        let content = self.cluster.node(leader).client().scan_all(Linearizable).await?;
        let history = WriteHistory::new(self.operations.clone(), LOAD.value_bytes);
        let findings = verify(&history, &content);
        ensure!(findings.is_clean(), "{findings}");
        self.written.check(&content)
    }
}

/// How many rows of one member are encrypted with each key, according to `encryption status --verify`.
#[derive(Debug)]
pub struct RowCounts(Value);

impl RowCounts {
    pub async fn all(cluster: &Cluster) -> Result<Vec<Self>> {
        let document = encryption(cluster, "status --verify", 0).await?;
        let members =
            document["data"]["verification"]["members"].as_array().context("no result of the count")?;
        Ok(members.iter().cloned().map(Self).collect())
    }

    pub fn member(&self) -> &str {
        self.0["member"].as_str().unwrap_or_default()
    }

    pub fn rows(&self) -> Result<u64> {
        number(&self.0["rows"])
    }

    pub fn clear(&self) -> Result<u64> {
        number(&self.0["clear_rows"])
    }

    pub fn rows_under_key(&self, key: u32) -> Result<u64> {
        let keys = self.0["keys"].as_array().context("no keys")?;
        let found = keys.iter().find(|entry| entry["key_id"] == key);
        found.map_or(Ok(0), |entry| number(&entry["rows"]))
    }

    /// Check that all rows are encrypted with the same key.
    pub fn check_only_key(&self, key: u32) -> Result<()> {
        let (rows, rows_under_key) = (self.rows()?, self.rows_under_key(key)?);
        ensure!(rows > 0 && rows == rows_under_key && self.clear()? == 0, "expected only {key}: {}", self.0);
        Ok(())
    }
}

pub fn number(document: &Value) -> Result<u64> {
    Ok(document.as_str().with_context(|| format!("{document} is not a number"))?.parse()?)
}
