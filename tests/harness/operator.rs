//! Run `elastickv-admin` and read its JSON output.

use std::ffi::OsString;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use crate::cluster::Cluster;
use crate::workspace;

/// The exit status and the JSON document of a command.
#[derive(Debug)]
pub struct AdminCommandResult {
    line: String,
    pub status: i32,
    pub document: Value,
}

impl AdminCommandResult {
    pub fn expect_status(self, status: i32) -> Result<Value> {
        ensure!(self.status == status, "{} ended with {}: {}", self.line, self.status, self.document);
        Ok(self.document)
    }

    /// Check the exit status and the name of the error.
    pub fn expect_error(self, status: i32, name: &str) -> Result<Value> {
        let document = self.expect_status(status)?;
        ensure!(
            document.pointer("/error/name").is_some_and(|found| found == name),
            "expected {name}: {document}"
        );
        Ok(document)
    }
}

/// Prepare a command that has no cluster address.
pub fn command(line: &str) -> Result<Command> {
    let mut command = Command::new(workspace::admin()?);
    command
        .env_remove("ELASTICKV_ENDPOINT")
        .args(line.split_whitespace())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    Ok(command)
}

pub async fn admin(line: &str) -> Result<AdminCommandResult> {
    admin_with(line, &[]).await
}

/// Like [`admin`], with environment variables.
pub async fn admin_with(line: &str, variables: &[(String, OsString)]) -> Result<AdminCommandResult> {
    let output = command(line)?.envs(variables.iter().cloned()).args(["-o", "json"]).output().await?;
    let document = serde_json::from_slice(&output.stdout).with_context(|| format!("{line}: {output:?}"))?;
    Ok(AdminCommandResult { line: line.to_owned(), status: output.status.code().unwrap_or(-1), document })
}

/// The flag with the addresses of all running nodes.
pub fn endpoint_flag(cluster: &Cluster) -> String {
    let running = cluster.nodes().iter().filter(|node| node.is_running());
    let endpoints: Vec<String> = running.map(|node| node.address.to_string()).collect();
    format!("--endpoint {}", endpoints.join(","))
}

pub async fn admin_on_cluster(cluster: &Cluster, line: &str) -> Result<AdminCommandResult> {
    admin(&format!("{line} {}", endpoint_flag(cluster))).await
}
