//! A real Prometheus that scrapes a cluster, and evaluates the alerts in `docs/monitoring`.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::cluster::Cluster;
use crate::{conda, http, ports, workspace};

#[derive(Debug)]
pub struct Prometheus {
    address: SocketAddr,
    _process: Child,
}

impl Prometheus {
    pub fn watch(cluster: &Cluster) -> Result<Self> {
        let dir = cluster.scratch().join("prometheus");
        fs::create_dir_all(&dir)?;
        let targets = Vec::from_iter(cluster.nodes().iter().map(|node| node.http_address.to_string()));
        let settings = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [workspace::root().join("docs/monitoring/alerts.yaml")],
            "scrape_configs": [{"job_name": "test", "static_configs": [{"targets": targets}]}],
        });
        fs::write(dir.join("prometheus.yml"), settings.to_string())?;
        let address = ports::free()?;
        let mut command = Command::new(conda::install("prometheus")?.join("prometheus"));
        command.current_dir(&dir).arg(format!("--web.listen-address={address}"));
        command.stdout(Stdio::null()).stderr(fs::File::create(dir.join("log"))?);
        Ok(Self { address, _process: command.kill_on_drop(true).spawn()? })
    }

    /// The alerts whose condition holds now, even if their time has not passed yet.
    pub async fn alerts(&self) -> Result<BTreeSet<String>> {
        let answer: Value =
            serde_json::from_str(&http::get(&self.address.to_string(), "/api/v1/alerts").await?.body)?;
        let alerts = answer.pointer("/data/alerts").and_then(Value::as_array).context("no list of alerts")?;
        let names = alerts.iter().filter_map(|alert| alert.pointer("/labels/alertname")?.as_str());
        Ok(names.map(str::to_owned).collect())
    }
}
