//! Install programs from conda-forge.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::process::run;
use crate::workspace;

/// Install a package, given as `name` or `name=version`. Returns the directory of its programs.
pub fn install(package: &str) -> Result<PathBuf> {
    let prefix = workspace::install_once(&package.replace('=', "-"), package, |prefix| {
        let mut micromamba = Command::new("micromamba");
        micromamba.args(["create", "-q", "-y", "-c", "conda-forge", package, "-p"]).arg(prefix);
        run(&mut micromamba).map(drop).with_context(|| format!("cannot install {package} with micromamba"))
    })?;
    Ok(prefix.join("bin"))
}

/// Returns the program from `PATH`, or installs it from `package`.
pub fn find_or_install(program: &str, package: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file());
    found.map_or_else(|| Ok(install(package)?.join(program)), Ok)
}
