//! The long commands that an operator can start from the console. They continue if the page is closed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::{StreamExt, stream};
use tokio::sync::Notify;

use super::Console;
use super::run::{CommandLine, CommandRun};

const MAX_RUNNING: usize = 8;
const MAX_KEPT: usize = 50;

pub struct GuidedStep {
    pub id: &'static str,
    pub title: &'static str,
    pub summary: &'static str,
    pub command: &'static str,
    /// The command that runs the preflight checks of the first operation.
    pub check: Option<&'static str>,
}

const fn step(
    id: &'static str,
    title: &'static str,
    command: &'static str,
    summary: &'static str,
) -> GuidedStep {
    GuidedStep { id, title, summary, command, check: None }
}

impl GuidedStep {
    const fn checked(self, command: &'static str) -> Self {
        Self { check: Some(command), ..self }
    }

    pub fn find(id: &str) -> Option<&'static Self> {
        STEPS.iter().chain([&COUNT]).find(|step| step.id == id)
    }
}

const CHECK_STORAGE: &str = "encryption enable-storage-envelope --dry-run";
const CHECK_ROTATION: &str = "encryption rotate-dek --purpose storage --dry-run";

/// This step changes nothing, so a read-only console can run it.
pub const COUNT: GuidedStep = step(
    "count",
    "Count the values",
    "encryption status --verify",
    "Reads the header of every value on every member.",
);

#[rustfmt::skip]
pub const STEPS: &[GuidedStep] = &[
    step("enable", "Encrypt the cluster", "encryption enable",
        "Encrypts new values, new log entries and all older data.").checked(CHECK_STORAGE),
    step("replace", "Replace the DEKs", "encryption replace-deks",
        "Rotates both DEKs, rewrites all data, and retires the old DEKs.").checked(CHECK_ROTATION),
    step("retire", "Retire replaced DEKs", "encryption retire-dek --all --prepare",
        "Rewrites the data that needs a replaced DEK, and removes that DEK."),
    step("rewrap", "Rewrap the DEKs", "encryption rewrap-deks",
        "Wraps all DEKs with the KEK that the nodes now use. For the backups too, run `encryption replace-kek`.").checked("encryption rewrap-deks --dry-run"),
    step("storage", "Encrypt new values", "encryption enable-storage-envelope",
        "Creates the DEKs. Older values stay in plaintext.").checked(CHECK_STORAGE),
    step("raft", "Encrypt new log entries", "encryption enable-raft-envelope",
        "Older entries stay in plaintext.").checked("encryption enable-raft-envelope --dry-run"),
    step("rotate-storage", "Rotate the storage DEK", "encryption rotate-dek --purpose storage",
        "Only new values use the new DEK.").checked(CHECK_ROTATION),
    step("rotate-raft", "Rotate the raft DEK", "encryption rotate-dek --purpose raft",
        "Only new log entries use the new DEK.").checked("encryption rotate-dek --purpose raft --dry-run"),
    step("rewrite", "Rewrite older data", "encryption rewrite", "Encrypts all data with the active DEK."),
    step("pause", "Pause the rewrite", "encryption rewrite pause", "The members keep their progress."),
    step("resume", "Resume the rewrite", "encryption rewrite resume", "Continues a paused rewrite."),
    step("cancel", "Cancel the rewrite", "encryption rewrite cancel", "Rewritten data stays as it is."),
];

pub struct StepRun {
    pub number: usize,
    pub step: &'static GuidedStep,
    pub started_ms: u64,
    pub run: CommandRun,
}

#[derive(Default)]
pub struct StepRuns {
    runs: RefCell<BTreeMap<usize, Rc<StepRun>>>,
    /// The highest number that has begun to execute.
    begun: Cell<usize>,
    added: Notify,
}

impl StepRuns {
    pub fn get(&self, number: &str) -> Option<Rc<StepRun>> {
        self.runs.borrow().get(&number.parse().ok()?).cloned()
    }

    pub fn newest_first(&self) -> Vec<Rc<StepRun>> {
        self.runs.borrow().values().rev().cloned().collect()
    }

    pub fn answer(&self, number: &str, answer: &str) -> Result<usize, &'static str> {
        let asking = self.get(number).ok_or("The console does not know this step.")?;
        asking.run.answer(answer);
        Ok(asking.number)
    }

    async fn next(&self) -> Rc<StepRun> {
        loop {
            let next = self.runs.borrow().range(self.begun.get() + 1..).next().map(|(_, run)| run.clone());
            if let Some(next) = next {
                self.begun.set(next.number);
                return next;
            }
            self.added.notified().await;
        }
    }
}

impl Console<'_> {
    /// Returns the number of the run. If the step is already running, for example after a double click, it is not started
    /// again.
    pub(super) fn start_step(&self, id: &str, reason: &str) -> Result<usize, &'static str> {
        let step = GuidedStep::find(id).ok_or("The console does not know this step.")?;
        if !self.allows_changes && step.id != COUNT.id {
            return Err("The console is read-only. Start it again with --allow-changes.");
        }
        let mut runs = self.steps.runs.borrow_mut();
        let running = || runs.values().filter(|it| it.run.outcome().is_none());
        if let Some(same) = running().find(|it| it.step.id == id) {
            return Ok(same.number);
        }
        if running().count() >= MAX_RUNNING {
            return Err("Too many steps are running. Wait until one has ended.");
        }
        let number = runs.last_key_value().map_or(1, |(last, _)| last + 1);
        let line = CommandLine::new(step.command).option("--reason", reason);
        let run = self.prepare(line, self.global.deadline, self.allows_changes);
        runs.insert(number, Rc::new(StepRun { number, step, started_ms: self.unix_ms(), run }));
        runs.retain(|_, it| it.number + MAX_KEPT > number || it.run.outcome().is_none());
        self.steps.added.notify_one();
        Ok(number)
    }

    /// The terminal shows each step too. After Ctrl-C, it says there how to continue.
    pub(super) async fn run_steps(&self) {
        let (ui, started) = (self.runner.ui, stream::repeat(()).then(|()| self.steps.next()));
        let execute = |started: Rc<StepRun>| async move {
            ui.aside(&format!("Started: {}\n", started.run.line));
            self.execute(&started.run).await;
            match started.run.error() {
                Some(error) => ui.error(error),
                None => ui.aside(&format!("Finished: {}\n", started.run.line)),
            }
        };
        started.for_each_concurrent(None, execute).await;
    }
}
