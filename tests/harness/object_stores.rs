//! Servers with the S3 protocol, as targets of backups.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::process::{Process, ProcessConfig};
use crate::scratch::Scratch;
use crate::wait::{self, TIMEOUT};
use crate::{conda, ports, python};

const ACCESS_KEY: &str = "backups";
const SECRET_KEY: &str = "the-secret-of-the-backups";
const BUCKET: &str = "backups";

/// Dropping this value stops the server.
#[derive(Debug)]
pub struct ObjectStore {
    pub address: SocketAddr,
    process: Process,
    _scratch: Scratch,
}

impl ObjectStore {
    /// moto emulates many services of AWS, and accepts any credentials. It starts without a bucket.
    pub async fn moto(python: PathBuf) -> Result<Self> {
        let (scratch, address) = (Scratch::new("moto-server")?, ports::free()?);
        // The guardian of the scratch directory finds the process by this path in its command line.
        let script = scratch.path().join("serve.py");
        std::fs::write(&script, "from moto.server import main\nmain()\n")?;
        Self::start(
            scratch,
            address,
            python,
            vec![script.into(), format!("--port={}", address.port()).into()],
        )
        .await
    }

    /// SeaweedFS checks signatures. It starts without a bucket.
    pub async fn seaweedfs() -> Result<Self> {
        let program = tokio::task::spawn_blocking(|| conda::install("seaweedfs=4.18")).await??.join("weed");
        let (scratch, address) = (Scratch::new("seaweedfs")?, ports::free()?);
        let identity = serde_json::json!({
            "name": ACCESS_KEY,
            "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
            "actions": ["Admin", "Read", "Write", "List"],
        });
        std::fs::write(
            scratch.path().join("s3.json"),
            serde_json::json!({"identities": [identity]}).to_string(),
        )?;
        let dir = scratch.path().display();
        let mut flags = format!(
            "server -s3 -ip=127.0.0.1 -ip.bind=127.0.0.1 -dir={dir}/ -s3.config={dir}/s3.json -s3.port={} \
             -s3.port.iceberg=0 -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=1000 \
             -volume.minFreeSpace=0 -master.electionTimeout=1s -filer.localSocket={dir}/filer -s3.localSocket={dir}/s3",
            address.port()
        );
        for port in ["master.port", "volume.port", "filer.port"] {
            flags += &format!(" -{port}={} -{port}.grpc={}", ports::free()?.port(), ports::free()?.port());
        }
        flags += &format!(" -s3.port.grpc={}", ports::free()?.port());
        Self::start(scratch, address, program, flags.split(' ').map(OsString::from).collect()).await
    }

    async fn start(
        scratch: Scratch,
        address: SocketAddr,
        binary: PathBuf,
        arguments: Vec<OsString>,
    ) -> Result<Self> {
        let name = "object store".to_owned();
        let log = scratch.path().join("server.log");
        let process = Process::new(ProcessConfig { name, binary, arguments, environment: Vec::new(), log });
        process.start()?;
        let connect = || async { Ok(TcpStream::connect(address).await?) };
        wait::until("the server to listen", TIMEOUT * 3, connect)
            .await
            .with_context(|| process.log_tail())?;
        Ok(Self { address, process, _scratch: scratch })
    }

    /// Creates a bucket, and returns the URL of a prefix in it.
    pub async fn create_target(&self) -> Result<String> {
        let python = tokio::task::spawn_blocking(python::environment).await??;
        let create = || self.create_bucket(&python);
        wait::until("a bucket that accepts objects", TIMEOUT, create)
            .await
            .with_context(|| self.process.log_tail())?;
        Ok(format!("s3://{BUCKET}/test?endpoint=http://{}", self.address))
    }

    async fn create_bucket(&self, python: &Path) -> Result<()> {
        let script = format!(
            "import boto3\n\
             s3 = boto3.client('s3', endpoint_url='http://{}', region_name='us-east-1')\n\
             s3.list_buckets().get('Buckets') or s3.create_bucket(Bucket='{BUCKET}')\n\
             s3.put_object(Bucket='{BUCKET}', Key='probe', Body=b'x' * 100000)",
            self.address
        );
        let output = Command::new(python).args(["-c", &script]).envs(Self::credentials()).output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// The environment of a client.
    pub fn credentials() -> Vec<(String, OsString)> {
        let variables = [
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("NO_PROXY", "127.0.0.1"),
            ("no_proxy", "127.0.0.1"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.into())).to_vec()
    }
}
