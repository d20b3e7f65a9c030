//! Build both programs and run the demo, as described in the README.
//!
//! Arguments are passed on to `elastickv-admin demo`.

#![allow(clippy::disallowed_methods, clippy::print_stderr, reason = "this is a small command line program")]

use std::error::Error;
use std::os::unix::process::CommandExt;
use std::process::{Command, exit};

fn main() -> Result<(), Box<dyn Error>> {
    eprintln!("Building elastickv and elastickv-admin …");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../..")).args([
        "build",
        "--bin",
        "elastickv",
        "--bin",
        "elastickv-admin",
    ]);
    if !cfg!(debug_assertions) {
        build.arg("--release");
    }
    let status = build.status()?;
    if !status.success() {
        exit(status.code().unwrap_or(1));
    }
    // Cargo places all programs in the same directory.
    let program = |name| std::env::current_exe().map(|this| this.with_file_name(name));
    let given = std::env::args_os().skip(1);
    let mut demo = Command::new(program("elastickv-admin")?);
    Err(demo.arg("demo").args(given).arg("--server").arg(program("elastickv")?).exec().into())
}
