//! Erases overwritten and deleted values from the files.
//!
//! An overwritten value stays in a table until that table is compacted and no view uses it. Erasing therefore has these
//! steps:
//!
//! 1. Wait until all older views and scans are closed, and flush the memtables.
//! 2. Compact all tables of each keyspace into new tables without the overwritten values
//!    ([`super::full_compaction`]).
//! 3. Wait until the old tables and the dead value files are removed.
//!
//! Other tasks keep reading and writing during all steps. The erasure does not cover values that these tasks overwrite.
//! The same compaction can also rewrite values, so that each value is read and written only once. Value files are
//! rewritten one by one.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use lsm_tree::AbstractTree;

use super::full_compaction::FullCompaction;
use super::levels::TableIds;
use super::store::LsmStore;
use super::tree::KeyspaceTree;
use crate::{Cancellation, CancellationCheck, EngineError, Result, SharedValueRewriter};

const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// How much free space a compaction requires. It writes the new tables before it deletes the old tables.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SpacePolicy {
    /// Start only if there is space for a second copy of the largest keyspace.
    RequireFullCopy,
    /// Start even if space is low, and stop when the space runs out.
    BestEffort,
}

impl LsmStore {
    /// Runs all steps of an erasure. Each wait has a deadline, but the compaction has none.
    pub(super) fn erase(
        self: &Arc<Self>,
        cancellation: CancellationCheck<'_>,
        rewriter: Option<SharedValueRewriter>,
        space_policy: SpacePolicy,
    ) -> Result<()> {
        let _erasing = self.erasing.lock();
        // Views that have closed by now may have kept the tables of an earlier attempt on the disk.
        self.record_compactions()?;
        self.disk_reserve.require(0)?;
        let start = self.sequence.next() + 1;
        self.wait_until(cancellation, || {
            let mut views = self.views.lock().count_before(start);
            // A scan opens before its view closes, so the scans are counted last.
            views += self.trees().values().map(|tree| tree.scans.lock().count_before(start)).sum::<usize>();
            Ok((views > 0).then(|| format!("{views} open views")))
        })?;
        self.flush()?;
        if space_policy == SpacePolicy::RequireFullCopy {
            let largest = self.trees().values().map(|tree| tree.lsm.disk_space()).max();
            self.disk_reserve.require(largest.unwrap_or_default())?;
        }
        let dead_values: Vec<_> =
            self.trees().values().map(|tree| (tree.id, tree.values.list().dead)).collect();
        let old_tables = self.compact_all(cancellation, rewriter.clone()).and_then(|old_tables| {
            rewriter.map_or(Ok(()), |rewriter| self.rewrite_value_files(cancellation, &rewriter))?;
            Ok(old_tables)
        });
        // A compaction rewrites values without a write, so the cache cannot notice these changes by itself.
        self.row_cache.invalidate_before(self.sequence.next() + 1);
        self.start_compaction();
        let old_tables = old_tables?;
        // The last step frees disk space, so it continues even if the caller cancels because space is low.
        let finishing = || match cancellation() {
            Cancellation::Requested if space_policy == SpacePolicy::BestEffort => Cancellation::NotRequested,
            other => other,
        };
        self.wait_until(&finishing, || {
            self.record_compactions()?;
            self.remaining_files(&old_tables, &dead_values)
                .map_err(|error| self.context.system("listing its files", &error))
        })
    }

    /// Compacts all keyspaces. Returns the tables that must be removed, by the id of their keyspace.
    fn compact_all(
        &self,
        cancellation: CancellationCheck<'_>,
        rewriter: Option<SharedValueRewriter>,
    ) -> Result<Vec<(u64, TableIds)>> {
        let is_rewriting = rewriter.is_some();
        self.control.set_erasing_cancelled(false);
        self.control.set_rewriter(rewriter);
        let trees = self.trees();
        let compact =
            |tree: &Arc<KeyspaceTree>| match (FullCompaction { store: self, tree, cancellation }).run() {
                // All files of a dropped keyspace are removed anyway.
                Err(_) if tree.is_dropped() => Ok((tree.id, TableIds::new())),
                old_tables => Ok((tree.id, old_tables?)),
            };
        let old_tables = trees.values().map(compact).collect();
        self.control.set_rewriter(None);
        if is_rewriting && cancellation() != Cancellation::StoreClosing {
            // Wait for background compactions that still rewrite values.
            self.trees().values().for_each(|tree| drop(tree.compaction_lock.lock()));
        }
        old_tables
    }

    fn rewrite_value_files(
        &self,
        cancellation: CancellationCheck<'_>,
        rewriter: &SharedValueRewriter,
    ) -> Result<()> {
        for tree in self.trees().values() {
            for number in tree.values.numbers().map_err(|error| self.value_error(&error))? {
                self.check_cancelled(cancellation)?;
                while let Some(delay) = Some(rewriter.throttle_delay()).filter(|delay| !delay.is_zero()) {
                    std::thread::sleep(delay.min(CHECK_INTERVAL));
                    self.check_cancelled(cancellation)?;
                }
                let rewritten = tree
                    .values
                    .rewrite(number, |key, value| rewriter.rewrite(tree.name.as_str(), key, value));
                rewritten.map_err(|error| self.value_error(&error))?;
            }
        }
        Ok(())
    }

    /// Describes the old tables, dead value files and dropped keyspaces that are still on the disk.
    fn remaining_files(
        &self,
        old_tables: &[(u64, TableIds)],
        dead_values: &[(u64, Vec<u64>)],
    ) -> io::Result<Option<String>> {
        for tree in self.trees().values() {
            let (dead, old) = (tree.values.list().dead, dead_values.iter().find(|(id, _)| *id == tree.id));
            if old.is_some_and(|(_, old)| old.iter().any(|number| dead.binary_search(number).is_ok())) {
                return Ok(Some(format!("value files of {} to be removed", tree.name)));
            }
            let Some((_, old)) = old_tables.iter().find(|(id, _)| *id == tree.id) else { continue };
            let left = tree.unlisted_tables()?.intersection(old).count();
            if left > 0 {
                return Ok(Some(format!("{left} tables of {} to be removed", tree.name)));
            }
        }
        let dropped = self.unlisted_keyspaces()?.len();
        Ok((dropped > 0).then(|| format!("{dropped} dropped keyspaces to be removed")))
    }

    /// Polls `waits_for` until it returns `None`.
    fn wait_until(
        &self,
        cancellation: CancellationCheck<'_>,
        waits_for: impl Fn() -> Result<Option<String>>,
    ) -> Result<()> {
        let deadline = self.options.clock.now().after(self.options.erase_deadline);
        loop {
            self.check_cancelled(cancellation)?;
            let Some(reason) = waits_for()? else { return Ok(()) };
            if self.options.clock.now() >= deadline {
                return Err(self.context.timed_out(reason));
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    pub(super) fn check_cancelled(&self, cancellation: CancellationCheck<'_>) -> Result<()> {
        match cancellation() {
            Cancellation::NotRequested => Ok(()),
            Cancellation::Requested | Cancellation::StoreClosing => {
                Err(EngineError::Cancelled { dir: self.context.0.to_string() })
            }
        }
    }
}
