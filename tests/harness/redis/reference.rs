//! A real Redis server. Tests compare its behavior with ours.

use std::ffi::OsString;
use std::net::SocketAddr;

use anyhow::Result;

use super::Connection;
use crate::process::{Process, ProcessConfig};
use crate::scratch::Scratch;
use crate::wait::{self, TIMEOUT};
use crate::{conda, ports};

/// The version whose commands and replies we implement.
const PACKAGE: &str = "redis-server=7.4.7";

/// Dropping this value stops the server.
#[derive(Debug)]
pub struct ReferenceServer {
    pub address: SocketAddr,
    pub process: Process,
    _scratch: Scratch,
}

impl ReferenceServer {
    /// Start an empty server that saves nothing.
    pub async fn start() -> Result<Self> {
        Self::start_with(&[]).await
    }

    /// Like [`Self::start`], with further flags such as `["--appendonly", "yes"]`.
    pub async fn start_with(flags: &[&str]) -> Result<Self> {
        Self::start_package(PACKAGE, flags).await
    }

    /// Another version or program, such as `redis-server=8.8.0` or `valkey-server`.
    pub async fn start_package(package: &str, flags: &[&str]) -> Result<Self> {
        let programs = conda::install(package)?;
        let (scratch, address) = (Scratch::new("reference")?, ports::free()?);
        let (port, dir) = (address.port().to_string(), format!("{}/", scratch.path().display()));
        // The guardian of the scratch directory finds the process by its command line, so Redis must not change it.
        let own_flags =
            ["--bind", "127.0.0.1", "--port", &port, "--dir", &dir, "--save", "", "--set-proc-title", "no"];
        let process = Process::new(ProcessConfig {
            name: "reference".to_owned(),
            binary: programs.join(package.split_once('=').map_or(package, |(name, _)| name)),
            arguments: own_flags.iter().chain(flags).map(OsString::from).collect(),
            environment: Vec::new(),
            log: scratch.path().join("redis.log"),
        });
        process.start()?;
        wait::until("Redis to answer", TIMEOUT, || async {
            Connection::open(address).await?.run("PING").await
        })
        .await?;
        Ok(Self { address, process, _scratch: scratch })
    }

    pub async fn connect(&self) -> Result<Connection> {
        Connection::open(self.address).await
    }
}
