//! The `vault` program, for tests of KEKs in HashiCorp Vault.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::process::run;
use crate::{python, workspace};

/// Returns the program from `PATH`, or installs it from conda-forge. Returns `None` if the test should be skipped.
pub fn program() -> Result<Option<PathBuf>> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join("vault")).find(|program| program.is_file());
    python::or_skip("Vault", found.map_or_else(install, Ok))
}

fn install() -> Result<PathBuf> {
    let prefix = workspace::target_dir().join("vault");
    let lock = File::create(prefix.with_extension("lock"))?;
    lock.lock().context("cannot lock the installation of Vault")?;
    let installed = prefix.join("installed");
    if !installed.exists() {
        let mut micromamba = Command::new("micromamba");
        micromamba.args(["create", "-q", "-y", "-c", "conda-forge", "vault", "-p"]).arg(&prefix);
        run(&mut micromamba).context("install vault or micromamba")?;
        fs::write(installed, "")?;
    }
    Ok(prefix.join("bin/vault"))
}
