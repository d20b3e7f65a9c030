//! Builds that the gate has no time for: other platforms, the packages, and other sets of features.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::{conda, process, workspace};

const PROGRAMS: [&str; 6] = ["-p", "elastickv", "-p", "elastickv-admin", "--features", "pkcs11"];
/// The newest version with these libraries on conda-forge. It is older than the `rust-version` of this project.
const CROSS_TOOLCHAIN: &str = "rust=1.96.0 rust-src=1.96.0 rust-std-aarch64-apple-darwin=1.96.0";
/// Replaces the C compiler, so only Rust code is checked. The C libraries need headers from Apple's SDK, and `cargo check`
/// does not read their objects.
const EMPTY_OBJECTS: &str = r#"#!/bin/sh
# A compiler that accepts this flag is taken for that of Microsoft.
if [ "$1" = '-?' ]; then exit 1; fi
while [ $# -gt 0 ]; do
    if [ "$1" = -o ]; then : >"$2"; fi
    shift
done
"#;

#[test]
#[ignore = "release: only compiles"]
fn the_programs_and_the_tests_compile_for_macos() -> Result<()> {
    run(cross_check("aarch64-apple-darwin")?.args(["--workspace", "--tests"]))
}

#[test]
#[ignore = "release: only compiles"]
fn the_programs_compile_for_linux_on_arm() -> Result<()> {
    // conda-forge has no recent standard library for this platform, so cargo checks it from its source.
    let mut cargo = cross_check("aarch64-unknown-linux-gnu")?;
    run(cargo.env("RUSTC_BOOTSTRAP", "1").arg("-Zbuild-std").args(PROGRAMS))
}

#[test]
#[ignore = "release: only compiles"]
fn the_programs_pass_the_lints_without_the_feature_testing() -> Result<()> {
    run(Command::new("cargo").args(["clippy", "--locked"]).args(PROGRAMS).args(["--", "-D", "warnings"]))
}

#[test]
#[ignore = "release: calls cargo"]
fn the_benchmark_program_passes_its_tests() -> Result<()> {
    run(Command::new("cargo").args(["test", "--locked", "--workspace", "--bin", "bench"]))
}

#[test]
#[ignore = "full: calls cargo"]
fn the_packages_install_and_run() -> Result<()> {
    let tools = conda::install("docker-compose etcd kubernetes-client kubernetes-helm kubernetes-server")?;
    let path = format!("{}:{}", tools.display(), std::env::var("PATH")?);
    run(Command::new(workspace::root().join("packaging/verify")).env("PATH", path))
}

#[test]
#[ignore = "release: installs a tool"]
fn the_workflow_for_hosted_ci_is_valid() -> Result<()> {
    run(Command::new(conda::find_or_install("actionlint", "actionlint")?).arg(".github/workflows/ci.yaml"))
}

/// Builds the release archive for this platform.
pub fn archive() -> Result<PathBuf> {
    let printed = process::run(
        Command::new(workspace::root().join("packaging/archive")).current_dir(workspace::root()),
    )?;
    Ok(printed.trim().into())
}

/// `cargo check` for another platform.
fn cross_check(target: &str) -> Result<Command> {
    let toolchain = conda::install(CROSS_TOOLCHAIN)?;
    let compiler = toolchain.join("cross-cc");
    fs::write(&compiler, EMPTY_OBJECTS)?;
    fs::set_permissions(&compiler, fs::Permissions::from_mode(0o755))?;

    let mut cargo = Command::new(toolchain.join("cargo"));
    cargo.args(["check", "--locked", "--ignore-rust-version", "--target", target]);
    cargo.env("RUSTC", toolchain.join("rustc")).env("TARGET_CC", compiler).env("TARGET_AR", "ar");
    cargo.env("CARGO_TARGET_DIR", workspace::target_dir().join("platforms"));
    Ok(cargo)
}

/// The command inherits the output, so that the log of the test shows its progress.
fn run(command: &mut Command) -> Result<()> {
    let status =
        command.current_dir(workspace::root()).status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}
