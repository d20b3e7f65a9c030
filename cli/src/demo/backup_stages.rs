//! The stages that create and restore a backup, and the final checks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use futures_util::future::{join_all, try_join_all};
use serde_json::Value;

use super::demonstration::DemoRun;
use super::node::DemoNode;
use super::sandbox::{ensure, list, number, text};
use super::traffic::PREFIX;
use crate::error::CliError;
use crate::output::amounts::bytes_text;

const RESTORED_NODE: &str = "r1";
const RESTORED_CLUSTER: &str = "restored";

impl DemoRun<'_> {
    fn backup(&self) -> PathBuf {
        self.sandbox.path("backup")
    }

    pub(crate) async fn back_up(&mut self) -> Result<String, CliError> {
        self.writes_before_backup = self.traffic.acknowledged();
        let output = self.done(&["backup", "create", &self.backup().to_string_lossy()]).await?;
        ensure(text(&output, "/kek") != "-", || "the backup is not encrypted".to_owned())?;
        Ok(format!("{}, encrypted as a whole", bytes_text(number(&output, "/full_bytes"))))
    }

    pub(crate) async fn verify_backup(&self) -> Result<String, CliError> {
        let (backup, kek) = (self.backup(), self.sandbox.kek_uri());
        let backup = backup.to_string_lossy();
        let line = ["backup", "verify", &backup, "--kek", &kek];
        let output = self.sandbox.admin(&[], &line).await?.data()?;
        Ok(format!("all {} values are intact and authentic", text(&output, "/backups/0/rows")))
    }

    pub(crate) async fn restore(&mut self) -> Result<String, CliError> {
        let mut node = DemoNode::new(&self.sandbox, RESTORED_NODE)?;
        node.start(&self.sandbox, RESTORED_CLUSTER, &["--bootstrap".into(), "--require-encryption".into()])?;
        let endpoints = [node.address];
        self.restored_node = Some(node);
        self.sandbox.admin(&endpoints, &["cluster", "wait", "--for", "ready"]).await?.data()?;
        let backup = self.backup();
        let line =
            ["backup", "restore", &backup.to_string_lossy(), "--yes", "--expect-cluster", RESTORED_CLUSTER];
        self.sandbox.admin(&endpoints, &line).await?.data()?;
        let (theirs, ours) =
            (self.active_keys(&endpoints).await?, self.active_keys(&self.endpoints()).await?);
        let shared = theirs.iter().filter(|key| ours.contains(key)).count();
        ensure(shared == 0 && !theirs.is_empty(), || format!("{shared} DEKs are active in both clusters"))?;
        Ok(format!("{RESTORED_NODE} is the first node of a new cluster, with its own DEKs"))
    }

    async fn active_keys(&self, endpoints: &[SocketAddr]) -> Result<Vec<u64>, CliError> {
        let output = self.sandbox.admin(endpoints, &["encryption", "keys", "list"]).await?.data()?;
        let active = list(&output, "/keys").iter().filter(|key| text(key, "/state") == "active");
        Ok(active.map(|key| number(key, "/key_id")).collect())
    }

    pub(crate) async fn read_back(&self) -> Result<String, CliError> {
        self.traffic.stop().await;
        let all = self.traffic.acknowledged();
        self.traffic.check_all_present(&all, &self.pairs(&self.endpoints()).await?)?;
        let of_all = format!("all {} acknowledged writes were found", all.len());
        let Some(node) = &self.restored_node else { return Ok(of_all) };
        self.traffic.check_all_present(&self.writes_before_backup, &self.pairs(&[node.address]).await?)?;
        Ok(format!("{of_all}; {} in {RESTORED_NODE}", self.writes_before_backup.len()))
    }

    async fn pairs(&self, endpoints: &[SocketAddr]) -> Result<BTreeMap<String, String>, CliError> {
        let line = ["kv", "list", "--prefix", PREFIX, "--limit", "0"];
        let output = self.sandbox.admin(endpoints, &line).await?.data()?;
        let pair = |one: &Value| (text(one, "/key/text"), text(one, "/value/text"));
        Ok(list(&output, "/pairs").iter().map(pair).collect())
    }

    pub(crate) async fn compare(&self) -> Result<String, CliError> {
        let output = self.done(&["cluster", "digest"]).await?;
        ensure(text(&output, "/equal") == "true", || "members have different data".to_owned())?;
        let (members, index) = (list(&output, "/members").len(), text(&output, "/index"));
        Ok(format!("{members} members have the same data at index {index}"))
    }

    pub(crate) async fn last_leak_scan(&mut self) -> Result<String, CliError> {
        let nodes = self.nodes.iter_mut().chain(&mut self.restored_node);
        try_join_all(nodes.map(DemoNode::stop)).await?;
        let mut dirs: Vec<PathBuf> = self.nodes.iter().map(|node| node.data_dir.clone()).collect();
        dirs.push(self.sandbox.path("logs"));
        if let Some(node) = &self.restored_node {
            dirs.extend([node.data_dir.clone(), self.backup()]);
        }
        let searched = join_all(dirs.iter().map(|dir| self.search(dir))).await;
        let (mut files, mut bytes) = (0, 0);
        for output in searched {
            let output = output?.data()?;
            files += number(&output, "/files");
            bytes += number(&output, "/bytes");
            let found = number(&output, "/findings_total");
            ensure(found == 0, || format!("{found} canaries found in {}", text(&output, "/directory")))?;
        }
        ensure(files > 0, || "no file was searched".to_owned())?;
        Ok(format!("NONE found in {files} files of {} directories, {}", dirs.len(), bytes_text(bytes)))
    }
}
