//! A Python client that gets all message definitions by gRPC reflection.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::{python, workspace};
use tokio::process::Command;

use crate::cluster::common::follower;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Python"]
async fn a_python_client_learns_the_services_by_reflection() -> Result<()> {
    let interpreter = python::environment()?;
    let cluster = ClusterConfig::new("reflection").start().await?;
    run_python_client(interpreter, &follower(&cluster).await?.address.to_string(), &[]).await?;
    cluster.finish().await
}

/// Runs the client against a node. If `files` is not empty, the client uses TLS. `files` then contains three paths
/// in this order: the CA certificate, the client's private key and the client's certificate.
pub async fn run_python_client(interpreter: PathBuf, address: &str, files: &[&Path]) -> Result<()> {
    let script = workspace::root().join("tests/python/reflect_client.py");
    let output = Command::new(interpreter).arg(script).arg(address).args(files).output().await?;
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success() && out.trim_end().ends_with("all as expected"), "{out}{err}");
    Ok(())
}
