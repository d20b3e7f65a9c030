//! The writer thread of a log.
//!
//! The thread takes all queued calls, writes them in order, syncs once and then answers them. Meanwhile new calls are
//! queued, so on a slow disk more calls share one sync. When the log is idle, the thread writes a *mark* and sleeps. A
//! mark is a record that states how far the log is durable.
//!
//! The first failed write or sync stops the thread and the log permanently. The failed call is not retried, because
//! after such a failure the state of the file is unknown.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use elastickv_types::LogId;

use crate::journal::Journal;
use crate::recovery::LogDir;
use crate::segment::remove_if_exists;
use crate::state::{LogCallback, LogSpace, LogState, QueuedCall, SharedLogState, WriterTask, WrittenEntry};
use crate::{LogError, LogOptions, Vote};

pub(crate) struct LogWriter {
    shared: Arc<SharedLogState>,
    journal: Journal,
    log_dir: LogDir,
    options: LogOptions,
    /// Calls that were taken from the shared queue and are not processed yet.
    calls: VecDeque<QueuedCall>,
    /// Whether the first of `calls` waits for free disk space.
    waiting_for_space: bool,
    /// The next three fields hold calls that are written but not synced. The callbacks in `answers` run after the sync.
    /// The callbacks in `purges` run later, after the dead segments are removed. A segment is dead if all its entries
    /// are purged or truncated.
    written: Vec<WrittenEntry>,
    answers: Vec<LogCallback>,
    purges: Vec<LogCallback>,
    /// A purge that could not be written because the disk was full. Readers already see its effect, so it must be
    /// written before the next entry.
    pending_purge: Option<LogId>,
    /// Whether there may be dead segments to remove.
    check_dead_segments: bool,
}

/// Why the writer woke up. Each variant holds the committed id. In `Calls`, the outer `None` means that the id is
/// unchanged.
enum WakeReason {
    Calls(Option<Option<LogId>>),
    /// No call arrived for a while.
    Idle(Option<LogId>),
    Closing(Option<LogId>),
}

impl LogWriter {
    /// Creates the writer, and removes the segments that an interrupted purge left behind.
    pub(crate) fn new(
        shared: Arc<SharedLogState>,
        journal: Journal,
        log_dir: LogDir,
        options: LogOptions,
    ) -> Result<Self, LogError> {
        let mut writer = Self {
            shared,
            journal,
            log_dir,
            options,
            calls: VecDeque::new(),
            waiting_for_space: false,
            written: Vec::new(),
            answers: Vec::new(),
            purges: Vec::new(),
            pending_purge: None,
            check_dead_segments: false,
        };
        writer.publish();
        writer.remove_dead_segments()?;
        Ok(writer)
    }

    pub(crate) fn run(mut self) {
        let _panic_guard = PanicGuard(Arc::clone(&self.shared));
        while self.step() {}
    }

    /// Like [`Self::run`], but never waits. Returns the writer unless the log has stopped.
    pub(crate) fn run_while_busy(mut self) -> Option<Self> {
        let is_busy = |state: &LogState| !state.queue.is_empty() || state.closing;
        while is_busy(&self.shared.state.lock()) {
            self.step().then_some(())?;
        }
        Some(self)
    }

    /// Returns whether the log is still running.
    fn step(&mut self) -> bool {
        let (outcome, is_last) = match self.wait() {
            WakeReason::Calls(committed) => (self.work(committed), false),
            WakeReason::Idle(committed) => (self.idle(committed), false),
            WakeReason::Closing(committed) => (self.close(committed), true),
        };
        outcome.inspect_err(|fault| self.fail(fault)).is_ok() && !is_last
    }

    fn wait(&mut self) -> WakeReason {
        let mut state = self.shared.state.lock();
        loop {
            if !state.queue.is_empty() || state.segment_event {
                state.segment_event = false;
                self.calls.extend(state.queue.drain(..));
                let changed = std::mem::take(&mut state.committed_changed);
                return WakeReason::Calls(changed.then_some(state.committed));
            }
            if state.closing {
                return WakeReason::Closing(state.committed);
            }
            if !self.journal.needs_mark() && !state.committed_changed {
                state.sleeping = true;
                self.shared.wake.wait(&mut state);
                state.sleeping = false;
                continue;
            }
            let waited = self.shared.wake.wait_for(&mut state, self.options.mark_after_idle);
            if waited.timed_out() && state.queue.is_empty() {
                state.committed_changed = false;
                return WakeReason::Idle(state.committed);
            }
        }
    }

