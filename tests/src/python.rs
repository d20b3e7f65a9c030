//! A Python environment for test clients written in Python.
//!
//! The first test that needs the environment creates it from pinned requirements, in `.venv` at the top of the source
//! tree. If Python or the network is missing, the tests that need the environment are skipped with a message. If
//! `ELASTICKV_STRICT` is set, as in CI, these tests fail instead.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::process::run;
use crate::{debian, workspace};

const STRICT_VARIABLE: &str = "ELASTICKV_STRICT";

/// The Python interpreter with all requirements installed, or `None` if the test should be skipped.
pub fn environment() -> Result<Option<PathBuf>> {
    or_skip("Python", find_or_create())
}

/// The Python interpreter with Redis clients and frameworks. Their requirements conflict with those of
/// [`environment`].
pub fn redis_environment() -> Result<PathBuf> {
    let requirements = workspace::root().join("tests/python/redis-requirements.txt");
    let required = fs::read_to_string(&requirements).context("cannot read the requirements")?;
    let venv = workspace::install_once("redis-python", &required, |venv| create(venv, &requirements))?;
    Ok(venv.join("bin/python"))
}

/// If a tool is missing, this function prints a message and returns `None`. If `ELASTICKV_STRICT` is set, this function
/// returns the error instead.
pub fn or_skip<T>(tool: &str, found: Result<T>) -> Result<Option<T>> {
    match found {
        Ok(program) => Ok(Some(program)),
        Err(error) if std::env::var_os(STRICT_VARIABLE).is_some() => Err(error),
        Err(error) => {
            eprintln!("SKIPPED: this test needs {tool}: {error:#}");
            Ok(None)
        }
    }
}

fn find_or_create() -> Result<PathBuf> {
    let venv = workspace::root().join(".venv");
    let interpreter = venv.join("bin/python");
    let requirements = workspace::root().join("tests/python/requirements.txt");
    let required = fs::read_to_string(&requirements).context("cannot read the requirements")?;
    let installed = venv.join("installed-requirements.txt");
    fs::create_dir_all(&venv).with_context(|| format!("cannot create {}", venv.display()))?;
    let lock = File::create(venv.join("lock"))?;
    lock.lock().context("cannot lock the Python environment")?;
    if interpreter.exists() && fs::read_to_string(&installed).is_ok_and(|text| text == required) {
        return Ok(interpreter);
    }
    create(&venv, &requirements)?;
    fs::write(&installed, required).context("cannot record the installed requirements")?;
    Ok(interpreter)
}

fn create(venv: &Path, requirements: &Path) -> Result<()> {
    debian::ensure("python3", "python3")?;
    let create_venv = || run(Command::new("python3").args(["-m", "venv"]).arg(venv));
    if create_venv().is_err() {
        // In Debian, the `venv` module is in a separate package.
        debian::install("python3-venv")?;
        create_venv()?;
    }
    let mut pip = Command::new(venv.join("bin/python"));
    // Tests import few of the installed modules, so compiling all of them would waste time.
    pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", "-r"]);
    run(pip.arg(requirements)).map(drop)
}
