//! Python environments with pinned requirements.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::process::run;
use crate::{debian, workspace};

/// The Python interpreter for most tests.
pub fn environment() -> Result<PathBuf> {
    install("python", "requirements.txt")
}

/// The Python interpreter with Redis clients and job frameworks. Their requirements conflict with those of
/// [`environment`].
pub fn redis_environment() -> Result<PathBuf> {
    install("redis-python", "redis-requirements.txt")
}

/// The Python interpreter with a botocore that speaks the Query format of SQS.
pub fn query_environment() -> Result<PathBuf> {
    install("query-python", "query-requirements.txt")
}

/// The Python interpreter with S3 clients.
pub fn s3_environment() -> Result<PathBuf> {
    install("s3-python", "s3-requirements.txt")
}

fn install(name: &str, requirements: &str) -> Result<PathBuf> {
    let requirements = workspace::root().join("tests/python").join(requirements);
    let required = fs::read_to_string(&requirements).context("cannot read the requirements")?;
    let venv = workspace::install_once(name, &required, |venv| {
        debian::require("python3", "python3-venv")?;
        run(Command::new("python3").args(["-m", "venv"]).arg(venv))?;
        let mut pip = Command::new(venv.join("bin/python"));
        // Tests import few of the installed modules, so compiling all of them would waste time.
        pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", "-r"]);
        run(pip.arg(&requirements)).map(drop)
    })?;
    Ok(venv.join("bin/python"))
}
