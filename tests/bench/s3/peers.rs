//! Garage and SeaweedFS, each with three copies of the data that it syncs.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use elastickv_tests::dynamodb::Credentials;
use elastickv_tests::process::{self, Process, ProcessConfig};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{conda, ports};
use serde_json::json;

use super::{BUCKET, Server};
use crate::medium::Medium;

/// Garage requires this format.
const KEY_ID: &str = "GK000000000000000000000001";
const SECRET: &str = "0000000000000000000000000000000000000000000000000000000000000001";

pub struct Peer {
    pub server: Server,
    processes: Vec<Process>,
    _scratch: Scratch,
}

fn start(program: &Path, line: &str, log: &Path) -> Result<Process> {
    let process = Process::new(ProcessConfig {
        name: log.display().to_string(),
        binary: program.to_owned(),
        arguments: line.split_whitespace().map(Into::into).collect(),
        environment: vec![("RUST_LOG".to_owned(), "warn".into())],
        log: log.to_owned(),
    });
    process.start().map(|()| process)
}

impl Peer {
    async fn ready(
        name: &'static str,
        address: SocketAddr,
        processes: Vec<Process>,
        scratch: Scratch,
    ) -> Result<Self> {
        let ids = processes.iter().filter_map(Process::id).collect();
        let server = Server { name, address, credentials: Credentials::new(KEY_ID, SECRET), processes: ids };
        let put = || async { server.client().run(&format!("PUT /{BUCKET}/probe"), vec![1; 100_000]).await };
        wait::until(name, TIMEOUT, put)
            .await
            .with_context(|| String::from_iter(processes.iter().map(Process::log_tail)))?;
        Ok(Self { server, processes, _scratch: scratch })
    }

    /// Garage acknowledges a write when two of its three nodes have it, as Raft does.
    pub async fn garage() -> Result<Self> {
        let program = conda::install("garage=2.2.0")?.join("garage");
        let scratch = Scratch::under(&Medium::Disk.dir()?, "garage")?;
        let dir = scratch.path().display().to_string();
        let garage = |node: usize, line: &str| {
            process::run(
                Command::new(&program).arg(format!("--config={dir}/{node}.toml")).args(line.split(' ')),
            )
        };
        let (mut processes, mut addresses) = (Vec::new(), Vec::new());
        for node in 0..3 {
            let (rpc, s3) = (ports::free()?, ports::free()?);
            let settings = format!(
                "metadata_dir = '{dir}/{node}/meta'\ndata_dir = '{dir}/{node}/data'\nreplication_factor = 3\n\
                 metadata_fsync = true\ndata_fsync = true\nrpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\n\
                 rpc_secret = '{SECRET}'\n[s3_api]\ns3_region = 'us-east-1'\napi_bind_addr = '{s3}'\n"
            );
            fs::write(format!("{dir}/{node}.toml"), settings)?;
            let log = scratch.path().join(format!("{node}.log"));
            processes.push(start(&program, &format!("--config={dir}/{node}.toml server"), &log)?);
            addresses.push(s3);
            wait::until("a node of Garage", TIMEOUT, || async {
                let id = garage(node, "node id -q")?;
                garage(node, "status")?;
                if node > 0 {
                    garage(0, &format!("node connect {}", id.trim()))?;
                }
                garage(0, &format!("layout assign -z z{node} -c 100G {id:.16}"))
            })
            .await?;
        }
        for line in [
            "layout apply --version 1".to_owned(),
            format!("key import --yes -n bench {KEY_ID} {SECRET}"),
            format!("bucket create {BUCKET}"),
            format!("bucket allow --read --write {BUCKET} --key {KEY_ID}"),
        ] {
            wait::until("the setup of Garage", TIMEOUT, || async { garage(0, &line) }).await?;
        }
        Self::ready("Garage", *addresses.first().context("no node")?, processes, scratch).await
    }

    /// The names of the objects have only one copy, in the database of the filer.
    pub async fn seaweedfs() -> Result<Self> {
        let program = conda::install("seaweedfs=4.18")?.join("weed");
        let scratch = Scratch::under(&Medium::Disk.dir()?, "seaweedfs")?;
        let dir = scratch.path().display().to_string();
        let identity = json!({"name": "bench", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]});
        fs::write(format!("{dir}/s3.json"), json!({"identities": [identity]}).to_string())?;
        let two_ports = |flag: &str| {
            let [port, grpc] = [ports::free()?.port(), ports::free()?.port()];
            anyhow::Ok((port, grpc, format!("-{flag}={port} -{flag}.grpc={grpc}")))
        };
        let (s3_port, _, s3_flags) = two_ports("s3.port")?;
        let (master_port, master_grpc, master_flags) = two_ports("master.port")?;
        let master = format!("127.0.0.1:{master_port}.{master_grpc}");
        let mut processes = Vec::new();
        for node in 0..3 {
            fs::create_dir(format!("{dir}/{node}"))?;
            let common = format!("-ip=127.0.0.1 -ip.bind=127.0.0.1 -dir={dir}/{node}");
            let line = if node == 0 {
                format!(
                    "server -s3 {common} {s3_flags} {master_flags} {} {} -s3.config={dir}/s3.json -s3.port.iceberg=0 \
                     -master.telemetry=false -master.defaultReplication=002 -master.volumeSizeLimitMB=1024 -volume.max=32 \
                     -volume.minFreeSpace=0 -master.electionTimeout=1s -filer.localSocket={dir}/filer -s3.localSocket={dir}/s3",
                    two_ports("volume.port")?.2,
                    two_ports("filer.port")?.2
                )
            } else {
                format!("volume {common} {} -master={master} -max=32 -minFreeSpace=0", two_ports("port")?.2)
            };
            processes.push(start(&program, &line, &scratch.path().join(format!("{node}.log")))?);
        }
        let address = SocketAddr::from(([127, 0, 0, 1], s3_port));
        let mut client =
            elastickv_tests::s3::S3Client::new(address).with_credentials(Credentials::new(KEY_ID, SECRET));
        wait::until("SeaweedFS", TIMEOUT * 2, || async {
            Ok(tokio::net::TcpStream::connect(address).await?)
        })
        .await?;
        client.run(&format!("PUT /{BUCKET}"), "").await?;
        let script = format!("{dir}/configure");
        fs::write(
            &script,
            format!("fs.configure -locationPrefix=/buckets/{BUCKET}/ -replication=002 -fsync -apply\n"),
        )?;
        let output = Command::new(&program)
            .args(["shell", &format!("-master={master}")])
            .stdin(fs::File::open(script)?)
            .output()?;
        let output = String::from_utf8_lossy(&output.stdout).replace(' ', "");
        anyhow::ensure!(output.contains("\"fsync\":true"), "SeaweedFS does not sync: {output}");
        let peer = Self::ready("SeaweedFS", address, processes, scratch).await?;
        // A new master delays most volumes by some seconds. Until then, concurrent uploads fail.
        let has_volumes =
            || async { peer.processes.iter().any(|it| it.log().contains("Registered Volume 3")) };
        wait::until_true("the volumes of SeaweedFS", TIMEOUT, has_volumes).await.map(|()| peer)
    }
}
