//! The programs under test, and the directories of the workspace.
//!
//! Cargo builds the *testing* programs (tests/programs) together with the tests. Only a few tests and the
//! benchmarks need the *plain* programs, as users build them. This module calls cargo for these.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_owned()
}

pub fn target_dir() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Returns the directory of a tool that tests need. If this `version` is not installed there yet, `install` is called
/// with the path of the directory and must create it. A lock prevents concurrent installations.
pub fn install_once(name: &str, version: &str, install: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let tools = target_dir().join("tools");
    fs::create_dir_all(&tools).with_context(|| format!("cannot create {}", tools.display()))?;
    let lock = File::create(tools.join(format!("{name}.lock")))?;
    lock.lock().with_context(|| format!("cannot lock the installation of {name}"))?;
    let dir = tools.join(name);
    let installed = dir.join("installed");
    if !fs::read_to_string(&installed).is_ok_and(|text| text == version) {
        if dir.exists() {
            fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
        }
        install(&dir)?;
        fs::write(installed, version)?;
    }
    Ok(dir)
}

/// The profile of the programs that the running test or benchmark builds: `release` if it has that profile itself, and
/// `debug` otherwise.
pub fn profile() -> &'static str {
    let executable = std::env::current_exe().unwrap_or_default();
    // A program is in the directory of its profile, and a test is in a subdirectory.
    let mut names = executable.ancestors().filter_map(|directory| directory.file_name()?.to_str());
    let profile = names.find(|name| ["release", "debug", "long-tests"].contains(name));
    if profile == Some("release") { "release" } else { "debug" }
}

/// The server with the feature `testing`.
pub fn testing_server() -> Result<PathBuf> {
    static PATH: BuiltPath = OnceLock::new();
    from_environment(&["ELASTICKV_TESTING_BIN", "CARGO_BIN_EXE_elastickv_testing"])
        .map_or_else(|| build_once(&PATH, "elastickv_testing"), Ok)
}

/// The testing program in tests, and the plain program in benchmarks.
pub fn admin() -> Result<PathBuf> {
    from_environment(&["ELASTICKV_ADMIN_BIN", "CARGO_BIN_EXE_elastickv_admin_testing"])
        .map_or_else(plain_admin, Ok)
}

pub fn plain_server() -> Result<PathBuf> {
    static PATH: BuiltPath = OnceLock::new();
    from_environment(&["ELASTICKV_BIN"]).map_or_else(|| build_once(&PATH, "elastickv"), Ok)
}

pub fn plain_admin() -> Result<PathBuf> {
    static PATH: BuiltPath = OnceLock::new();
    from_environment(&["ELASTICKV_ADMIN_BIN"]).map_or_else(|| build_once(&PATH, "elastickv-admin"), Ok)
}

fn from_environment(variables: &[&str]) -> Option<PathBuf> {
    variables.iter().find_map(std::env::var_os).map(PathBuf::from)
}

type BuiltPath = OnceLock<Result<PathBuf, String>>;

fn build_once(path: &BuiltPath, program: &str) -> Result<PathBuf> {
    let built = path.get_or_init(|| build(program).map_err(|error| format!("{error:#}")));
    built.clone().map_err(anyhow::Error::msg)
}

/// Returns a copy of the program, because `cargo test` writes a build with other features to the same path.
fn build(program: &str) -> Result<PathBuf> {
    let directory = target_dir().join("plain").join(profile());
    fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let lock = File::create(directory.join("lock")).context("cannot create the build lock")?;
    lock.lock().context("cannot take the build lock")?;
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root()).args(["build", "--quiet"]);
    if program.ends_with("_testing") {
        cargo.args(["-p", "elastickv-tests", "--bin", program]);
        cargo.args((profile() == "release").then_some("--release"));
    } else if profile() == "release" {
        // Benchmarks use the programs exactly as they are installed.
        cargo.args(["--release", "-p", program, "--features", "pkcs11"]);
    } else {
        // Without `-p`, the libraries have the same features as in the quickstart, and cargo reuses them.
        cargo.args(["--bin", program]);
    }
    ensure!(cargo.status().context("cannot run cargo")?.success(), "cannot build {program}");
    let (built, path) = (target_dir().join(profile()).join(program), directory.join(program));
    // Replace the file by renaming, so that running servers keep the old program.
    let temporary = path.with_extension("new");
    fs::copy(&built, &temporary).with_context(|| format!("cannot copy {}", built.display()))?;
    fs::rename(&temporary, &path)?;
    Ok(path)
}
