//! A Kvrocks primary with two replicas. Each server syncs its write-ahead log.
//!
//! The replication is asynchronous: unlike elastickv, the primary answers before a replica has the write.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::redis::Connection;
use elastickv_tests::scratch::Scratch;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{conda, ports};

use crate::medium::Medium;

const PACKAGE: &str = "kvrocks=2.14.0";
const REPLICAS: usize = 2;

#[derive(Debug)]
pub struct Kvrocks {
    pub primary: SocketAddr,
    replicas: Vec<SocketAddr>,
    pub processes: Vec<Process>,
    scratch: Scratch,
}

impl Kvrocks {
    pub async fn start(medium: Medium) -> Result<Self> {
        let (scratch, primary) = (Scratch::under(&medium.dir()?, "kvrocks")?, ports::free()?);
        let mut kvrocks = Self { primary, replicas: Vec::new(), processes: Vec::new(), scratch };
        kvrocks.start_server(primary).await?;
        for _ in 0..REPLICAS {
            let address = ports::free()?;
            kvrocks.replicas.push(address);
            let mut replica = kvrocks.start_server(address).await?;
            replica.run(&format!("SLAVEOF {} {}", primary.ip(), primary.port())).await?;
        }
        kvrocks.wait_for_replicas().await?;
        Ok(kvrocks)
    }

    /// Asks the replicas, because the lag that the primary reports is several seconds old.
    pub async fn wait_for_replicas(&self) -> Result<()> {
        let info = replication_info(self.primary).await?;
        let offset =
            info.lines().find(|line| line.starts_with("master_repl_offset:")).context("no offset")?;
        wait::until("the replicas of Kvrocks to catch up", TIMEOUT, || async {
            for &replica in &self.replicas {
                let info = replication_info(replica).await?;
                let has_line = |expected| info.lines().any(|line| line == expected);
                ensure!(has_line("master_link_status:up") && has_line(offset), "{info}");
            }
            Ok(())
        })
        .await
    }

    async fn start_server(&mut self, address: SocketAddr) -> Result<Connection> {
        let name = format!("kvrocks-{}", address.port());
        let dir = self.scratch.path().join(&name);
        let settings = [
            ("--bind", address.ip().to_string()),
            ("--port", address.port().to_string()),
            ("--dir", dir.display().to_string()),
            ("--log-dir", "stdout".to_owned()),
            ("--rocksdb.write_options.sync", "yes".to_owned()),
        ];
        let process = Process::new(ProcessConfig {
            name,
            binary: conda::install(PACKAGE)?.join("kvrocks"),
            arguments: settings.into_iter().flat_map(|(flag, value)| [flag.into(), value.into()]).collect(),
            environment: Vec::new(),
            log: dir.with_extension("log"),
        });
        process.start()?;
        let connection = wait::until("Kvrocks to listen", TIMEOUT, || Connection::open(address)).await;
        let connection = connection.with_context(|| process.log_tail())?;
        self.processes.push(process);
        Ok(connection)
    }
}

async fn replication_info(server: SocketAddr) -> Result<String> {
    Connection::open(server).await?.run("INFO replication").await?.text()
}
