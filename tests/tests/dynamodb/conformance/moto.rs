//! moto, an emulator of AWS in Python: its tests and its server.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result};
use elastickv_tests::conformance::SourceArchive;
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{ports, workspace};
use tokio::net::TcpStream;
use tokio::process::Command;

/// The same version as in `tests/python/requirements.txt`.
const VERSION: &str = "5.2.7";
const SOURCE: SourceArchive = SourceArchive {
    file: "moto-5.2.7.tar.gz",
    sha256: "f8bb0cb3812a5416cd40bd9587acf76ec6151ad40112900d21cae8a42d39bb69",
};

#[derive(Debug)]
pub struct Moto {
    python: PathBuf,
    source: PathBuf,
}

/// Dropping this value stops the server.
#[derive(Debug)]
pub struct MotoServer {
    pub address: SocketAddr,
    _process: Process,
    _scratch: Scratch,
}

impl Moto {
    pub fn install(python: PathBuf) -> Result<Self> {
        Ok(Self { source: SOURCE.install_from_pypi(&python, "moto", VERSION)?, python })
    }

    /// The command that runs the tests against `server`. Further arguments select tests.
    pub fn tests(&self, server: SocketAddr, other_services: &MotoServer) -> Command {
        let mut command = Command::new(&self.python);
        command.current_dir(&self.source).arg(workspace::root().join("tests/python/moto_suite.py"));
        command.args([server, other_services.address].map(|address| format!("http://{address}")));
        // The order of sets in requests must be the same in each run.
        command.env("PYTHONHASHSEED", "0");
        command
    }

    pub async fn start_server(&self) -> Result<MotoServer> {
        let (scratch, address) = (Scratch::new("moto-server")?, ports::free()?);
        // The guardian of the scratch directory finds the process by this path in its command line.
        let script = scratch.path().join("serve.py");
        std::fs::write(&script, "from moto.server import main\nmain()\n")?;
        let process = Process::new(ProcessConfig {
            name: "moto".to_owned(),
            binary: self.python.clone(),
            arguments: vec![script.into(), format!("--port={}", address.port()).into()],
            environment: Vec::new(),
            log: scratch.path().join("moto.log"),
        });
        process.start()?;
        let connect = || async { Ok(TcpStream::connect(address).await?) };
        wait::until("moto to listen", TIMEOUT * 3, connect).await.with_context(|| process.log_tail())?;
        Ok(MotoServer { address, _process: process, _scratch: scratch })
    }
}
