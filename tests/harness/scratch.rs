//! A scratch directory for one test. When the test ends, the directory is removed and its processes are killed.
//!
//! Dropping a [`Scratch`] removes the directory. A killed test cannot do that, so each directory has a *guardian*: a
//! small shell process in its own process group. The guardian reads from a pipe that the test keeps open. When the pipe
//! closes, the guardian kills every process that has the directory's unique name in its command line. Every server has
//! this name in its command line. Then the guardian removes the directory.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

/// If set, scratch directories are kept.
const KEEP_VARIABLE: &str = "ELASTICKV_KEEP";

const GUARDIAN: &str = r#"
# The single grep also finds itself, but it has ended by then.
for file in $(grep -alsF -e "$SCRATCH/" /proc/[0-9]*/cmdline); do
    process=${file#/proc/}
    kill -9 "${process%/cmdline}" 2>/dev/null
done
# A process that is being killed may still create a file, so try twice.
[ -n "$KEEP" ] || rm -rf "$SCRATCH" || rm -rf "$SCRATCH"
"#;

/// A shell script that runs when this value is dropped or the test is killed.
#[derive(Debug)]
pub(crate) struct Guardian(Child);

impl Guardian {
    pub fn start<const N: usize>(script: &str, variables: [(&str, &OsStr); N]) -> Result<Self> {
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("cat >/dev/null\n{script}")).envs(variables).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self(shell.spawn().context("cannot start a guardian")?))
    }
}

impl Drop for Guardian {
    fn drop(&mut self) {
        // `wait` first closes the pipe, which makes the guardian clean up and exit.
        if let Err(error) = self.0.wait() {
            eprintln!("cannot wait for a guardian: {error}");
        }
    }
}

#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    _guardian: Guardian,
}

impl Scratch {
    /// Create a scratch directory in the system's temporary directory.
    pub fn new(label: &str) -> Result<Self> {
        Self::under(&std::env::temp_dir(), label)
    }

    /// Create a scratch directory below `parent`, for example on a tmpfs.
    pub fn under(parent: &Path, label: &str) -> Result<Self> {
        let created = tempfile::Builder::new().prefix(&format!("elastickv-{label}-")).tempdir_in(parent);
        let path = created
            .with_context(|| format!("cannot create a scratch directory in {}", parent.display()))?
            .keep();
        let keep = if std::env::var_os(KEEP_VARIABLE).is_some() { "1" } else { "" };
        let guardian = Guardian::start(GUARDIAN, [("SCRATCH", path.as_os_str()), ("KEEP", keep.as_ref())])?;
        Ok(Self { path, _guardian: guardian })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if std::env::var_os(KEEP_VARIABLE).is_some() {
            eprintln!("kept: {}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{BufRead, BufReader};

    use super::*;
    use crate::wait;

    /// Start a process that never exits and that has the directory in its command line.
    fn start_child(scratch: &Scratch) -> Child {
        let script = "while :; do sleep 0.05; done";
        Command::new("sh").args(["-c", script]).arg(scratch.path().join("child")).spawn().expect("a child")
    }

    #[test]
    fn dropping_removes_the_directory_and_kills_its_processes() {
        let scratch = Scratch::new("gone").expect("a directory");
        let path = scratch.path().to_owned();
        fs::write(path.join("file"), b"content").expect("a file");
        let mut child = start_child(&scratch);
        drop(scratch);
        assert!(!path.exists());
        let status = child.wait().expect("its exit status");
        assert!(!status.success(), "the guardian killed the child");
    }

    const VICTIM_VARIABLE: &str = "SCRATCH_TEST_PLAYS_VICTIM";

    /// This function is a helper for the test below, which runs it in a separate process and kills that process. In a
    /// normal test run, the function does nothing.
    #[test]
    fn victim() {
        if std::env::var_os(VICTIM_VARIABLE).is_none() {
            return;
        }
        let scratch = Scratch::new("victim").expect("a directory");
        let mut child = start_child(&scratch);
        println!("\nscratch {} {}", scratch.path().display(), child.id());
        child.wait().expect("the guardian kills it");
    }

    #[tokio::test]
    async fn the_guardian_cleans_up_if_the_test_is_killed() {
        let mut victim = Command::new(std::env::current_exe().expect("this test"))
            .args(["--exact", "scratch::tests::victim", "--nocapture"])
            .env(VICTIM_VARIABLE, "1")
            .stdout(Stdio::piped())
            .spawn()
            .expect("a victim");
        let stdout = BufReader::new(victim.stdout.take().expect("its output"));
        let line = stdout
            .lines()
            .map_while(Result::ok)
            .find_map(|line| line.strip_prefix("scratch ").map(str::to_owned));
        let line = line.expect("it prints its directory");
        let (path, child) = line.split_once(' ').expect("two words");
        victim.kill().expect("killed");
        victim.wait().expect("reaped");
        let process = PathBuf::from(format!("/proc/{child}/cmdline"));
        wait::until_true("the guardian to clean up", wait::TIMEOUT, || async {
            let is_gone = fs::read(&process).unwrap_or_default().is_empty();
            is_gone && !Path::new(path).exists()
        })
        .await
        .expect("the directory and the child are gone");
    }
}
