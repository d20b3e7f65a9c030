//! A server process that a test starts, suspends, kills and terminates.
//!
//! The output of the process is appended to one log file across restarts. A failed test prints the end of this log.
//! Because the log is a file and not a pipe, the server never blocks on writing output.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait;

/// A failed test prints this many bytes from the end of the log.
const TAIL_BYTES: usize = 6_000;

#[derive(Clone, Debug)]
pub struct ProcessConfig {
    pub name: String,
    pub binary: PathBuf,
    pub arguments: Vec<OsString>,
    pub environment: Vec<(String, OsString)>,
    pub log: PathBuf,
}

/// A process that can be started several times. Dropping this value kills the process.
#[derive(Debug)]
pub struct Process {
    config: Mutex<ProcessConfig>,
    running: Mutex<Option<Child>>,
}

impl Process {
    pub fn new(config: ProcessConfig) -> Self {
        Self { config: Mutex::new(config), running: Mutex::new(None) }
    }

    pub fn config(&self) -> ProcessConfig {
        locked(&self.config).clone()
    }

    /// Change the configuration for the next start.
    pub fn change(&self, change: impl FnOnce(&mut ProcessConfig)) {
        change(&mut locked(&self.config));
    }

    pub fn start(&self) -> Result<()> {
        let config = self.config();
        let mut running = locked(&self.running);
        ensure!(running.is_none(), "{} is already running", config.name);
        let log = File::options().create(true).append(true).open(&config.log);
        let mut log = log.with_context(|| format!("cannot write the log {}", config.log.display()))?;
        writeln!(log, "---- start ----")?;
        create_data_dir(&config.arguments)?;
        let mut command = Command::new(&config.binary);
        command.args(&config.arguments).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        set_environment(&mut command, &config);
        let child = command.spawn().with_context(|| format!("cannot run {}", config.binary.display()))?;
        *running = Some(child);
        Ok(())
    }

    pub fn id(&self) -> Option<u32> {
        locked(&self.running).as_ref().map(Child::id)
    }

    /// Returns the exit status if the process has ended. Afterwards, the process is no longer reported as running.
    pub fn ended(&self) -> Option<ExitStatus> {
        let mut running = locked(&self.running);
        let status = running.as_mut().and_then(|child| child.try_wait().ok().flatten());
        if status.is_some() {
            *running = None;
        }
        status
    }

    /// Kill the process (SIGKILL) and wait for its end. Returns whether it was running.
    pub fn kill(&self) -> Result<bool> {
        let was_running = self.send_kill()?;
        self.reap()?;
        Ok(was_running)
    }

    /// Send SIGKILL without waiting for the process to end. To kill several processes at the same time, first call this
    /// method for each process, and then call [`Self::reap`].
    pub fn send_kill(&self) -> Result<bool> {
        let mut running = locked(&self.running);
        let Some(child) = running.as_mut() else { return Ok(false) };
        let was_running = child.try_wait()?.is_none();
        child.kill()?;
        Ok(was_running)
    }

    /// Wait for the end of a killed process. Its files and ports are then free.
    pub fn reap(&self) -> Result<()> {
        if let Some(mut child) = locked(&self.running).take() {
            child.wait()?;
        }
        Ok(())
    }

    /// Suspend the process (SIGSTOP).
    pub fn suspend(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Terminate the process (SIGTERM) and wait for its end.
    pub async fn terminate(&self, limit: Duration) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait_for_exit(limit).await
    }

    /// Wait until the process ends by itself.
    pub async fn wait_for_exit(&self, limit: Duration) -> Result<ExitStatus> {
        let what = format!("the end of {}", self.config().name);
        let ended = wait::until(&what, limit, || async { self.ended().context("it is still running") }).await;
        ended.with_context(|| self.log_tail())
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let running = locked(&self.running);
        let child = running.as_ref().context("the process is not running")?;
        Ok(kill_process(Pid::from_child(child), signal)?)
    }

