//! moto, an emulator of AWS in Python: its tests and its server.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use elastickv_tests::conformance::SourceArchive;
use elastickv_tests::object_stores::ObjectStore;
use elastickv_tests::workspace;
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

impl Moto {
    pub fn install(python: PathBuf) -> Result<Self> {
        Ok(Self { source: SOURCE.install_from_pypi(&python, "moto", VERSION)?, python })
    }

    /// The command that runs the tests against `server`. Further arguments select tests.
    pub fn tests(&self, server: SocketAddr, other_services: &ObjectStore) -> Command {
        let mut command = Command::new(&self.python);
        command.current_dir(&self.source).arg(workspace::root().join("tests/python/moto_suite.py"));
        command.args([server, other_services.address].map(|address| format!("http://{address}")));
        // The order of sets in requests must be the same in each run.
        command.env("PYTHONHASHSEED", "0");
        command
    }

    pub async fn start_server(&self) -> Result<ObjectStore> {
        ObjectStore::moto(self.python.clone()).await
    }
}
