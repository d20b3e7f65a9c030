//! Writes within one group: plain writes, conditional writes and range deletions.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_fsm::{
    Command, CommandAnswer, CommitPosition, CommittedWrite, KeySet, KeySpan, Mutation, Mutations, ReadSet,
    check_request_age, request_created_at,
};
use elastickv_mvcc::{DeleteRangeLimit, ReadSummary, ValueExpiry, expiry, summarize_reads};
use elastickv_sys::task;
use elastickv_types::RequestId;

use super::{Coordinator, MAX_VISITED_ROWS};
use crate::conditions;
use crate::reads::{Consistency, ReadAt, ReadFailure, TimestampedView};
use crate::write::{DiskUse, WriteError, WriteRequest};
use crate::write_queue::{MAX_ATTEMPTS, WRITE_OVERHEAD_BYTES};

/// A conditional write without a read set is retried after a conflict. This is the maximum number of attempts.
const MAX_CONDITION_CHECKS: u8 = 5;
/// A read set with more keys is not read in the read pool, because it would delay the lookups of other clients.
const MAX_POOLED_KEYS: usize = 32;

pub(super) fn is_small(reads: &ReadSet) -> bool {
    reads.spans().next().is_none() && reads.keys().nth(MAX_POOLED_KEYS).is_none()
}

/// The result of deleting some keys of a range.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, serde::Serialize, serde::Deserialize)]
#[debug("DeleteRangeResult({keys} keys, more: {}, {done:?})", next.is_some())]
pub struct DeleteRangeResult {
    pub keys: usize,
    /// The key at which to continue; `None` if the range is empty now.
    pub next: Option<Bytes>,
    /// The committed write, or `None` if there was nothing to delete.
    pub done: Option<CommittedWrite>,
}

impl DeleteRangeResult {
    /// The result for a repeated request. The server does not remember which keys the first attempt deleted. So the
    /// client has to continue at the start of the range.
    fn repeated(start: &[u8], done: CommittedWrite) -> Self {
        Self { keys: 0, next: Some(Bytes::copy_from_slice(start)), done: Some(done) }
    }
}

impl Coordinator {
    /// Proposes a write and waits until it is applied. The caller has checked the size limits of the write.
    pub async fn write(&self, request: WriteRequest) -> Result<CommittedWrite, WriteError> {
        self.check_admission(DiskUse::Writes(&request.mutations))?;
        if request.reads.is_none() && request.conditions.is_empty() {
            return self.propose_write(request.request_id, (None, None), request.mutations).await;
        }
        // Box this large future, so that the future of a plain write stays small.
        Box::pin(self.read_and_write(request)).await
    }

    async fn read_and_write(&self, request: WriteRequest) -> Result<CommittedWrite, WriteError> {
        let mut first_expiry = None;
        if let Some(reads) = &request.reads {
            let (summary, limit) = (self.summarize_read_set(reads).await?, self.limits.validated_rows);
            // Every member has to check all rows of the read set while it applies the write. So reject a read
            // set with too many rows. A request that was already applied still gets its original result.
            if summary.rows >= limit {
                return self
                    .look_up_result(request.request_id, KeySet::Writes(&request.mutations))
                    .await?
                    .ok_or(WriteError::TooMuchRead { limit });
            }
            first_expiry = summary.earliest_expiry;
        }
        if !request.conditions.is_empty() {
            return self.write_on_conditions(request, first_expiry).await;
        }
        let WriteRequest { request_id, reads, mutations, .. } = request;
        self.write_after_reads(request_id, (reads, first_expiry), mutations).await
    }

