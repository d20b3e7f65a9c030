//! Starts, stops and kills the server process of a demo node.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use elastickv_sys::process;
use tokio::time::Instant;

use super::child::attached;
use super::sandbox::{Sandbox, stage_error};
use crate::error::CliError;
use crate::local_files;
use crate::runner::file_error;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const EXIT_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_LOG_BYTES: u64 = 1 << 20;

/// A running or stopped node. Dropping this value kills the process.
#[derive(Debug)]
pub struct DemoNode {
    pub name: String,
    pub address: SocketAddr,
    pub redis_address: SocketAddr,
    pub dynamodb_address: SocketAddr,
    pub sqs_address: SocketAddr,
    pub s3_address: SocketAddr,
    pub data_dir: PathBuf,
    log: PathBuf,
    child: Option<Child>,
}

impl DemoNode {
    pub fn new(sandbox: &Sandbox, name: &str) -> Result<Self, CliError> {
        Ok(Self {
            name: name.to_owned(),
            address: sandbox.free_address()?,
            redis_address: sandbox.free_redis_address()?,
            dynamodb_address: sandbox.free_address()?,
            sqs_address: sandbox.free_address()?,
            s3_address: sandbox.free_address()?,
            data_dir: sandbox.path(name),
            log: sandbox.path("logs").join(name),
            child: None,
        })
    }

    /// Starts the node. `flags` are additional arguments for the server.
    pub fn start(&mut self, sandbox: &Sandbox, cluster: &str, flags: &[OsString]) -> Result<(), CliError> {
        let addresses =
            [self.address, self.redis_address, self.dynamodb_address, self.sqs_address, self.s3_address];
        let [address, redis, dynamodb, sqs, s3] = addresses.map(|address| address.to_string());
        local_files::create_private_directory(&self.data_dir).map_err(file_error(&self.name))?;
        let kek = sandbox.kek_uri();
        let usual = [
            ["--node-name", &self.name],
            ["--cluster-name", cluster],
            ["--listen", &address],
            ["--redis-listen", &redis],
            ["--dynamodb-listen", &dynamodb],
            ["--sqs-listen", &sqs],
            ["--s3-listen", &s3],
            ["--kek", &kek],
            ["--storage-reserve", "64MiB"],
        ];
        let mut all = Vec::from_iter(usual.into_iter().flatten().map(OsString::from));
        all.extend([
            "--encryption-enabled".into(),
            "--accept-kek-beside-data".into(),
            "--data-dir".into(),
            self.data_dir.clone().into(),
        ]);
        self.spawn(sandbox, &[&all, flags].concat())
    }

    /// Starts the server with only these arguments.
    pub fn spawn(&mut self, sandbox: &Sandbox, flags: &[OsString]) -> Result<(), CliError> {
        let failed = file_error(&self.name);
        let mut command = attached(&sandbox.server).map_err(&failed)?;
        let log = local_files::replace_log(&self.log).map_err(&failed)?;
        command.stdout(log.try_clone().map_err(&failed)?).stderr(log);
        self.child = Some(command.args(flags).spawn().map_err(&failed)?);
        Ok(())
    }

    pub fn kill(&mut self) -> Result<(), CliError> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        child.kill().and_then(|()| child.wait()).map_err(file_error(&self.name))?;
        Ok(())
    }

    /// Asks the process to end, and waits for it.
    pub(crate) async fn stop(&mut self) -> Result<(), CliError> {
        let Some(child) = &self.child else { return Ok(()) };
        process::terminate(child.id()).map_err(file_error(&self.name))?;
        let status = self.wait_for_exit().await?;
        let name = &self.name;
        if status.success() { Ok(()) } else { Err(stage_error(format!("{name} ended with {status}"))) }
    }

    pub(crate) async fn wait_for_exit(&mut self) -> Result<ExitStatus, CliError> {
        let started = Instant::now();
        while started.elapsed() < EXIT_TIMEOUT {
            if let Some(status) = self.exit_status()? {
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(stage_error(format!("{} does not end", self.name)))
    }

    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>, CliError> {
        let Some(child) = self.child.as_mut() else { return Ok(None) };
        let status = child.try_wait().map_err(file_error(&self.name))?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    pub fn last_log_line(&self) -> String {
        let log = local_files::read_at_most(&self.log, MAX_LOG_BYTES).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().last().unwrap_or_default().to_owned()
    }
}

impl Drop for DemoNode {
    fn drop(&mut self) {
        // There is no way to report an error here.
        let _ = self.kill();
    }
}
