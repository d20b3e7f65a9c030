//! Install programs from conda-forge.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::process::run;
use crate::workspace;

/// Install packages, given as `name` or `name=version` and separated by spaces. Returns the directory of their programs.
pub fn install(packages: &str) -> Result<PathBuf> {
    let prefix = workspace::install_once(&packages.replace(['=', ' '], "-"), packages, |prefix| {
        let mut micromamba = Command::new("micromamba");
        micromamba
            .args(["create", "-q", "-y", "-c", "conda-forge", "-p"])
            .arg(prefix)
            .args(packages.split(' '));
        run(&mut micromamba).map(drop).with_context(|| format!("cannot install {packages} with micromamba"))
    })?;
    Ok(prefix.join("bin"))
}

/// Returns the program from `PATH`, or installs it from `package`.
pub fn find_or_install(program: &str, package: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file());
    found.map_or_else(|| Ok(install(package)?.join(program)), Ok)
}
