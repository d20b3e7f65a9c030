//! Programs and sources from Debian's packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::process::run;
use crate::workspace;

/// Fails unless `program` is in the `PATH`. Add the package to tests/tier, which installs it.
pub fn require(program: &str, package: &str) -> Result<()> {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = std::env::split_paths(&paths).any(|dir| dir.join(program).is_file());
    ensure!(is_installed, "{program} is not installed. Run `apt-get install {package}`");
    Ok(())
}

/// Unpack a package without installing it, so that no service starts. Returns the directory of its programs.
pub fn unpack(package: &str) -> Result<PathBuf> {
    let root = workspace::install_once(&format!("debian-{package}"), package, |root| {
        fs::create_dir_all(root)?;
        let script = r#"apt-get update -qq && apt-get download -qq "$0" && dpkg-deb -x ./*.deb ."#;
        run(Command::new("sh").args(["-c", script, package]).current_dir(root)).map(drop)
    })?;
    Ok(root.join("usr/bin"))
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