    fn work(&mut self, committed: Option<Option<LogId>>) -> Result<(), LogError> {
        self.journal.preallocator.collect()?;
        if !self.journal.preallocator.is_full() {
            self.write_pending_purge()?;
        }
        // Retry the waiting entries only if the disk is no longer full.
        self.waiting_for_space &= self.journal.preallocator.is_full();
        while let Some(call) = self.next_call() {
            match self.write(&call) {
                Ok(())
                    if matches!(
                        call.work,
                        WriterTask::Purge(_) | WriterTask::Roll | WriterTask::LeaveSegments
                    ) =>
                {
                    self.purges.push(call.done)
                }
                Ok(()) => self.answers.push(call.done),
                Err(full) if full.is_full() && self.may_wait_for_space(&call) => {
                    self.calls.push_front(call);
                    self.waiting_for_space = true;
                }
                Err(full) if full.is_full() => self.refuse(call, &full)?,
                Err(fault) => {
                    self.calls.push_front(call);
                    return Err(fault);
                }
            }
        }
        if let Some(committed) = committed {
            self.journal.commit(committed);
            self.journal.mark()?;
        }
        self.journal.preallocate_if_due()?;
        self.finish_batch()
    }

    fn next_call(&mut self) -> Option<QueuedCall> {
        if self.waiting_for_space { None } else { self.calls.pop_front() }
    }

    fn may_wait_for_space(&self, call: &QueuedCall) -> bool {
        self.options.wait_when_full && matches!(call.work, WriterTask::Append(_))
    }

    /// Processes the waiting calls one last time, and refuses the calls that do not fit on the disk. Then writes and
    /// syncs the last mark.
    fn close(&mut self, committed: Option<LogId>) -> Result<(), LogError> {
        (self.waiting_for_space, self.options.wait_when_full) = (false, false);
        self.work(None)?;
        self.journal.commit(committed);
        self.journal.write_final_mark()
    }

    fn write(&mut self, call: &QueuedCall) -> Result<(), LogError> {
        match &call.work {
            WriterTask::Append(entries) => {
                self.write_pending_purge()?;
                self.journal.reserve(entries)?;
                for entry in entries {
                    let location = self.journal.entry(entry)?;
                    self.written.push(WrittenEntry { index: entry.id.index, call: call.number, location });
                }
                Ok(())
            }
            WriterTask::Truncate(kept) => self.journal.truncate(*kept),
            WriterTask::Purge(upto) => {
                self.pending_purge = Some(*upto);
                self.write_pending_purge()
            }
            WriterTask::Vote(vote) => self.journal.vote(*vote),
            WriterTask::Roll => {
                self.journal.start_new_segment()?;
                // All entries of the previous segment may already be purged.
                self.check_dead_segments = true;
                Ok(())
            }
            WriterTask::LeaveSegments => {
                self.check_dead_segments = true;
                self.journal.leave_segments()
            }
            WriterTask::Nothing => Ok(()),
        }
    }

    fn write_pending_purge(&mut self) -> Result<(), LogError> {
        if let Some(upto) = self.pending_purge {
            self.journal.purge(upto)?;
            self.pending_purge = None;
            self.check_dead_segments = true;
        }
        Ok(())
    }

    /// Syncs the written calls and answers them.
    fn finish_batch(&mut self) -> Result<(), LogError> {
        self.journal.sync_if_needed()?;
        self.publish();
        self.written.clear();
        self.answers.drain(..).for_each(|done| run_callback(done, Ok(())));
        if self.check_dead_segments {
            self.remove_dead_segments()?;
            self.check_dead_segments = false;
        }
        self.purges.drain(..).for_each(|done| run_callback(done, Ok(())));
        Ok(())
    }

    fn remove_dead_segments(&mut self) -> Result<(), LogError> {
        let dead = self.journal.take_dead_segments()?;
        if dead.is_empty() {
            return Ok(());
        }
        for segment in &dead {
            // In this order, a verification cannot take the removal for damage.
            self.shared.state.lock().segments.remove(&segment.seq);
            let LogDir { files, dir, .. } = &self.log_dir;
            remove_if_exists(&**files, &segment.path)?;
            // Otherwise, a crash could leave a gap between two segments.
            match files.sync_dir(dir) {
                // The scrub repairs a deleted directory.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                synced => synced.map_err(LogError::io("syncing", dir))?,
            }
        }
        self.journal.preallocator.retry_now();
        self.publish();
        Ok(())
    }

