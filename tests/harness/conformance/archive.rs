//! The source archive of a suite.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::digest::{SHA256, digest};

use crate::process::run;
use crate::workspace;

#[derive(Debug)]
pub struct SourceArchive {
    pub file: &'static str,
    pub sha256: &'static str,
}

impl SourceArchive {
    /// Returns the directory with the unpacked archive. `download` must put the archive into the given directory.
    pub fn install(&self, name: &str, download: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        workspace::install_once(name, self.sha256, |dir| {
            fs::create_dir(dir)?;
            download(dir)?;
            let archive =
                fs::read(dir.join(self.file)).with_context(|| format!("cannot get {}", self.file))?;
            ensure!(
                hex::encode(digest(&SHA256, &archive)) == self.sha256,
                "{} has a wrong checksum",
                self.file
            );
            run(Command::new("tar").current_dir(dir).args(["--strip-components=1", "-xf", self.file]))
                .map(drop)
        })
    }

    /// Like [`Self::install`], for the source distribution of a Python package.
    pub fn install_from_pypi(&self, python: &Path, package: &str, version: &str) -> Result<PathBuf> {
        self.install(&format!("{package}-py-source"), |dir| {
            let mut pip = Command::new(python);
            pip.args(["-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", package]);
            run(pip.arg(format!("{package}=={version}")).current_dir(dir)).map(drop)
        })
    }
}
