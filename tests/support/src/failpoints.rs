//! Controls the failpoints of a process through a directory that it shares with the test.
//!
//! ```text
//! passed        written by the process: one line for each failpoint that it reached, with the action taken
//! NAME          written by the test: an action for the failpoint of this name, executed once
//!   kill        kill the process immediately
//!   hold        wait until the file is deleted
//!   kill 3      act when the failpoint is reached for the third time
//! ```

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use elastickv_sys::failpoints::{self, Failpoint, FailpointHandler, Misbehavior, PausePoint};
use elastickv_sys::task;
use parking_lot::Mutex;
use rustix::process::{Signal, getpid, kill_process};

/// The file with the list of reached failpoints.
const REACHED_FILE: &str = "passed";
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug)]
struct FileActions {
    dir: PathBuf,
    reached: Mutex<File>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FailpointAction {
    Kill,
    Hold,
}

/// Activates the failpoints of this process, with `dir` as the shared directory.
pub fn activate(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    failpoints::activate(Box::new(FileActions::open(dir)?));
    Ok(())
}

impl FailpointHandler for FileActions {
    fn reach(&self, point: Failpoint) {
        match self.record_and_take_action(point.name()) {
            None => {}
            Some(FailpointAction::Kill) => kill_self(),
            Some(FailpointAction::Hold) => wait_for_removal(&self.dir.join(point.name())),
        }
    }

    fn pause(&self, point: PausePoint) {
        let action = self.dir.join(point.name());
        if action.exists() {
            record(&mut self.reached.lock(), point.name(), "held");
            wait_for_removal(&action);
        }
    }

    fn is_requested(&self, misbehavior: Misbehavior) -> bool {
        let mut reached = self.reached.lock();
        let requested = fs::remove_file(self.dir.join(misbehavior.name())).is_ok();
        if requested {
            record(&mut reached, misbehavior.name(), "done");
        }
        requested
    }
}

fn wait_for_removal(action: &Path) {
    task::in_place(|| {
        while action.exists() {
            std::thread::sleep(CHECK_INTERVAL);
        }
    });
}

impl FileActions {
    fn open(dir: &Path) -> io::Result<Self> {
        let reached = OpenOptions::new().create(true).append(true).open(dir.join(REACHED_FILE))?;
        Ok(Self { dir: dir.to_owned(), reached: Mutex::new(reached) })
    }

    /// Records that a failpoint was reached, and returns the action. The file of a `kill` action is deleted first, so
    /// that the restarted process is not killed again.
    fn record_and_take_action(&self, name: &str) -> Option<FailpointAction> {
        let mut reached = self.reached.lock();
        let file = self.dir.join(name);
        let action = fs::read_to_string(&file).ok().and_then(|text| parse(&text));
        let (word, taken) = match action {
            None => ("passed", None),
            Some((FailpointAction::Hold, 0 | 1)) => ("held", Some(FailpointAction::Hold)),
            Some((FailpointAction::Kill, 0 | 1)) => {
                ("killed", fs::remove_file(&file).ok().map(|()| FailpointAction::Kill))
            }
            Some((action, remaining)) => {
                let word = if action == FailpointAction::Kill { "kill" } else { "hold" };
                // If this write fails, the action is not executed. The test that waits for the action then fails.
                drop(fs::write(&file, format!("{word} {}", remaining - 1)));
                ("passed", None)
            }
        };
        record(&mut reached, name, word);
        taken
    }
}

fn parse(text: &str) -> Option<(FailpointAction, u32)> {
    let mut words = text.split_whitespace();
    let action = match words.next()? {
        "kill" => FailpointAction::Kill,
        "hold" => FailpointAction::Hold,
        _ => return None,
    };
    let nth = words.next().map_or(Ok(1), str::parse).ok()?;
    Some((action, nth))
}

/// Errors are ignored. If the line is not written, the test that needs it fails.
fn record(reached: &mut File, name: &str, word: &str) {
    drop(reached.write_all(format!("{name} {word}\n").as_bytes()));
}

/// Kills this process with a signal that it cannot handle. No destructor runs and no buffer is flushed.
fn kill_self() {
    if kill_process(getpid(), Signal::KILL).is_err() {
        std::process::abort();
    }
    loop {
        std::thread::park();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_action_applies_once_and_only_to_its_failpoint() {
        let dir = tempfile::tempdir().unwrap();
        let actions = FileActions::open(dir.path()).unwrap();
        let action = |text: &str| fs::write(dir.path().join("step-due"), text).unwrap();
        let reach = |name| actions.record_and_take_action(name);
        assert_eq!(reach("step-due"), None);
        action("kill 2");
        assert_eq!(reach("gate-judged"), None, "another failpoint");
        assert_eq!(reach("step-due"), None, "the action is for the second time");
        assert_eq!(reach("step-due"), Some(FailpointAction::Kill));
        assert_eq!(reach("step-due"), None, "the restarted process is not killed again");
        action("hold");
        assert_eq!(reach("step-due"), Some(FailpointAction::Hold));
        let reached = fs::read_to_string(dir.path().join(REACHED_FILE)).unwrap();
        let expected = "step-due passed\ngate-judged passed\nstep-due passed\nstep-due killed\nstep-due passed\nstep-due held\n";
        assert_eq!(reached, expected);
    }
}