    /// Refuses a call because the disk is full. First answers the calls that are already written.
    fn refuse(&mut self, call: QueuedCall, full: &LogError) -> Result<(), LogError> {
        match call.work {
            WriterTask::Append(_) => {
                self.calls.push_front(call);
                self.finish_batch()?;
                let calls = std::mem::take(&mut self.calls).into();
                let last = self.last();
                let (refused, left) = self.shared.state.lock().reject_appends(calls, last);
                self.calls = left.into();
                refused.into_iter().for_each(|done| run_callback(done, Err(full.clone())));
            }
            // The log reserves space for a truncation. If a truncation still does not fit, that is a fault.
            WriterTask::Truncate(_) => {
                self.calls.push_front(call);
                let error = io::Error::other(full.to_string());
                return Err(LogError::io("truncating the log in", &self.log_dir.dir)(error));
            }
            WriterTask::Vote(vote) => {
                self.finish_batch()?;
                self.restore_previous_vote(vote);
                run_callback(call.done, Err(full.clone()));
            }
            WriterTask::Purge(_) | WriterTask::Roll | WriterTask::LeaveSegments | WriterTask::Nothing => {
                self.finish_batch()?;
                run_callback(call.done, Err(full.clone()));
            }
        }
        Ok(())
    }

    /// The id of the last written entry. If the pending purge goes beyond that entry, the id of the last purged entry.
    fn last(&self) -> Option<LogId> {
        let written = self.journal.metadata().last;
        self.pending_purge.filter(|upto| written.is_none_or(|last| last.index < upto.index)).or(written)
    }

    /// Restores the previous vote, unless a later vote was saved.
    fn restore_previous_vote(&self, vote: Vote) {
        let mut state = self.shared.state.lock();
        let votes = |call: &QueuedCall| matches!(call.work, WriterTask::Vote(_));
        let later = self.calls.iter().any(votes) || state.queue.iter().any(votes);
        if !later && state.vote == Some(vote) {
            state.vote = self.journal.metadata().vote;
        }
    }

    fn idle(&mut self, committed: Option<LogId>) -> Result<(), LogError> {
        self.journal.commit(committed);
        if self.journal.needs_mark() {
            self.journal.mark()?;
            self.journal.sync_if_needed()?;
        }
        self.publish();
        Ok(())
    }

    /// Answers all pending calls with the failure. Later calls get it as well.
    fn fail(&mut self, fault: &LogError) {
        tracing::error!(group = %self.log_dir.group, %fault, "the log stopped");
        let queued = self.shared.fail(fault);
        let written = self.answers.drain(..).chain(self.purges.drain(..));
        let waiting = self.calls.drain(..).chain(queued).map(|call| call.done);
        written.chain(waiting).for_each(|done| run_callback(done, Err(fault.clone())));
    }

    /// Updates the shared state from the writer's own state.
    fn publish(&mut self) {
        let mut state = self.shared.state.lock();
        state.segments.extend(self.journal.take_new_segments().map(|segment| (segment.seq, segment)));
        state.record_written(&self.written);
        state.first_written = self.journal.first_written();
        let (counters, spares) = (self.journal.counters(), self.journal.preallocator.ready());
        state.stats.fsyncs = counters.fsyncs;
        state.stats.writes = counters.writes;
        state.stats.bytes_written = counters.bytes_written;
        state.spares.clear();
        state.spares.extend(spares.iter().cloned());
        state.written_bytes = self.journal.written_bytes();
        state.space = match self.journal.preallocator.is_full() {
            true => LogSpace::Full { left: self.journal.free_bytes() },
            false => LogSpace::Available,
        };
    }
}

pub(crate) fn run_callback(done: LogCallback, outcome: Result<(), LogError>) {
    if catch_unwind(AssertUnwindSafe(|| done(outcome))).is_err() {
        tracing::error!("a callback of the log panicked");
    }
}

/// Stops the log if the writer thread panics.
struct PanicGuard(Arc<SharedLogState>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let left = self.0.fail(&LogError::WriterStopped);
            left.into_iter().for_each(|call| run_callback(call.done, Err(LogError::WriterStopped)));
        }
    }
}
