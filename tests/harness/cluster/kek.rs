//! The KEK of a test cluster: a file next to the data directories.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result};

use super::config::argument;

pub(super) const FILE: &str = "kek.bin";
const BYTES: usize = 32;

/// Create a new KEK. Fails if the file exists.
pub fn create(path: &Path) -> Result<()> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = opened.with_context(|| format!("cannot create {}", path.display()))?;
    Ok(file.write_all(&rand::random::<[u8; BYTES]>())?)
}

/// The flags of a server that uses this KEK.
pub fn arguments(path: &Path) -> Vec<OsString> {
    vec!["--encryption-enabled".into(), argument("kek", uri(path))]
}

pub fn uri(path: &Path) -> String {
    format!("file:{}", path.display())
}
