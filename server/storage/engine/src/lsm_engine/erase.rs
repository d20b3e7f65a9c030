//! Erases overwritten and deleted values from the files, and can rewrite the other values on the way.
//!
//! 1. Wait until all older views are closed, and flush the memtables.
//! 2. Move the entries of each level into the next one. An old value is dropped when its successor reaches it.
//! 3. Rewrite the tables of the last level and the value files, if any of their values changes, or if the files
//!    are not encrypted with the current key.
//! 4. Wait until the old files are removed.
//!
//! Background compactions run between the steps. They cannot undo the progress, because entries only move down.

use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::{file_encryption, task};

use super::compaction::Source;
use super::entries::Entry;
use super::levels::{LAST_LEVEL, Table};
use super::manifest;
use super::store::LsmStore;
use super::tree::{KeyspaceTree, TABLES};
use super::value_files::StoredValue;
use crate::{CancellationCheck, EngineError, KeyRange, KeyspaceName, LOST_VALUE, Result, ValueRewriter};

const CHECK_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Erasure<'a> {
    pub(super) store: &'a Arc<LsmStore>,
    pub(super) is_cancelled: CancellationCheck<'a>,
    pub(super) rewriter: Option<&'a dyn ValueRewriter>,
}

impl Erasure<'_> {
    /// Each wait has a deadline, but the compactions have none.
    pub(super) fn run(&self, is_wanted: impl Fn(&KeyspaceName) -> bool) -> Result<()> {
        let store = self.store;
        let _erasing = super::lock_for_long(&store.erasing);
        let start = store.sequence.next() + 1;
        self.wait_until(|| {
            let views = store.views.lock().count_before(start);
            Ok((views > 0).then(|| format!("{views} open views")))
        })?;
        store.flush()?;
        let mut trees = self.store.keyspace_trees().into_iter().filter(|tree| is_wanted(&tree.name));
        let compacted = trees.try_for_each(|tree| {
            self.move_down(&tree, |_| true)?;
            self.rewrite_the_rest(&tree)
        });
        // The values have changed without a write, so the cache cannot notice it.
        store.row_cache.invalidate_before(store.sequence.next() + 1);
        store.start_compaction();
        compacted?;
        if file_encryption::is_outdated(&*store.options.files, &store.dir.join(manifest::FILE)) {
            store.change(|| store.commit(|_| {}))?;
        }
        let unused_files = || {
            self.unused_files()
                .map_err(|error| store.context.unreadable(format!("listing its files: {error}")))
        };
        let old_files = unused_files()?;
        self.wait_until(|| {
            store.remove_dead_values()?;
            let left = unused_files()?.intersection(&old_files).count();
            Ok((left > 0).then(|| format!("{left} files to be removed")))
        })
    }

    /// Moves only the tables that hide other entries.
    pub(super) fn reclaim_space(&self) -> Result<()> {
        let has_garbage = |table: &Table| table.file.info.garbage_bytes > 0 || table.is_partly_moved();
        let trees = self.store.keyspace_trees();
        // Each part may free the space that another one lacks, so a failure does not end the work. The last levels come
        // first, because they free space at once.
        let mut result = Ok(());
        for tree in &trees {
            for level in (0..LAST_LEVEL).rev() {
                result = result.and(self.compact_level(tree, level, has_garbage));
            }
        }
        result = result.and(self.store.flush());
        for tree in &trees {
            let is_worthwhile = self.store.levels_of(tree).tables().any(has_garbage);
            if is_worthwhile {
                result = result.and(self.move_down(tree, has_garbage));
            }
        }
        result
    }

    fn move_down(&self, tree: &Arc<KeyspaceTree>, is_wanted: fn(&Table) -> bool) -> Result<()> {
        let flushed = self.store.levels_of(tree).all_flushed();
        if let Some(flushed) = flushed {
            while self.step(tree, flushed)? {}
        }
        (0..LAST_LEVEL).try_for_each(|level| self.compact_level(tree, level, is_wanted))
    }

    /// Passes over the keys of a level once.
    fn compact_level(
        &self,
        tree: &Arc<KeyspaceTree>,
        level: usize,
        is_wanted: fn(&Table) -> bool,
    ) -> Result<()> {
        let Some(end) = self.store.levels_of(tree).level(level).0.last().map(|table| table.last().clone())
        else {
            return Ok(());
        };
        let mut rest = KeyRange { start: Bound::Unbounded, end: Bound::Included(end.clone()) };
        while !rest.is_empty() {
            self.throttle(|| false)?;
            self.wait_until(|| {
                Ok(self.store.do_views_keep_much_space(tree)?.then(|| "open views".to_owned()))
            })?;
            let compacting = tree.lock_for_compaction();
            let next = |rest: &KeyRange| {
                self.store
                    .levels_of(tree)
                    .level(level)
                    .overlapping(rest)
                    .iter()
                    .find(|table| is_wanted(table))
                    .cloned()
            };
            let Some(table) = next(&rest) else { break };
            let source = Source::Table { level, id: table.id() };
            self.store
                .compact_step(tree, &compacting, source, &|entries| self.rewrite_entries(tree, entries))?;
            match next(&rest).filter(|remainder| remainder.id() == table.id() && level < LAST_LEVEL) {
                Some(remainder) if rest.starts_after(&remainder.start) => {}
                Some(remainder) => rest.start = Bound::Included(remainder.start),
                None => rest.start = Bound::Excluded(table.last().clone()),
            }
        }
        self.finish_table_at(tree, level, &end)
    }

    /// A background compaction may have extended the last table beyond `end`. Its file still has the moved entries.
    fn finish_table_at(&self, tree: &Arc<KeyspaceTree>, level: usize, end: &Bytes) -> Result<()> {
        let is_unfinished = |table: &&Table| table.file.info.first <= *end && table.start > *end;
        let id = self.store.levels_of(tree).level(level).0.iter().find(is_unfinished).map(Table::id);
        while let Some(id) = id
            && self.step(tree, Source::Table { level, id })?
        {}
        Ok(())
    }

    fn step(&self, tree: &Arc<KeyspaceTree>, source: Source) -> Result<bool> {
        self.throttle(|| false)?;
        self.store.compact_step(tree, &tree.lock_for_compaction(), source, &|entries| {
            self.rewrite_entries(tree, entries)
        })
    }

    fn rewrite_entries(&self, tree: &KeyspaceTree, entries: &mut [Entry]) -> Result<bool> {
        self.check_cancelled()?;
        let Some(rewriter) = self.rewriter else { return Ok(false) };
        let mut has_changed = false;
        for entry in entries {
            if !rewriter.throttle_delay().is_zero() && !tree.has_waiting_compaction() {
                self.throttle(|| tree.has_waiting_compaction())?;
            }
            if let Some(StoredValue::Inline(value)) = entry.value.clone().map(StoredValue::decode)
                && let Some(changed) = rewriter.rewrite(tree.name.as_str(), &entry.key, &value)
            {
                entry.value = Some(StoredValue::Inline(changed).encode());
                has_changed = true;
            }
        }
        Ok(has_changed)
    }

    fn rewrite_the_rest(&self, tree: &Arc<KeyspaceTree>) -> Result<()> {
        if self.rewriter.is_some() {
            self.compact_level(tree, LAST_LEVEL, |_| true)?;
        } else {
            self.compact_level(tree, LAST_LEVEL, |table| table.file.is_outdated())?;
            if !tree
                .values
                .has_outdated_file()
                .map_err(|error| tree.context.unreadable(format!("listing its files: {error}")))?
            {
                return Ok(());
            }
        }
        let rewrite = |key: &Bytes, number, value: Bytes| {
            let changed =
                self.rewriter.and_then(|rewriter| rewriter.rewrite(tree.name.as_str(), key, &value));
            let needs_copy = || value != LOST_VALUE && tree.values.is_outdated(number);
            let Some(changed) = changed.or_else(|| needs_copy().then(|| value.clone())) else {
                return Ok(());
            };
            tree.values
                .replace(number, key, &changed)
                .map_err(|error| tree.context.system("rewriting a value file", &error))
        };
        let end = tree.values.next_number();
        let mut position = Some(Bytes::new());
        while let Some(after) = position {
            self.throttle(|| false)?;
            position = self.store.visit_value_file(tree, &after, end, rewrite)?;
        }
        Ok(())
    }

    fn throttle(&self, is_urgent: impl Fn() -> bool) -> Result<()> {
        loop {
            self.check_cancelled()?;
            let delay = self.rewriter.map_or(Duration::ZERO, ValueRewriter::throttle_delay);
            if delay.is_zero() || is_urgent() {
                return Ok(());
            }
            task::sleep_blocking(delay.min(CHECK_INTERVAL));
        }
    }

    /// The replaced and kept tables, dead value files and dropped keyspaces on the disk. Also includes unfinished files.
    fn unused_files(&self) -> io::Result<BTreeSet<PathBuf>> {
        let mut unused = BTreeSet::from_iter(self.store.unlisted_keyspaces()?);
        for version in self.store.trees().values() {
            let values = &version.tree.values;
            unused.extend(version.unlisted_files()?);
            unused.extend(version.levels.kept.iter().map(|file| file.path(TABLES)));
            unused.extend(values.list().dead.into_iter().map(|number| values.path(number)));
        }
        Ok(unused)
    }

    /// Polls `waits_for` until it returns `None`.
    fn wait_until(&self, waits_for: impl Fn() -> Result<Option<String>>) -> Result<()> {
        let options = &self.store.options;
        let deadline = options.clock.now().after(options.erase_deadline);
        loop {
            self.check_cancelled()?;
            let Some(reason) = waits_for()? else { return Ok(()) };
            if options.clock.now() >= deadline {
                return Err(self.store.context.timed_out(reason));
            }
            task::sleep_blocking(CHECK_INTERVAL);
        }
    }

    fn check_cancelled(&self) -> Result<()> {
        if (self.is_cancelled)() {
            Err(EngineError::Cancelled { dir: self.store.context.0.to_string() })
        } else {
            Ok(())
        }
    }
}