    pub fn resident_bytes(&self) -> Result<u64> {
        self.memory_status("VmRSS:")
    }

    /// The highest value of [`Self::resident_bytes`] since the start.
    pub fn peak_resident_bytes(&self) -> Result<u64> {
        self.memory_status("VmHWM:")
    }

    fn memory_status(&self, field: &str) -> Result<u64> {
        memory_status(self.id().context("the process has ended")?, field)
    }

    /// The whole log, including earlier runs.
    pub fn log(&self) -> String {
        let bytes = fs::read(&self.config().log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub fn log_tail(&self) -> String {
        let (config, log) = (self.config(), self.log());
        let text = log.split_at(log.ceil_char_boundary(log.len().saturating_sub(TAIL_BYTES))).1;
        format!("==== {}: {} ====\n{text}", config.name, config.log.display())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("cannot kill {}: {error}", self.config().name);
        }
    }
}

/// The bytes in a field of the kernel's status of a process, such as `VmRSS:`.
pub fn memory_status(id: u32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{id}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).context("no memory status")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
}

/// The CPU time that the processes have used.
pub fn cpu_seconds(processes: &[u32]) -> Result<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let mut ticks = 0.0;
    for id in processes {
        let text =
            fs::read_to_string(format!("/proc/{id}/stat")).with_context(|| format!("no process {id}"))?;
        // The process name is in parentheses and may contain spaces.
        let fields = text.rsplit_once(')').context("no process name")?.1.split_whitespace();
        ticks += fields.skip(11).take(2).filter_map(|tick| tick.parse::<f64>().ok()).sum::<f64>();
    }
    Ok(ticks / TICKS_PER_SECOND)
}

pub fn describe_exit(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exit code {code}"),
        None => format!("signal {}", status.signal().unwrap_or_default()),
    }
}

/// A node does not create its data directory. This does it for a flag, as systemd does for its unit.
fn create_data_dir(arguments: &[OsString]) -> Result<()> {
    let mut words =
        arguments.iter().filter_map(|argument| argument.to_str()).flat_map(|text| text.splitn(2, '='));
    let Some(dir) = words.find(|word| *word == "--data-dir").and_then(|_| words.next()) else {
        return Ok(());
    };
    DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(|| format!("cannot create {dir}"))
}

/// Do not pass the caller's `ELASTICKV_` variables on to the server.
fn set_environment(command: &mut Command, config: &ProcessConfig) {
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ELASTICKV_") {
            command.env_remove(name);
        }
    }
    command.envs(config.environment.iter().map(|(name, value)| (name, value)));
}

/// Run a command that must succeed, and return its standard output.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Lock a mutex, even if another test has panicked while holding it.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scratch::Scratch;

    fn shell(scratch: &Scratch, script: &str) -> Process {
        Process::new(ProcessConfig {
            name: "shell".to_owned(),
            binary: "sh".into(),
            arguments: vec!["-c".into(), script.into()],
            environment: Vec::new(),
            log: scratch.path().join("shell.log"),
        })
    }

    #[tokio::test]
    async fn a_process_can_be_killed_or_terminated_or_exit_by_itself() {
        let scratch = Scratch::new("process").expect("a directory");
        let sleeper = shell(&scratch, "echo here; exec sleep 600");
        sleeper.start().expect("it starts");
        assert!(sleeper.kill().expect("killed"), "it was running");
        assert!(!sleeper.kill().expect("nothing to do"), "it was not running");
        sleeper.start().expect("it starts again");
        let status = sleeper.terminate(wait::TIMEOUT).await.expect("it ends");
        assert_eq!(describe_exit(status), "signal 15");
        let short_lived = shell(&scratch, "exit 3");
        short_lived.start().expect("it starts");
        let status = short_lived.wait_for_exit(wait::TIMEOUT).await.expect("it ends");
        assert_eq!(describe_exit(status), "exit code 3");
        assert!(short_lived.id().is_none());
    }
}
