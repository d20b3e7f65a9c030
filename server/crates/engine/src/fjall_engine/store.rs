//! An open fjall database.
//!
//! By default, fjall flushes each keyspace separately and blocks writers when one keyspace reaches its limits. This
//! module instead flushes all keyspaces together. Each batch includes a *seal*, a row with the number of the batch. The
//! keyspace of the seals is flushed last. This has three advantages:
//!
//! - If the seal of a batch is in a table, all keyspaces are flushed up to that batch.
//! - A full journal can be removed at once.
//! - Writers never wait inside fjall for its background thread. If that thread died, they would wait forever.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::files::Files;
use fjall::config::CompressionPolicy;
use fjall::{
    AbstractTree, CompressionType, Database, Keyspace, KeyspaceCreateOptions, PersistMode, SeqNo, Slice,
};
use lsm_tree::Table;

use super::background_compaction::{self, BackgroundCompaction};
use super::batch_seal::{self, BatchSeal};
use super::compaction_filter::{CompactionControl, ControlFilterFactory};
use super::error_context::ErrorContext;
use super::levels::CompactedTables;
use super::options::FjallOptions;
use super::view::KeyspacesByName;
use super::{POLL_INTERVAL, check};
use crate::{Batch, BatchOp, EngineError, KeyspaceName, Result};

/// A single thread flushes the keyspaces, so that they are flushed in order.
const WORKERS: usize = 1;
/// When the store is opened, the sequence number is increased by this amount. The number that fjall restores can be too
/// low by up to this amount, because fjall ignores its own keyspace of names.
const SEQUENCE_GAP: u64 = 1 << 16;
/// Writers wait for compactions when level 0 has this many sorted runs. At thirty runs, fjall itself would block the
/// writers. That must not happen, because fjall would never unblock them after a failed compaction.
const MAX_LEVEL0_RUNS: usize = 12;
/// The normal number of journals: one in use, one being flushed, and possibly the next one. If there are more,
/// fjall is keeping journals that it does not need.
const MAX_JOURNALS: usize = 3;
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) enum CommitError {
    /// After an earlier failure, fjall refuses all changes.
    Poisoned,
    Failed(EngineError),
}

pub(super) type CommitResult<T> = Result<T, CommitError>;

impl From<EngineError> for CommitError {
    fn from(error: EngineError) -> Self {
        Self::Failed(error)
    }
}

pub(super) struct FjallStore {
    context: ErrorContext,
    pub(super) control: Arc<CompactionControl>,
    background_compaction: Arc<BackgroundCompaction>,
    // These fields are dropped before `db`, because dropping `db` waits for its threads.
    pub(super) named: Arc<KeyspacesByName>,
    seals: Keyspace,
    db: Database,
    last: u64,
}

impl FjallStore {
    /// Opens the store with all complete batches up to `up_to`.
    pub(super) fn open(
        dir: &Path,
        context: &ErrorContext,
        options: &FjallOptions,
        up_to: u64,
    ) -> Result<Self> {
        let expected = inspect_locked(dir, context, options, up_to)?;
        let control = Arc::new(CompactionControl::default());
        let failed = |error: fjall::Error| context.opening("fjall", error);
        let db = open_database(dir, options, &control).map_err(failed)?;
        db.supervisor.seqno.fetch_max(db.supervisor.seqno.get() + SEQUENCE_GAP);
        let seals = db.keyspace(batch_seal::KEYSPACE, keyspace_options).map_err(failed)?;
        let invalid = || context.unopenable("its last batch seal is invalid");
        let last = match seals.get(batch_seal::KEY).map_err(failed)? {
            Some(bytes) => BatchSeal::decode(&bytes).ok_or_else(invalid)?.number,
            None => 0,
        };
        if last != expected.last {
            let reason = format!("its last batch should be {}, but is {last}", expected.last);
            return Err(context.unopenable(reason));
        }
        let named = Arc::new(named_keyspaces(&db, context)?);
        let supervisor = db.supervisor.clone();
        let watermark = Box::new(move || supervisor.snapshot_tracker.get_seqno_safe_to_gc());
        let background_compaction = BackgroundCompaction::new(context, &control, watermark);
        let context = context.clone();
        let mut store = Self { context, control, background_compaction, named, seals, db, last };
        store.schedule();
        if store.db.visible_seqno() == 0 {
            // Advance the sequence number. A view at sequence number zero would make fjall lose track of other open
            // views.
            store.commit(&Batch::default()).map_err(|refused| match refused {
                CommitError::Poisoned => store.context.fault("its background work failed"),
                CommitError::Failed(error) => error,
            })?;
        }
        Ok(store)
    }

