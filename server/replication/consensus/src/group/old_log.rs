//! Reads the log that a repair has set aside, and takes its records back (ADR 127).
//!
//! The error that caused the repair may have ended. If the group has a leader, the replica gets the entries from it.
//! Otherwise, the old logs of its members may be the only copies.

use std::sync::atomic::Ordering;

use elastickv_log::{DamagedLog, LogEntry, LogError, LogSpace, LostRecords, Vote};
use elastickv_sys::task::{self, sleep};
use elastickv_sys::worker::WorkerError;
use elastickv_types::{FullNodeId, LogId, Term};
use openraft::raft::AppendEntriesRequest;

use super::GroupHandle;
use super::lost_records::CHECK_INTERVAL;
use crate::convert::{self, TypeConfig};
use crate::{entry, log_space};

impl GroupHandle {
    /// Appends the entries that only the old log has. If all of it is readable, the replica knows its promises again.
    pub async fn use_old_log(&self) -> Result<(), WorkerError> {
        let changing = self.inner.lost_records_lock.lock().await;
        let Some(lost) = self.lost_records() else { return Ok(()) };
        let aside = elastickv_log::aside_dir(&self.inner.log_dir);
        let _confirmed = self.inner.files.confirm_reads(&aside);
        let Some(old) = self.read_old_log().await? else { return Ok(()) };
        let is_complete = old.lost().is_none();
        let has_more = !self.continuation(&old).is_empty();
        if !is_complete && !has_more {
            return Ok(());
        }
        // In this state, the replica accepts no call of a leader, and grants no vote.
        let last = if is_complete { old.usable_end() } else { lost.last() };
        self.set_lost_records(Some(LostRecords::Vote { last })).map_err(WorkerError::permanent)?;
        if has_more {
            self.append_from(&old).await?;
        }
        if !is_complete {
            return Ok(());
        }
        tracing::warn!(group = %self.id(), log = %aside.display(), "the old log is readable again, and has given its records");
        self.inner.has_used_old_log.store(true, Ordering::Relaxed);
        drop(changing);
        while !self.replace_lost_vote(old.term(), None).await.map_err(WorkerError::permanent)? {
            sleep(CHECK_INTERVAL).await;
        }
        self.finish_if_caught_up().await
    }

    async fn read_old_log(&self) -> Result<Option<DamagedLog>, WorkerError> {
        if self.inner.has_used_old_log.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let files = self.inner.files.clone();
        let aside = elastickv_log::aside_dir(&self.inner.log_dir);
        let group = self.id();
        // Only a committed entry is certainly the same in both logs.
        let committed = self.replica().applied_id().max(self.inner.log.purged());
        let read = task::blocking(move || DamagedLog::read(files, &aside, group, committed));
        let old = read.await.map_err(WorkerError::permanent)?.map_err(WorkerError::permanent)?;
        Ok(Some(old))
    }

    /// The entries of the old log that follow the last entry of the new one. Empty if a leader has written other entries.
    fn continuation(&self, old: &DamagedLog) -> Vec<LogId> {
        let Some(last) = self.inner.log.last_id() else { return Vec::new() };
        let mut ids = old.usable_entries();
        if last.index.next() == old.first_needed() {
            return ids;
        }
        ids.iter().position(|id| *id == last).map_or_default(|position| ids.split_off(position + 1))
    }

    /// The Raft library takes entries only from a leader, so this acts as the leader of a new term. That term has no
    /// entries of its own, and no member learns of its leader.
    async fn append_from(&self, old: &DamagedLog) -> Result<(), WorkerError> {
        let term = Term::new(old.term().max(self.current_vote().term).get() + 1);
        // No node can have an empty name.
        let vote = Vote { term, voted_for: Some(FullNodeId::of_name("")), committed: true };
        // After this call, no delayed append of a real leader can change the end of the log unnoticed.
        self.append_as(vote, None, Vec::new()).await?;
        let ids = self.continuation(old);
        let mut ids = ids.iter();
        while ids.len() > 0 {
            let previous = self.inner.log.last_id();
            let batch = task::in_place(|| old.read_batch(&mut ids)).map_err(WorkerError::permanent)?;
            self.append_as(vote, previous, batch).await?;
        }
        Ok(())
    }

    async fn append_as(
        &self,
        vote: Vote,
        previous: Option<LogId>,
        entries: Vec<LogEntry>,
    ) -> Result<(), WorkerError> {
        if !log_space::has_space_for(&self.inner.log, entries.iter().map(|entry| &*entry.payload)) {
            return Err(WorkerError::permanent("no free disk space for the entries of the old log"));
        }
        let entries: Result<_, _> = entries.into_iter().map(entry::decode).collect();
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: convert::raft_vote(vote),
            prev_log_id: previous.map(convert::raft_log_id),
            entries: entries.map_err(WorkerError::permanent)?,
            leader_commit: None,
        };
        let answer = self.inner.raft.append_entries(request).await.map_err(WorkerError::permanent)?;
        answer.map(drop).map_err(WorkerError::permanent)
    }

    /// The old log may have the space that the replica needs to catch up. A majority must first have committed an entry
    /// that is at least as new as `last`, because the log of each later leader then has all that the old log could give.
    pub(super) fn remove_old_log_if_full(&self, last: LogId) -> Result<(), LogError> {
        let is_full = self.inner.log.space() != LogSpace::Available || self.spare_bytes() == 0;
        let committed = self.metrics().cluster_committed.as_ref().map(convert::log_id);
        if is_full && committed >= Some(last) { self.remove_old_log() } else { Ok(()) }
    }

    pub(super) fn remove_old_log(&self) -> Result<(), LogError> {
        task::in_place(|| elastickv_log::remove_aside(&*self.inner.files, &self.inner.log_dir))
    }
}
