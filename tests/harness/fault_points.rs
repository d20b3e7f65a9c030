//! Fault injection points: kill or pause a test server at a given step.
//!
//! The test and the server communicate through files in a shared directory. The server defines the names of the points
//! (`elastickv_sys::failpoint!`).

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::certificates::replace_file;
use crate::wait;

/// The file in which the server records the points it has reached.
const REACHED_FILE: &str = "passed";

#[derive(Clone, Debug)]
pub struct FaultPoints {
    dir: PathBuf,
}

/// A point that the server has reached, and what happened at that point: `passed`, `held`, `killed` or `done`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReachedPoint {
    pub point: String,
    pub what: String,
}

impl FaultPoints {
    pub fn below(dir: PathBuf) -> Result<Self> {
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Self { dir })
    }

    /// Kill the server when it reaches this point for the `nth` time from now.
    pub fn kill_at(&self, point: &str, nth: usize) -> Result<()> {
        self.set_action(point, &format!("kill {nth}"))
    }

    /// Pause the server when it reaches this point for the `nth` time from now. [`Self::release`] resumes the
    /// server.
    pub fn pause_at(&self, point: &str, nth: usize) -> Result<()> {
        self.set_action(point, &format!("hold {nth}"))
    }

    /// Make the server misbehave once, for example by proposing an entry in plaintext.
    pub fn misbehave_once(&self, misbehavior: &str) -> Result<()> {
        self.set_action(misbehavior, "once")
    }

    fn set_action(&self, name: &str, action: &str) -> Result<()> {
        replace_file(&self.dir.join(name), action.as_bytes())
    }

    /// Remove a planned kill or pause. If the server is paused at that point, it resumes. Returns whether there was
    /// anything to remove.
    pub fn release(&self, name: &str) -> Result<bool> {
        match fs::remove_file(self.dir.join(name)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// All points that were reached so far, in order.
    pub fn reached(&self) -> Result<Vec<ReachedPoint>> {
        let text = match fs::read_to_string(self.dir.join(REACHED_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read?,
        };
        let parse = |line: &str| {
            let (point, what) = line.split_once(' ').with_context(|| format!("incomplete line: {line:?}"))?;
            Ok(ReachedPoint { point: point.to_owned(), what: what.to_owned() })
        };
        text.lines().map(parse).collect()
    }

    /// How many times the event `what` (such as `killed`) happened at a point.
    pub fn count(&self, point: &str, what: &str) -> Result<usize> {
        Ok(self.reached()?.iter().filter(|reached| reached.point == point && reached.what == what).count())
    }

    /// Wait until the server has paused `times` times at a point.
    pub async fn wait_for_pause(&self, point: &str, times: usize, limit: Duration) -> Result<()> {
        wait::until(&format!("the server to pause at {point}"), limit, || async {
            ensure!(self.count(point, "held")? >= times, "not reached");
            Ok(())
        })
        .await
    }
}
