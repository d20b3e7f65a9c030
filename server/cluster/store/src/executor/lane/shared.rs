//! The lane that the jobs across groups of one home share (ADR 97, ADR 118).
//!
//! Its batches may use all groups, and call only those whose rows they read or write.

use std::collections::BTreeSet;
use std::mem;

use elastickv_txn::WriteError;
use elastickv_types::GroupId;

use super::jobs::ExecutedJobs;
use super::{Lane, SHARED_ATTEMPTS};
use crate::calls::Venue;
use crate::error::StoreError;
use crate::executor::commit::{is_contention, within};
use crate::executor::queued_job::QueuedJob;
use crate::executor::transaction::{FinishedTransaction, Freshness, PendingTransaction};
use crate::executor::turns::{Turns, enter_groups};
use crate::executor::{Executor, referrals};
use crate::kv::CommitLimits;

impl Lane {
    pub(super) async fn begin_shared(
        &mut self,
        freshness: Freshness,
    ) -> Result<PendingTransaction, StoreError> {
        let shared = &self.executor.shared;
        let stall_timeout = self.stall_timeout();
        let home = &self.group;
        let mut others = self.all_groups();
        others.remove(&home.id());
        let begun = async {
            match &mut self.turns {
                Some(turns) => {
                    let groups = self.contended_groups.clone();
                    home.note_commit_ts(enter_groups(&shared.router, home.id(), groups, Some(turns)).await?);
                }
                None => drop(home.gate.pass().await),
            }
            if freshness == Freshness::Settled {
                home.note_commit_ts(home.clock().now());
            }
            shared.begin_transaction(home, &others, Freshness::Validated, None).await
        };
        let mut pending = within(Some(stall_timeout), Box::pin(begun)).await?;
        pending.stall_timeout = Some(stall_timeout);
        Ok(pending)
    }

    fn all_groups(&self) -> BTreeSet<GroupId> {
        self.executor.shared.router.groups().catalog().groups_in_use().chain([GroupId::CONTROL]).collect()
    }

    pub(super) async fn commit_shared(&mut self, finished: FinishedTransaction) {
        // One job has filled the batch with calls in sequence. Such jobs are faster in parallel.
        if self.jobs.executed.len() == 1 && finished.has_single_calls {
            mem::take(&mut self.jobs.queue).into_values().for_each(|queued| self.separate(queued));
        }
        let shared = self.executor.shared.clone();
        let home = self.group.clone();
        let stall_timeout = self.stall_timeout();
        let catalog = shared.router.groups().catalog();
        let group_of = |key: &[u8]| catalog.range_of(key).group;
        let reads = finished.write.reads.iter();
        let read_keys = reads.flat_map(|reads| reads.keys().chain(reads.spans().map(|span| span.start)));
        self.read_groups = read_keys.map(group_of).collect();
        // The batch has not waited for the turns in these groups, so the next batch does.
        let has_turns = self.turns.is_some();
        let gates = finished.rows.keys().map(|key| group_of(key)).filter(|id| !has_turns && *id != home.id());
        let passed =
            within(Some(stall_timeout), enter_groups(&shared.router, home.id(), gates.collect(), None));

        let limits = CommitLimits {
            prepare_time: stall_timeout.min(shared.router.request_timeout()),
            yields: self.can_refer(),
        };
        let (has_committed, passed) = tokio::join!(self.commit(finished, Some(limits)), passed);
        if has_committed {
            self.executor.referrals.record_commit(home.id());
        }
        home.note_commit_ts(passed.unwrap_or_default());
    }

    fn can_refer(&self) -> bool {
        referrals::host(&self.executor.shared.router).is_some_and(|host| host != self.group.id())
    }

    /// If all groups work, a batch that runs out of time has waited for the locks or the turns of others.
    pub(super) fn is_conflict(&self, error: &StoreError) -> bool {
        let is_timeout = matches!(
            error,
            StoreError::DataGroupUnavailable | StoreError::NoLeader | StoreError::Write(WriteError::Busy)
        );
        let outages = &self.executor.outages;
        let router = &self.executor.shared.router;
        let has_host = referrals::host(router).is_some() && !outages.is_recent(router);
        has_host && (is_contention(error) || (is_timeout && outages.all_have_committed(self.stall_timeout())))
    }

    /// The jobs stay together: in this lane, or in that of the host.
    pub(super) fn handle_conflict(&mut self, jobs: ExecutedJobs, error: &StoreError) {
        let executor = Executor(self.executor.clone());
        let router = &executor.0.shared.router;
        let changed_key = match error {
            StoreError::Write(WriteError::Conflict { key, .. }) => Some(key),
            _ => None,
        };
        let jobs = Vec::from_iter(jobs.into_iter().map(|(queued, _)| queued));
        if !self.can_refer() {
            changed_key.into_iter().for_each(|key| self.take_turns(key));
        } else if executor.0.referrals.record_conflict(&self.group) {
            return self.refer(jobs);
        }
        // If turns do not help, the key may expire during each attempt. Its readers must not fail the other jobs.
        let reads_key =
            |queued: &QueuedJob| changed_key.is_some_and(|key| queued.attempts.keys.contains(key));
        let suspects_all = changed_key.is_some() && !jobs.iter().any(reads_key);
        for mut queued in jobs {
            let is_suspect =
                queued.attempts.setbacks >= SHARED_ATTEMPTS && (suspects_all || reads_key(&queued));
            if !is_suspect && queued.attempts.count_setback(router) {
                self.jobs.enqueue([queued]);
            } else {
                self.separate(queued);
            }
        }
    }

    fn refer(&mut self, failed: Vec<QueuedJob>) {
        tracing::debug!(group = self.group.id().get(), "referring the requests across groups to the host");
        let executor = Executor(self.executor.clone());
        for mut queued in failed {
            queued.attempts.is_separate |= queued.attempts.venue != Venue::HomeOrReferral;
            executor.submit(&self.group, queued);
        }
        mem::take(&mut self.jobs.queue).into_values().for_each(|queued| executor.submit(&self.group, queued));
    }

    /// A turn stops the other lanes of its group. So the first retry takes one only where it has met the conflict.
    fn take_turns(&mut self, changed_key: &[u8]) {
        let router = &self.executor.shared.router;
        if self.contended_groups.is_empty() {
            self.contended_groups.insert(router.groups().catalog().range_of(changed_key).group);
        } else {
            self.contended_groups.append(&mut self.read_groups);
        }
        // The old turns end, because turns must be taken in the order of the groups.
        self.turns = Turns::new(router);
    }
}
