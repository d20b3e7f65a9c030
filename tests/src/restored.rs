//! Restore a backup and run the new cluster, which has one node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use crate::client::Consistency::Linearizable;
use crate::client::{Client, KeyValue};
use crate::cluster::{Cluster, kek};
use crate::file_modes::ensure_private;
use crate::operator::admin;
use crate::process::{Process, ProcessConfig};
use crate::wait::{self, TIMEOUT};
use crate::{nonces, ports};

/// A restored data directory and its process.
#[derive(Debug)]
pub struct RestoredCluster {
    pub data_dir: PathBuf,
    pub address: SocketAddr,
    pub process: Process,
    pub client: Client,
}

pub fn restore_line(backup: &Path, data_dir: &Path, address: SocketAddr, kek: Option<&Path>) -> String {
    let kek = kek.map(|kek| format!(" --kek {}", kek::uri(kek))).unwrap_or_default();
    let node = format!("--node-name r1 --cluster-name restored --address {address}");
    format!("backup restore {} --data-dir {} {node}{kek}", backup.display(), data_dir.display())
}

impl RestoredCluster {
    /// Restore a backup, start the node, and wait until it serves requests. The node's nonces are checked together with
    /// the nonces of the original cluster.
    pub async fn of(cluster: &Cluster, backup: &Path, label: &str) -> Result<Self> {
        let restored = Self::prepare(cluster, "r1", label)?;
        let line = restore_line(backup, &restored.data_dir, restored.address, Some(&cluster.kek_file()));
        admin(&line).await?.expect_status(0)?;
        ensure_private(backup)?;
        ensure_private(&restored.data_dir)?;
        restored.start().await?;
        Ok(restored)
    }

    /// Prepare the server for the data directory `label` in the scratch directory of the original cluster.
    pub fn prepare(cluster: &Cluster, node_name: &str, label: &str) -> Result<Self> {
        let (data_dir, address) = (cluster.scratch().join(label), ports::free()?);
        let mut arguments = vec![
            format!("--node-name={node_name}").into(),
            format!("--data-dir={}", data_dir.display()).into(),
            format!("--listen={address}").into(),
            format!("--http-listen={}", ports::free()?).into(),
            "--cluster-name=restored".into(),
            "--storage-reserve=16MiB".into(),
            format!("--testing-nonces-file={}", data_dir.with_extension(nonces::SUFFIX).display()).into(),
        ];
        arguments.extend(kek::arguments(&cluster.kek_file()));
        let (name, log) = (label.to_owned(), data_dir.with_extension("log"));
        let original = cluster.nodes().first().context("the cluster has no nodes")?;
        let process = Process::new(ProcessConfig { name, arguments, log, ..original.process.config() });
        Ok(Self { data_dir, address, process, client: Client::new(&address.to_string())? })
    }

    pub async fn start(&self) -> Result<()> {
        self.process.start()?;
        wait::until("the restored node to serve", TIMEOUT, || async {
            Ok(self.client.page(Bytes::new(), Linearizable).await.map(drop)?)
        })
        .await
    }

    pub async fn check_content(&self, expected: &[KeyValue]) -> Result<()> {
        let found = self.client.scan_all(Linearizable).await?;
        ensure!(found == expected, "found {} pairs, expected {}", found.len(), expected.len());
        Ok(())
    }

    pub async fn stop(&self) -> Result<()> {
        let status = self.process.terminate(TIMEOUT).await?;
        ensure!(status.success(), "{} at {}", self.process.log_tail(), self.address);
        Ok(())
    }
}
