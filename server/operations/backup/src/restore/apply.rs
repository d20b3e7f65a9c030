//! The part of a restore that runs on the leader of each group.
//!
//! The leader reads an object from the target, and proposes its rows in small log entries. The rows are new versions of
//! their keys. The older versions stay in the store, so an undo needs no copy of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_fsm::{Mutation, Mutations, OwnershipCommand, RangeRejection};
use elastickv_mvcc::{RowReader, Selection};
use elastickv_ranges::{StoredRows, mover};
use elastickv_repository::{BackupError, BackupRow, DataObject, ErrorKind, Result};
use elastickv_store::{Call, Group, Procedure, StoreError};
use elastickv_txn::{DiskUse, ReadFailure, WriteError};
use elastickv_types::key_spaces::NAME_SECRET;
use elastickv_types::{GroupId, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::export::{PAGE_BYTES, page_limits, read, row};
use crate::retry::group_unavailable;
use crate::service::Backups;
use crate::target::BackupRef;

/// The writes of clients to other keys wait while a group applies one entry.
const ENTRY_ROWS: usize = 4096;

/// Makes a group stop serving keys. Idempotent.
pub(super) struct BlockKeys;

#[derive(Serialize, Deserialize)]
pub(super) struct BlockedKeys {
    /// The keys of the restore that the group owns.
    pub spans: SpanSet,
    /// The step at which an interrupted restore continues.
    pub step: u64,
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

/// Garbage collection pauses during a restore, so versions below the oldest readable timestamp are still there.
fn all_rows(stored: &StoredRows) -> RowReader<'_> {
    RowReader { oldest: Timestamp::ZERO, ..stored.rows() }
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
                step: ownership.restore.as_ref().map_or(0, |restore| restore.step),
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

/// Applies one object of a backup, or undoes a restore. Idempotent.
pub(super) struct ApplyStep(pub Arc<Backups>);

#[derive(Serialize, Deserialize)]
pub(super) struct RestoreStep {
    pub id: Timestamp,
    pub number: u64,
    pub commit_ts: Timestamp,
    pub spans: SpanSet,
    /// `None` undoes all earlier steps.
    pub source: Option<StepSource>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StepSource {
    pub backup: BackupRef,
    pub object: DataObject,
    /// An object of the full copy also deletes the keys that it lacks.
    pub is_full: bool,
    pub at: Timestamp,
    pub allowed_references: Option<SpanSet>,
}

impl Procedure for ApplyStep {
    const NAME: &'static str = "restore.apply";
    type Request = RestoreStep;
    type Response = Result<()>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        step: &RestoreStep,
    ) -> Result<Result<()>, StoreError> {
        group.wait_for_leadership().await?;
        let writer = StepWriter { backups: &self.0, group, step };
        let applied = match &step.source {
            Some(source) => writer.apply(source).await,
            None => writer.undo().await,
        };
        Ok(applied.map_err(|error| self.0.here(error)))
    }
}

struct StepWriter<'a> {
    backups: &'a Backups,
    group: &'a Group,
    step: &'a RestoreStep,
}

impl StepWriter<'_> {
    async fn apply(&self, source: &StepSource) -> Result<()> {
        let rows = self.backups.open(&source.backup).await?.read_rows(&source.object).await?;
        let rows =
            rows.into_iter().filter(|row| row.commit_ts <= source.at && self.step.spans.contains(&row.key));
        // The newest version of a key comes last here, and replaces the others.
        let mut wanted = BTreeMap::from_iter(rows.rev().map(|row| (row.key.clone(), row)));
        wanted.values().try_for_each(|row| self.check_reference(source, row))?;
        if source.is_full {
            self.reconcile(source, &mut wanted).await?;
        }
        self.group.check_admission(DiskUse::Grows).map_err(|error| self.failed(WriteError::from(error)))?;
        self.write(wanted.into_values().collect()).await
    }

    /// Deletes the stored keys that `wanted` lacks, and removes from `wanted` the rows that are already stored.
    async fn reconcile(&self, source: &StepSource, wanted: &mut BTreeMap<Bytes, BackupRow>) -> Result<()> {
        let commit_ts = self.step.commit_ts;
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let current;
            (current, next) =
                self.select(Selection::Values { at: commit_ts, unexpired_at: commit_ts }, &from)?;
            let mut deletions = Vec::new();
            for row in current {
                self.check_reference(source, &row)?;
                match wanted.get(&row.key) {
                    None => deletions.push(BackupRow { value: None, ..row }),
                    Some(same) if (&same.value, same.expire_at) == (&row.value, row.expire_at) => {
                        wanted.remove(&row.key);
                    }
                    Some(_) => {}
                }
            }
            self.write(deletions).await?;
        }
        Ok(())
    }

    /// Fails if a Redis row depends on a row that the restore does not include.
    fn check_reference(&self, source: &StepSource, row: &BackupRow) -> Result<()> {
        let (Some(allowed), Some(value)) = (&source.allowed_references, &row.value) else { return Ok(()) };
        if (self.backups.parts.formats.referenced_row)(&row.key, value)
            .is_some_and(|other| !allowed.contains(&other))
        {
            return Err(ErrorKind::RestoreRefused.with(
                "MOVE or SWAPDB has moved a large collection to or from another database; restore both databases together",
            ));
        }
        Ok(())
    }

    /// Gives each row of the restore the value that its key had before.
    async fn undo(&self) -> Result<()> {
        let commit_ts = self.step.commit_ts;
        let before = self.step.commit_ts.previous();
        // After this entry, no delayed step can write.
        self.propose(Mutations::default()).await?;
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let mut written;
            (written, next) = self.select(Selection::Changes { after: before, up_to: commit_ts }, &from)?;
            while !written.is_empty() {
                let earlier = read(self.group, |stored| {
                    let mut rows = Vec::new();
                    let mut bytes = 0;
                    while bytes < PAGE_BYTES
                        && let Some(BackupRow { key, .. }) = written.pop()
                    {
                        let found = all_rows(stored).get(&key, before)?;
                        let expire_at = found.as_ref().map_or(0, |found| found.expire_at);
                        let row =
                            BackupRow { key, commit_ts, expire_at, value: found.map(|found| found.value) };
                        bytes += row.bytes();
                        rows.push(row);
                    }
                    Ok(rows)
                })?;
                self.write(earlier).await?;
            }
        }
        Ok(())
    }

    fn select(&self, selection: Selection, from: &Bytes) -> Result<(Vec<BackupRow>, Option<Bytes>)> {
        let page = read(self.group, |stored| {
            // The group may still have rows of keys that have moved away.
            let spans = self.step.spans.without(&stored.state().ownership.garbage);
            Ok(all_rows(stored).select(&spans, selection, from, page_limits(PAGE_BYTES))?)
        })?;
        Ok((page.versions.into_iter().map(row).collect(), page.next))
    }

    async fn write(&self, rows: Vec<BackupRow>) -> Result<()> {
        let mut rest = rows.as_slice();
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |row: &&BackupRow| {
                bytes += row.bytes();
                bytes <= PAGE_BYTES
            };
            // A row above the size limit gets an entry of its own.
            let count = rest.iter().take(ENTRY_ROWS).take_while(fits).count().max(1);
            let (entry, later) = rest.split_at(count);
            let mutations = entry.iter().map(|BackupRow { key, value, expire_at, .. }| match value {
                Some(value) => Mutation::Put { key, value, expire_at: *expire_at },
                None => Mutation::Delete { key },
            });
            self.propose(Mutations::of(mutations).map_err(|error| ErrorKind::BackupAltered.with(error))?)
                .await?;
            rest = later;
        }
        Ok(())
    }

    async fn propose(&self, mutations: Mutations) -> Result<()> {
        let RestoreStep { id, number: step, commit_ts, .. } = *self.step;
        let proposed =
            mover::propose_here(self.group, OwnershipCommand::Restore { id, step, commit_ts, mutations })
                .await;
        match proposed.map_err(|error| self.failed(error))? {
            // A group that has never stopped serving the keys has nothing to undo.
            Err(RangeRejection::RestoreNotRunning) if self.step.source.is_none() => Ok(()),
            answer => answer.map_err(|rejection| rejected(self.group.id(), rejection)),
        }
    }

    fn failed(&self, cause: impl std::fmt::Display) -> BackupError {
        group_unavailable(self.group.id(), cause)
    }
}