    pub(super) fn snapshot(&self) -> fjall::Snapshot {
        self.db.snapshot()
    }

    pub(super) fn last(&self) -> u64 {
        self.last
    }

    fn refused(&self, error: &fjall::Error) -> CommitError {
        match error {
            fjall::Error::Poisoned => CommitError::Poisoned,
            error => CommitError::Failed(self.context.runtime_error(error)),
        }
    }

    pub(super) fn commit(&mut self, batch: &Batch) -> CommitResult<()> {
        let mut fjall_batch = self.db.batch();
        for op in batch.ops() {
            match op.clone() {
                BatchOp::Put { keyspace, key, value } => {
                    fjall_batch.insert(self.keyspace(&keyspace)?, Slice::from(key), Slice::from(value));
                }
                BatchOp::Delete { keyspace, key } => {
                    fjall_batch.remove(self.keyspace(&keyspace)?, Slice::from(key))
                }
            }
        }
        let seal = BatchSeal { number: self.last + 1, floor: self.db.supervisor.seqno.get() };
        fjall_batch.insert(&self.seals, Slice::from(Bytes::from_static(batch_seal::KEY)), seal.encode());
        fjall_batch.commit().map_err(|error| self.refused(&error))?;
        self.last = seal.number;
        Ok(())
    }

    /// Whether fjall keeps journals whose content was flushed long ago.
    ///
    /// fjall removes a journal only when every keyspace has a table that is at least as new as the journal. But a
    /// compaction can remove all tables of a keyspace that contains only tombstones. fjall then keeps all journals
    /// until that keyspace gets a new write.
    pub(super) fn has_unneeded_journals(&self) -> bool {
        self.db.journal_count() > MAX_JOURNALS
    }

    /// Writes a tombstone for a non-existent key to every keyspace that has no unflushed data. The content stays the
    /// same, but the write lets fjall remove journals.
    pub(super) fn write_tombstones(&mut self) -> CommitResult<()> {
        let mut batch = Batch::default();
        for (name, keyspace) in self.named.iter() {
            if keyspace.tree.active_memtable().is_empty() {
                batch.delete(name, missing_key(keyspace).map_err(|error| self.refused(&error))?);
            }
        }
        self.commit(&batch)
    }

    fn keyspace(&self, name: &KeyspaceName) -> Result<&Keyspace> {
        let missing = || EngineError::NoKeyspace { dir: self.context.0.to_string(), keyspace: name.clone() };
        self.named.get(name).ok_or_else(missing)
    }

    pub(super) fn create_keyspace(&mut self, name: &KeyspaceName) -> CommitResult<()> {
        let created =
            self.db.keyspace(name.as_str(), keyspace_options).map_err(|error| self.refused(&error))?;
        let mut named = BTreeMap::clone(&self.named);
        named.insert(name.clone(), created);
        self.named = Arc::new(named);
        // fjall has used sequence numbers to store the name of the keyspace. An empty batch makes the increased
        // sequence number durable.
        self.commit(&Batch::default())?;
        self.persist()
    }

    pub(super) fn drop_keyspace(&mut self, name: &KeyspaceName) -> CommitResult<()> {
        let mut named = BTreeMap::clone(&self.named);
        let Some(keyspace) = named.remove(name) else { return Ok(()) };
        self.db.delete_keyspace(keyspace).map_err(|error| self.refused(&error))?;
        self.named = Arc::new(named);
        self.commit(&Batch::default())?;
        self.persist()
    }

    pub(super) fn persist(&self) -> CommitResult<()> {
        if self.control.has_failed() {
            return Err(CommitError::Poisoned);
        }
        self.db.persist(PersistMode::SyncData).map_err(|error| self.refused(&error))
    }

    /// Whether background work has failed permanently.
    pub(super) fn is_poisoned(&self) -> bool {
        self.control.has_failed() || self.db.persist(PersistMode::Buffer).is_err()
    }

