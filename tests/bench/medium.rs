//! The medium (disk or memory) on which a benchmark stores its data.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use elastickv_tests::workspace;
use serde::Serialize;

const TMPFS_MAGIC: i64 = 0x0102_1994;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Medium {
    /// The disk with Cargo's target directory
    Disk,
    /// Memory, where syncs cost almost nothing
    Tmpfs,
}

impl Medium {
    pub fn dir(self) -> Result<PathBuf> {
        let path = match self {
            Medium::Disk => workspace::target_dir().join("bench"),
            Medium::Tmpfs => PathBuf::from("/dev/shm"),
        };
        std::fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let is_tmpfs = rustix::fs::statfs(&path)?.f_type == TMPFS_MAGIC;
        ensure!(is_tmpfs == (self == Medium::Tmpfs), "{} is not on {self:?}", path.display());
        Ok(path)
    }
}
