//! Dynoxide, a DynamoDB server on SQLite whose responses are very close to those of AWS. Tests compare them with ours.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use super::DynamoClient;
use crate::process::{Process, ProcessConfig, run};
use crate::scratch::Scratch;
use crate::wait::{self, TIMEOUT};
use crate::{ports, workspace};

/// The version of the crate. The program reports its own version, 1.5.0.
const PACKAGE: &str = "dynoxide-rs@3.2.0";

/// Dropping this value stops the server.
#[derive(Debug)]
pub struct Dynoxide {
    pub address: SocketAddr,
    pub process: Process,
    _scratch: Scratch,
}

impl Dynoxide {
    /// Start an empty server that keeps its data in memory.
    pub async fn start() -> Result<Self> {
        Self::start_in(Scratch::new("dynoxide")?, Vec::new()).await
    }

    /// Like [`Self::start`], with a database file in `scratch`. SQLite syncs its write-ahead log at every commit.
    pub async fn start_with_file(scratch: Scratch) -> Result<Self> {
        let flags = vec!["--db-path".into(), scratch.path().join("dynoxide.db").into()];
        Self::start_in(scratch, flags).await
    }

    pub fn client(&self) -> DynamoClient {
        DynamoClient::new(self.address)
    }

    async fn start_in(scratch: Scratch, mut arguments: Vec<OsString>) -> Result<Self> {
        let program = install()?;
        // The guardian of the scratch directory finds the process by this path in its command line.
        let binary = scratch.path().join("dynoxide");
        std::os::unix::fs::symlink(program, &binary)?;
        let address = ports::free()?;
        arguments.extend(["--port".into(), address.port().to_string().into()]);
        let process = Process::new(ProcessConfig {
            name: "dynoxide".to_owned(),
            binary,
            arguments,
            environment: Vec::new(),
            log: scratch.path().join("dynoxide.log"),
        });
        process.start()?;
        let probe = || async { DynamoClient::new(address).run("ListTables", json!({})).await };
        wait::until("dynoxide to answer", TIMEOUT, probe).await.with_context(|| process.log_tail())?;
        Ok(Self { address, process, _scratch: scratch })
    }
}

/// Build the program from its source. It is optimized only if the caller is, because optimizing takes minutes.
fn install() -> Result<PathBuf> {
    let root = workspace::install_once(&format!("dynoxide-{}", workspace::profile()), PACKAGE, |root| {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args(["install", "--quiet", "--locked", PACKAGE, "--no-default-features"]);
        cargo.args(["--features", "cli,http-server,native-sqlite", "--root"]).arg(root);
        // Cargo then builds in a temporary directory, and does not block the builds of other tests.
        cargo.env_remove("CARGO_TARGET_DIR");
        if workspace::profile() == "debug" {
            // Unlike `--debug`, this adds no overflow checks, so the program behaves like the released one.
            cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0").env("CARGO_PROFILE_RELEASE_LTO", "off");
            cargo.env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16");
        }
        run(&mut cargo).map(drop).with_context(|| format!("cannot build {PACKAGE}"))
    })?;
    Ok(root.join("bin/dynoxide"))
}