    /// Proposes a write. An earlier attempt of the request may have succeeded. If a value in the read set has expired
    /// since then, the proposer reports a conflict. This function then returns the result of the earlier attempt
    /// instead.
    async fn write_after_reads(
        &self,
        request_id: Option<RequestId>,
        (reads, first_expiry): (Option<ReadSet>, Option<ValueExpiry>),
        mutations: Mutations,
    ) -> Result<CommittedWrite, WriteError> {
        let done = self.propose_write(request_id, (reads, first_expiry.clone()), mutations.clone()).await;
        let now = self.oracle.clock().now();
        if !matches!(done, Err(WriteError::Conflict { .. }))
            || !first_expiry.is_some_and(|first_expiry| expiry::is_expired(first_expiry.at, now))
        {
            return done;
        }
        self.look_up_result(request_id, KeySet::Writes(&mutations)).await?.map_or(done, Ok)
    }

    /// Proposes a write. If a prepared transaction protects one of its keys, the write waits and is proposed again.
    async fn propose_write(
        &self,
        request_id: Option<RequestId>,
        basis: (Option<ReadSet>, Option<ValueExpiry>),
        mutations: Mutations,
    ) -> Result<CommittedWrite, WriteError> {
        loop {
            match self.proposer.write(request_id, basis.clone(), mutations.clone()).await {
                Err(WriteError::Prepared(id)) => self.reads.wait_until_settled(&[id]).await?,
                result => return result,
            }
        }
    }

    /// Proposes a command that needs no timestamp, and waits until it is applied.
    pub async fn propose(&self, command: &Command) -> Result<CommandAnswer, WriteError> {
        let bytes = match command {
            Command::Ownership(elastickv_fsm::OwnershipCommand::Import { writes, .. }) => {
                self.check_admission(DiskUse::Grows)?;
                writes.encoded_len()
            }
            Command::Ownership(elastickv_fsm::OwnershipCommand::Restore { mutations, .. }) => {
                mutations.encoded_len()
            }
            _ => 0,
        };
        for _ in 0..MAX_ATTEMPTS {
            let term = self.reads.wait_for_leadership().await?;
            if !self.group.has_log_space_for(bytes + WRITE_OVERHEAD_BYTES) {
                return Err(WriteError::StorageFull);
            }
            let (sender, answer) = tokio::sync::oneshot::channel();
            self.group.propose(term, command, Box::new(move |result| drop(sender.send(result)))).await;
            match answer.await.map_err(|_| WriteError::OutcomeUnknown)??.result {
                CommandAnswer::WrongForm(_) => {}
                answer => return Ok(answer),
            }
        }
        Err(WriteError::Busy)
    }

    /// The result of an earlier attempt of a request. If the group no longer serves `keys`, another group may have
    /// committed that attempt. If the attempt is still staged, this function waits for its outcome.
    pub async fn look_up_result(
        &self,
        request: Option<RequestId>,
        keys: KeySet<'_>,
    ) -> Result<Option<CommittedWrite>, WriteError> {
        self.reads.wait_for_leadership().await?;
        let staged = self.group.with_state(|state| state.transactions.staged_for(request?));
        self.reads.wait_until_settled(staged.as_slice()).await?;
        let read = self.reads.single_read(KeySet::NONE, ReadAt::Newest, Consistency::Linearizable).await?;
        read.check_owner(keys)?;
        self.earlier_result(&read, request)
    }

    /// Summarizes the read set of a write, and ensures that the write gets a higher timestamp than its reads.
    pub(super) async fn summarize_read_set(&self, reads: &ReadSet) -> Result<ReadSummary, ReadFailure> {
        self.reads.order_writes_after(reads.at()).await?;
        let point =
            self.reads.single_read_point(KeySet::Reads(reads), ReadAt::Newest, Consistency::Stale).await?;
        let is_small = is_small(reads);
        let (reads, limit) = (reads.clone(), self.limits.validated_rows);
        let summarize = move || {
            let read = point.open_for(KeySet::Reads(&reads))?;
            let spans = reads.spans().map(|span| (span.start, span.end));
            Ok(summarize_reads(&read.rows(), spans, reads.keys(), reads.at(), limit)?)
        };
        if is_small { self.look_up(summarize).await } else { task::in_place(summarize) }
    }

