//! Find or build the binaries under test.
//!
//! By default, tests build the binaries from their own source tree, once per process. `ELASTICKV_BIN`,
//! `ELASTICKV_TESTING_BIN`, `ELASTICKV_ADMIN_BIN` and `ELASTICKV_TESTING_ADMIN_BIN` can name existing binaries instead.
//! Cargo writes every build of a package to the same path, regardless of the features. So each variant is copied to its
//! own directory. A lock prevents concurrent builds.
//!
//! Cargo rebuilds a library for each combination of features, and the features depend on the selected packages. This
//! module selects the packages so that Cargo can reuse existing libraries. The plain server reuses the libraries of a
//! `cargo build` or `cargo run` without `-p`. The testing server reuses the libraries of `cargo test --workspace`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

/// Names of the binaries. Each binary is in a package with the same name.
const SERVER: &str = "elastickv";
const ADMIN: &str = "elastickv-admin";
/// A small test target that `cargo test --workspace` has already built: server/crates/tls/tests/certificates.rs.
const SMALL_TEST: &str = "certificates";

#[derive(Clone, Copy, Debug)]
enum BuildVariant {
    /// The released server.
    Plain,
    /// A build for tests. The server has the feature `testing`, which adds flags for fault injection. The features of
    /// test dependencies are enabled too.
    Testing,
}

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

/// The profile of the running test or benchmark: `debug` or `release`.
pub fn profile() -> &'static str {
    if cfg!(debug_assertions) { "debug" } else { "release" }
}

/// The server with the feature `testing`.
pub fn testing_server() -> Result<PathBuf> {
    static PATH: FoundPath = OnceLock::new();
    find_once(&PATH, &["ELASTICKV_TESTING_BIN", "ELASTICKV_BIN"], SERVER, BuildVariant::Testing)
}

/// The released server.
pub fn plain_server() -> Result<PathBuf> {
    static PATH: FoundPath = OnceLock::new();
    find_once(&PATH, &["ELASTICKV_BIN"], SERVER, BuildVariant::Plain)
}

pub fn admin() -> Result<PathBuf> {
    static PATH: FoundPath = OnceLock::new();
    find_once(&PATH, &["ELASTICKV_ADMIN_BIN"], ADMIN, BuildVariant::Plain)
}

/// The admin program that `cargo test --workspace` builds. Unlike [`admin`], it supports PKCS#11.
pub fn testing_admin() -> Result<PathBuf> {
    static PATH: FoundPath = OnceLock::new();
    find_once(&PATH, &["ELASTICKV_TESTING_ADMIN_BIN"], ADMIN, BuildVariant::Testing)
}

type FoundPath = OnceLock<Result<PathBuf, String>>;

/// `variables` are environment variables. Use the path in the first one that is set. If none is set, build the binary.
fn find_once(found: &FoundPath, variables: &[&str], binary: &str, variant: BuildVariant) -> Result<PathBuf> {
    let find = || match variables.iter().find_map(std::env::var_os) {
        Some(given) => Ok(given.into()),
        None => build(binary, variant),
    };
    found.get_or_init(|| find().map_err(|error| format!("{error:#}"))).clone().map_err(anyhow::Error::msg)
}

fn build(binary: &str, variant: BuildVariant) -> Result<PathBuf> {
    let directory = target_dir().join("servers").join(format!("{}-{variant:?}", profile()).to_lowercase());
    fs::create_dir_all(&directory).with_context(|| format!("cannot make {}", directory.display()))?;
    let lock = File::create(target_dir().join("servers/lock")).context("cannot create the build lock")?;
    lock.lock().context("cannot take the build lock")?;
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root()).args(["build", "--quiet"]).args(selection(binary, variant));
    if profile() == "release" {
        cargo.arg("--release");
    }
    ensure!(cargo.status().context("cannot run cargo")?.success(), "cannot build {binary} ({variant:?})");
    let (built, path) = (target_dir().join(profile()).join(binary), directory.join(binary));
    replace(&built, &path).with_context(|| format!("cannot copy {}", built.display()))?;
    Ok(path)
}

/// Cargo's arguments for a binary. They select packages so that existing libraries can be reused.
fn selection(binary: &str, variant: BuildVariant) -> Vec<&str> {
    match variant {
        // Benchmarks use the server exactly as it is installed.
        BuildVariant::Plain if profile() == "release" => vec!["-p", binary, "--features", "pkcs11"],
        // Most tests need both binaries, and building them together uses all cores.
        BuildVariant::Plain if binary == SERVER => vec!["--bin", SERVER, "--bin", ADMIN],
        BuildVariant::Plain => vec!["--bin", binary],
        // Cargo enables the features of test dependencies only if it builds a test.
        BuildVariant::Testing => {
            vec!["--workspace", "--bin", binary, "--test", SMALL_TEST, "--features", "elastickv/testing"]
        }
    }
}

/// Replace the file by renaming, so that running servers keep the old binary.
fn replace(built: &Path, path: &Path) -> Result<()> {
    let (source, temporary) = (fs::metadata(built)?, path.with_extension("new"));
    let modified = source.modified()?;
    if fs::metadata(path)
        .is_ok_and(|copy| copy.len() == source.len() && copy.modified().ok() == Some(modified))
    {
        return Ok(());
    }
    fs::copy(built, &temporary)?;
    File::options().append(true).open(&temporary)?.set_modified(modified)?;
    Ok(fs::rename(&temporary, path)?)
}
