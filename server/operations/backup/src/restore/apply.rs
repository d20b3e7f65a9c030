//! The commands that the leader of a group proposes for a restore.
//!
//! The rows are new versions of their keys. The older versions stay in the store, so an undo needs no copy of them.

use bytes::Bytes;
use elastickv_fsm::{Mutation, Mutations, OwnershipCommand, RangeRejection, Restoring};
use elastickv_mvcc::RowError;
use elastickv_mvcc::Selection;
use elastickv_ranges::mover;
use elastickv_repository::{BackupError, BackupRow, ErrorKind, Result};
use elastickv_store::{Call, Group, Procedure, StoreError};
use elastickv_txn::{DiskUse, ReadFailure, WriteError};
use elastickv_types::key_spaces::NAME_SECRET;
use elastickv_types::{GroupId, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::cluster_rows::{all_rows, read_page};
use crate::export::{PAGE_BYTES, read};
use crate::retry::group_unavailable;

/// A group rejects delayed entries of an earlier step.
const WRITE_STEP: u64 = 0;
const UNDO_STEP: u64 = 1;
/// The writes of clients to other keys wait while a group applies one entry.
const ENTRY_ROWS: usize = 4096;

/// Makes a group stop serving keys. Idempotent.
pub(super) struct BlockKeys;

#[derive(Serialize, Deserialize)]
pub(super) struct BlockedKeys {
    /// The keys of the restore that the group owns.
    pub spans: SpanSet,
    /// At or above all reads of the keys.
    pub now: Timestamp,
    pub name_secret: Option<Bytes>,
}

fn rejected(group: GroupId, rejection: RangeRejection) -> BackupError {
    match rejection {
        RangeRejection::RestoreNotRunning => ErrorKind::BackupCancelled.with(rejection),
        _ => group_unavailable(group, rejection),
    }
}

impl Procedure for BlockKeys {
    const NAME: &'static str = "restore.block";
    type Request = (Timestamp, SpanSet);
    type Response = Result<BlockedKeys>;

    async fn execute(
        &self,
        Call { router, group, .. }: Call<'_>,
        (id, spans): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        if group.id() != GroupId::CONTROL {
            router.groups().encrypt_new_group(group).await?;
        }
        let command = OwnershipCommand::BeginRestore { id: *id, spans: spans.clone() };
        if let Err(rejection) = mover::propose_here(group, command).await? {
            return Ok(Err(rejected(group.id(), rejection)));
        }
        let blocked = read(group, |stored| {
            for span in spans.iter() {
                if !stored.transactions_in(span)?.is_empty() {
                    return Ok(None);
                }
            }
            let ownership = &stored.state().ownership;
            let now = stored.state().last_commit_ts;
            let has_secret = spans.contains(NAME_SECRET) && ownership.owned.contains(NAME_SECRET);
            let secret = if has_secret { all_rows(stored).get(NAME_SECRET, Timestamp::MAX)? } else { None };
            Ok(Some(BlockedKeys {
                spans: ownership.owned.intersection(spans),
                now,
                name_secret: secret.map(|found| found.value),
            }))
        });
        let now = group.leader_time().await.map_err(ReadFailure::from)?;
        Ok(match blocked {
            Ok(Some(blocked)) => Ok(BlockedKeys { now: now.max(blocked.now), ..blocked }),
            Ok(None) => Err(group_unavailable(group.id(), "an unfinished transaction uses the keys")),
            Err(error) => Err(error),
        })
    }
}

/// Gives each row of a restore the value that its key had before. Idempotent.
pub(super) struct UndoRestore;

impl Procedure for UndoRestore {
    const NAME: &'static str = "restore.undo";
    type Request = Timestamp;
    type Response = Result<()>;

    async fn execute(&self, Call { group, .. }: Call<'_>, id: &Timestamp) -> Result<Result<()>, StoreError> {
        group.wait_for_leadership().await?;
        Ok(match RestoreWriter::undo(group, *id).await {
            // A group that does not block the keys has nothing to undo.
            Err(error) if error.kind == ErrorKind::BackupCancelled => Ok(()),
            undone => undone,
        })
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct RestoreWriter {
    pub id: Timestamp,
    pub commit_ts: Timestamp,
}

impl RestoreWriter {
    pub(crate) async fn write(self, group: &Group, rows: &[BackupRow]) -> Result<()> {
        if rows.iter().any(|row| row.value.is_some()) {
            let admitted = group.check_admission(DiskUse::Grows).map_err(WriteError::from);
            admitted.map_err(|error| group_unavailable(group.id(), error))?;
        }
        self.propose_rows(group, WRITE_STEP, rows).await
    }

    async fn undo(group: &Group, id: Timestamp) -> Result<()> {
        // After this entry, no delayed call can write.
        Self { id, commit_ts: id }.propose(group, UNDO_STEP, Mutations::default()).await?;
        let running =
            group.handle().with_state(|state| state.ownership.restore.clone()).filter(|it| it.id == id);
        let Some(Restoring { spans, commit_ts: Some(commit_ts), .. }) = running else { return Ok(()) };
        let before = commit_ts.previous();
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let mut written;
            (written, next) =
                read_page(group, &spans, Selection::Changes { after: before, up_to: commit_ts }, &from)?;
            while !written.is_empty() {
                let earlier = read(group, |stored| {
                    let mut rows = Vec::new();
                    let mut bytes = 0;
                    while bytes < PAGE_BYTES
                        && let Some(BackupRow { key, .. }) = written.pop()
                    {
                        let found = match all_rows(stored).get(&key, before) {
                            // There is nothing to return to, so the restored value stays.
                            Err(RowError::Lost) => continue,
                            found => found?,
                        };
                        let expire_at = found.as_ref().map_or(0, |found| found.expire_at);
                        let row =
                            BackupRow { key, commit_ts, expire_at, value: found.map(|found| found.value) };
                        bytes += row.bytes();
                        rows.push(row);
                    }
                    Ok(rows)
                })?;
                Self { id, commit_ts }.propose_rows(group, UNDO_STEP, &earlier).await?;
            }
        }
        Ok(())
    }

    async fn propose_rows(self, group: &Group, step: u64, rows: &[BackupRow]) -> Result<()> {
        let entries =
            Vec::from_iter(rows.chunks(ENTRY_ROWS).flat_map(|rows| BackupRow::batches(rows, PAGE_BYTES)));
        for entry in entries {
            let mutations =
                Mutations::of(entry.iter().map(|BackupRow { key, value, expire_at, .. }| match value {
                    Some(value) => Mutation::Put { key, value, expire_at: *expire_at },
                    None => Mutation::Delete { key },
                }));
            self.propose(group, step, mutations.map_err(|error| ErrorKind::RestoreRefused.with(error))?)
                .await?;
        }
        Ok(())
    }

    async fn propose(self, group: &Group, step: u64, mutations: Mutations) -> Result<()> {
        let Self { id, commit_ts } = self;
        let proposed =
            mover::propose_here(group, OwnershipCommand::Restore { id, step, commit_ts, mutations }).await;
        proposed
            .map_err(|error| group_unavailable(group.id(), error))?
            .map_err(|rejection| rejected(group.id(), rejection))
    }
}
