//! Install Debian packages that some tests and benchmarks need.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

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

/// Download the files of a source package into `dir`. This function uses the repositories of the system, with a private
/// configuration that enables their source packages.
pub fn download_source(package: &str, dir: &Path) -> Result<()> {
    let private = tempfile::tempdir()?;
    let (sources, lists) = (private.path().join("sources"), private.path().join("lists"));
    fs::create_dir_all(&sources)?;
    fs::create_dir_all(lists.join("partial"))?;
    let parts = fs::read_dir("/etc/apt/sources.list.d").context("this system does not use apt")?;
    for file in parts.flatten().map(|entry| entry.path()).chain(["/etc/apt/sources.list".into()]) {
        if let (Ok(text), Some(name)) = (fs::read_to_string(&file), file.file_name()) {
            fs::write(sources.join(name), text.lines().map(for_source_packages).collect::<String>())?;
        }
    }
    let options = [
        "Dir::Etc::SourceList=/dev/null".to_owned(),
        format!("Dir::Etc::SourceParts={}", sources.display()),
        format!("Dir::State::Lists={}", lists.display()),
        format!("Dir::Cache={}", private.path().display()),
    ];
    for arguments in [["update"].as_slice(), &["source", "--download-only", package]] {
        let options = options.iter().flat_map(|option| ["-o", option]);
        run(Command::new("apt-get").current_dir(dir).arg("-qq").args(options).args(arguments))?;
    }
    Ok(())
}

/// Convert a line of a repository list, in either of its two formats.
fn for_source_packages(line: &str) -> String {
    match line.strip_prefix("deb ") {
        Some(repository) => format!("deb-src {repository}\n"),
        None if line.starts_with("Types:") => "Types: deb-src\n".to_owned(),
        None => format!("{line}\n"),
    }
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
