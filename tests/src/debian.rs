//! Install Debian packages that some tests and benchmarks need.

use std::fs::File;

use anyhow::{Context, Result, ensure};

use crate::process::{as_root, run};
use crate::workspace;

pub fn has(program: &str) -> bool {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&paths).any(|dir| dir.join(program).is_file())
}

/// Install `package` unless `program` is already in the `PATH`.
pub fn ensure(program: &str, package: &str) -> Result<()> {
    // Take the lock first. During an installation by another test, the program may exist without its libraries.
    let _lock = lock()?;
    if !has(program) {
        apt_install(package).with_context(|| format!("{program} is not installed"))?;
        ensure!(has(program), "{package} does not contain {program}");
    }
    Ok(())
}

pub fn install(package: &str) -> Result<()> {
    let _lock = lock()?;
    apt_install(package)
}

/// Take a lock for apt-get. Parallel tests may need packages at the same time, but only one apt-get can run.
fn lock() -> Result<File> {
    let lock =
        File::create(workspace::target_dir().join("apt.lock")).context("cannot create the lock file")?;
    lock.lock()?;
    Ok(lock)
}

fn apt_install(package: &str) -> Result<()> {
    eprintln!("installing {package}");
    apt_get(&["update", "-qq"])?;
    apt_get(&["install", "-y", "-qq", "--no-install-recommends", package])
}

fn apt_get(arguments: &[&str]) -> Result<()> {
    run(as_root("apt-get").args(arguments).env("DEBIAN_FRONTEND", "noninteractive")).map(drop)
}
