//! Builds that the gate has no time for: other platforms, the packages, and other sets of features.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Error, Result, ensure};
use elastickv_tests::{conda, process, workspace};

const PROGRAMS: [&str; 6] = ["-p", "elastickv", "-p", "elastickv-admin", "--features", "pkcs11"];
/// The newest version with these libraries on conda-forge. It is older than the `rust-version` of this project.
const CROSS_TOOLCHAIN: &str = "rust=1.96.0 rust-src=1.96.0 rust-std-aarch64-apple-darwin=1.96.0";
/// Lets that compiler accept what has become stable since. It wraps only the crates of the workspace, because a library
/// without `std` does not know all of these features. Debian's `sh` would drop the variables with a hyphen in their name.
const NEWER_FEATURES: &str = r#"#!/bin/bash
RUSTC_BOOTSTRAP=1 exec "$@" -A unused_features -Z 'crate-attr=feature(
    atomic_from_mut, bool_to_result, box_as_ptr, box_take, box_vec_non_null, drop_guard, float_algebraic, fs_set_times,
    int_format_into, int_lowest_highest_one, isolate_most_least_significant_one, local_key_cell_update, never_type,
    nonzero_from_str_radix, path_is_empty, result_option_map_or_default, str_from_utf16_endian,
    string_from_utf8_lossy_owned, strip_circumfix, substr_range, trim_prefix_suffix, uint_bit_width, vec_from_fn)'
"#;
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
    let crates = ["--workspace", "--tests"];
    run(cross_check("aarch64-apple-darwin")?.args(crates)).or_else(|error| explain_failure(error, &crates))
}

#[test]
#[ignore = "release: only compiles"]
fn the_programs_compile_for_linux_on_arm() -> Result<()> {
    // conda-forge has no recent standard library for this platform, so cargo checks it from its source.
    let mut cargo = cross_check("aarch64-unknown-linux-gnu")?;
    run(cargo.env("RUSTC_BOOTSTRAP", "1").arg("-Zbuild-std").args(PROGRAMS))
        .or_else(|error| explain_failure(error, &PROGRAMS))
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

/// `cargo check` with the older compiler.
fn older_check() -> Result<Command> {
    let toolchain = conda::install(CROSS_TOOLCHAIN)?;
    let mut cargo = Command::new(toolchain.join("cargo"));
    cargo.args(["check", "--locked", "--ignore-rust-version"]).env("RUSTC", toolchain.join("rustc"));
    cargo.env("RUSTC_WORKSPACE_WRAPPER", install_script(&toolchain, "newer-features", NEWER_FEATURES)?);
    cargo.env("CARGO_TARGET_DIR", workspace::target_dir().join("platforms"));
    Ok(cargo)
}

/// `cargo check` for another platform.
fn cross_check(target: &str) -> Result<Command> {
    let compiler = install_script(&conda::install(CROSS_TOOLCHAIN)?, "cross-cc", EMPTY_OBJECTS)?;
    let mut cargo = older_check()?;
    cargo.args(["--target", target]).env("TARGET_CC", compiler).env("TARGET_AR", "ar");
    Ok(cargo)
}

/// If the older compiler also fails for this platform, the error says nothing about the other one. `tests/tier` then
/// counts the test as neither passed nor failed.
fn explain_failure(error: Error, crates: &[&str]) -> Result<()> {
    ensure!(
        run(older_check()?.args(crates)).is_ok(),
        "not checked: the compiler from conda-forge is too old for this code, so only the hosted CI checks this platform"
    );
    Err(error)
}

/// Replaces the file atomically, because another test may be running it.
fn install_script(dir: &Path, name: &str, text: &str) -> Result<PathBuf> {
    let draft = tempfile::NamedTempFile::new_in(dir)?.into_temp_path();
    fs::write(&draft, text)?;
    fs::set_permissions(&draft, fs::Permissions::from_mode(0o755))?;
    draft.persist(dir.join(name))?;
    Ok(dir.join(name))
}

/// The command inherits the output, so that the log of the test shows its progress.
fn run(command: &mut Command) -> Result<()> {
    let status =
        command.current_dir(workspace::root()).status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}