    /// `first_expiry` is the earliest expiry in the read set.
    async fn write_on_conditions(
        &self,
        request: WriteRequest,
        first_expiry: Option<ValueExpiry>,
    ) -> Result<CommittedWrite, WriteError> {
        let WriteRequest { request_id, reads, conditions, mutations } = request;
        let at = reads.as_ref().map_or(ReadAt::Newest, |reads| ReadAt::Timestamp(reads.at()));
        let (keys, mut checks) = (conditions::keys(&conditions), 0);
        loop {
            let read = self.reads.repeatable_read(KeySet::Keys(&keys), at, Consistency::Linearizable).await?;
            read.check_owner(KeySet::Writes(&mutations))?;
            // Look for an earlier attempt first. Its changes may have made the conditions false.
            if let Some(done) = self.earlier_result(&read, request_id)? {
                return Ok(done);
            }
            let check = || conditions::check(&read.rows(), read.at, &conditions, reads.as_ref());
            let (read_set, conditions_expiry) = task::in_place(check)?;
            let basis = (Some(read_set), ValueExpiry::earliest(first_expiry.clone(), conditions_expiry));
            checks += 1;
            match self.write_after_reads(request_id, basis, mutations.clone()).await {
                Err(WriteError::Conflict { .. }) if reads.is_none() && checks < MAX_CONDITION_CHECKS => {}
                other => return other,
            }
        }
    }

    /// The result of an earlier attempt of this request. Fails if the request is so old that its result may
    /// have been deleted.
    fn earlier_result(
        &self,
        read: &TimestampedView,
        request: Option<RequestId>,
    ) -> Result<Option<CommittedWrite>, WriteError> {
        let Some(request) = request else { return Ok(None) };
        if let Some(CommitPosition { commit_ts, index }) = self.reads.first_result(read, &request)? {
            return Ok(Some(CommittedWrite { index, commit_ts, repeated: true }));
        }
        let Some(created) = request_created_at(&request) else { return Ok(None) };
        match check_request_age(created, read.applied().state.horizon, self.oracle.clock().now()) {
            Ok(()) => Ok(None),
            Err(rejection) => WriteError::from_rejection(rejection).map_or(Ok(None), Err),
        }
    }

    /// Deletes the first keys of a range, at most as many as one write can contain.
    pub async fn delete_range(
        &self,
        request_id: Option<RequestId>,
        start: &[u8],
        end: &[u8],
    ) -> Result<DeleteRangeResult, WriteError> {
        self.check_admission(DiskUse::Frees)?;
        let read = self
            .reads
            .single_read(KeySet::Span(KeySpan { start, end }), ReadAt::Newest, Consistency::Linearizable)
            .await?;
        if let Some(done) = self.earlier_result(&read, request_id)? {
            return Ok(DeleteRangeResult::repeated(start, done));
        }
        let keys = NonZeroUsize::new(self.limits.write_mutations).unwrap_or(NonZeroUsize::MIN);
        let limit = DeleteRangeLimit { keys, bytes: self.limits.page_bytes, visited: MAX_VISITED_ROWS };
        let page =
            task::in_place(|| read.rows().deletable_keys(start, end, limit)).map_err(ReadFailure::from)?;
        drop(read);
        if page.keys.is_empty() {
            return Ok(DeleteRangeResult { keys: 0, next: page.next, done: None });
        }
        let deletions = Mutations::of(page.keys.iter().map(|key| Mutation::Delete { key }));
        let deletions = deletions.map_err(|error| WriteError::Damaged(error.to_string()))?;
        let done = self.propose_write(request_id, (None, None), deletions).await?;
        Ok(match done.repeated {
            true => DeleteRangeResult::repeated(start, done),
            false => DeleteRangeResult { keys: page.keys.len(), next: page.next, done: Some(done) },
        })
    }
}