    /// The bytes that are only in memory and are not being flushed yet.
    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.all().map(|keyspace| keyspace.tree.active_memtable().size()).sum()
    }

    pub(super) fn has_background_work(&self) -> bool {
        self.background_compaction.is_running()
    }

    pub(super) fn is_flushing(&self) -> bool {
        self.all().any(|keyspace| keyspace.tree.sealed_memtable_count() > 0)
    }

    /// Whether level 0 of any keyspace is so full that writers must wait.
    pub(super) fn is_compaction_behind(&self) -> bool {
        self.all().any(|keyspace| keyspace.tree.l0_run_count() >= MAX_LEVEL0_RUNS)
    }

    /// Starts flushing all keyspaces. No batch may be committed meanwhile.
    pub(super) fn start_flush(&self) -> Result<()> {
        for keyspace in self.all() {
            keyspace.rotate_memtable().map_err(|error| self.context.runtime_error(&error))?;
        }
        self.schedule();
        Ok(())
    }

    fn schedule(&self) {
        self.background_compaction.schedule(self.all().cloned().collect());
    }

    /// Describes the input tables of the compaction that are still on disk. Returns `None` if all of them are removed.
    pub(super) fn remaining_tables(
        &self,
        compacted: &CompactedTables,
        files: &dyn Files,
    ) -> Result<Option<String>> {
        for keyspace in self.all() {
            let Some(compacted) = compacted.get(&**keyspace.name()) else { continue };
            let tables = files.list(&keyspace.path().join(check::TABLES));
            let names = tables.map_err(|error| self.context.system("listing its tables", &error))?;
            // Exclude the current tables. Table ids are reused after a keyspace becomes empty, so a current table can
            // have the id of an old table.
            let known: BTreeSet<u64> = keyspace.tree.current_version().iter_tables().map(Table::id).collect();
            let found: BTreeSet<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
            let left = found.difference(&known).filter(|number| compacted.contains(*number)).count();
            if left > 0 {
                return Ok(Some(format!("{left} tables of {}", &**keyspace.name())));
            }
        }
        Ok(None)
    }

    /// The watermark: values that were overwritten before this sequence number are invisible to all views.
    pub(super) fn watermark(&self) -> SeqNo {
        self.db.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
    }

    /// All keyspaces. The keyspace of the seals comes last.
    pub(super) fn all(&self) -> impl Iterator<Item = &Keyspace> {
        self.named.values().chain([&self.seals])
    }
}

impl Drop for FjallStore {
    /// Cancels running compactions, because closing would otherwise wait for them.
    fn drop(&mut self) {
        self.control.close();
        self.background_compaction.end();
    }
}

fn missing_key(keyspace: &Keyspace) -> fjall::Result<Vec<u8>> {
    let mut key = vec![0];
    while keyspace.contains_key(&key)? {
        key.push(0);
    }
    Ok(key)
}

/// Verifies the files while holding the store's lock. A store that was just closed may still be locked for a moment.
/// This happens if one of its threads is still ending, or if a forked process has not called `exec` yet.
fn inspect_locked(
    dir: &Path,
    context: &ErrorContext,
    options: &FjallOptions,
    up_to: u64,
) -> Result<check::StoredBatches> {
    let files = &*options.files;
    let failed = |error: std::io::Error| context.opening("locking it", error);
    files.create_dir_all(dir).map_err(failed)?;
    let deadline = options.clock.now().after(LOCK_TIMEOUT);
    loop {
        if let Some(_lock) = files.lock(&dir.join(check::LOCK)).map_err(failed)? {
            return check::inspect(dir, context, options, up_to);
        }
        if options.clock.now() >= deadline {
            return Err(EngineError::Locked { dir: context.0.to_string() });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn open_database(
    dir: &Path,
    options: &FjallOptions,
    control: &Arc<CompactionControl>,
) -> fjall::Result<Database> {
    let control = Arc::clone(control);
    let mut config = Database::builder(dir)
        .worker_threads(WORKERS)
        .journal_compression(CompressionType::None)
        .max_cached_files(Some(options.open_files.max(10)))
        .max_journaling_size(u64::MAX)
        .with_compaction_filter_factories(Arc::new(move |keyspace| {
            let factory = ControlFilterFactory { control: Arc::clone(&control), keyspace: keyspace.into() };
            Some(Arc::new(factory) as _)
        }))
        .into_config();
    config.cache = Arc::clone(&options.cache.0);
    Database::open(config)
}

/// Compression is disabled for two reasons. First, encrypted values do not shrink. Second, erasure is verified by
/// searching the files for old values, and the search would miss compressed values.
fn keyspace_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .data_block_compression_policy(CompressionPolicy::disabled())
        .index_block_compression_policy(CompressionPolicy::disabled())
        .max_memtable_size(u64::MAX)
        .compaction_strategy(Arc::new(background_compaction::disabled_strategy()))
}

fn named_keyspaces(db: &Database, context: &ErrorContext) -> Result<KeyspacesByName> {
    let mut named = BTreeMap::new();
    for text in db.list_keyspace_names() {
        if &*text == batch_seal::KEYSPACE {
            continue;
        }
        let name = KeyspaceName::new(&text).map_err(|error| context.unopenable(error))?;
        let keyspace =
            db.keyspace(&text, keyspace_options).map_err(|error| context.opening("fjall", error))?;
        named.insert(name, keyspace);
    }
    Ok(named)
}
