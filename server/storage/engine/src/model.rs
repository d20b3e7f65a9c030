//! An in-memory engine for tests. It tracks which batches are persisted.
//!
//! After a power loss, a store holds everything that was persisted, and possibly the first few of the later batches.
//! `crash` simulates such a power loss.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    Batch, BatchOp, CancellationCheck, DamageSummary, Direction, Engine, EngineError, KeyRange, KeyValueIter,
    KeyspaceName, LOST_VALUE, Result, ScrubPosition, ScrubStep, ValueRewriter, View,
};

const DIR: &str = "memory";

type Rows = BTreeMap<Bytes, Bytes>;
type Keyspaces = BTreeMap<KeyspaceName, Arc<Rows>>;

#[derive(Debug, Default)]
pub struct ModelEngine {
    state: Mutex<ModelState>,
}

#[derive(Default, derive_more::Debug)]
#[debug("{} unpersisted batches", unpersisted.len())]
struct ModelState {
    persisted: Keyspaces,
    /// The batches since the last `persist`, oldest first.
    unpersisted: Vec<Batch>,
    current: Keyspaces,
    crashed: bool,
    /// The number of changes until the disk fails.
    changes_left: Option<u64>,
    views: Arc<()>,
}

impl ModelEngine {
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of batches that a power loss may remove.
    pub fn unpersisted(&self) -> usize {
        self.state.lock().unpersisted.len()
    }

    /// Simulates a power loss and returns the surviving engine. Of the unpersisted batches, the first `left` survive.
    /// `self` cannot be used any more.
    pub fn crash(&self, left: usize) -> Self {
        let mut state = self.state.lock();
        let mut persisted = std::mem::take(&mut state.persisted);
        for batch in state.unpersisted.drain(..).take(left) {
            apply(&mut persisted, &batch);
        }
        state.crashed = true;
        let current = persisted.clone();
        Self { state: Mutex::new(ModelState { persisted, current, ..ModelState::default() }) }
    }

    /// Makes the disk fail permanently after this many changes. The argument of [`Self::crash`] decides which of the
    /// changes survive.
    pub fn fail_after(&self, changes: u64) {
        self.state.lock().changes_left = Some(changes);
    }

    /// Locks the state for one more change. Fails once the limit set by [`Self::fail_after`] is reached.
    fn lock_for_change(&self) -> Result<parking_lot::MutexGuard<'_, ModelState>> {
        let mut state = self.lock_for_read()?;
        match &mut state.changes_left {
            Some(0) => {
                state.crashed = true;
                return Err(EngineError::Fault { dir: DIR.into(), reason: "made to fail".into() });
            }
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(state)
    }

    fn lock_for_read(&self) -> Result<parking_lot::MutexGuard<'_, ModelState>> {
        let state = self.state.lock();
        match state.crashed {
            true => Err(EngineError::Fault { dir: DIR.into(), reason: "crashed".into() }),
            false => Ok(state),
        }
    }
}

impl ModelState {
    fn persist(&mut self) {
        self.unpersisted.clear();
        self.persisted = self.current.clone();
    }
}

fn no_keyspace(name: &KeyspaceName) -> EngineError {
    EngineError::NoKeyspace { dir: DIR.into(), keyspace: name.clone() }
}

fn check(keyspaces: &Keyspaces, batch: &Batch) -> Result<()> {
    for op in batch.ops() {
        let (BatchOp::Put { keyspace, key, .. } | BatchOp::Delete { keyspace, key }) = op;
        crate::check_key(DIR, key)?;
        if !keyspaces.contains_key(keyspace) {
            return Err(no_keyspace(keyspace));
        }
    }
    Ok(())
}

/// Applies a batch. Ignores changes to keyspaces that no longer exist.
fn apply(keyspaces: &mut Keyspaces, batch: &Batch) {
    for op in batch.ops().iter().cloned() {
        let (BatchOp::Put { keyspace, .. } | BatchOp::Delete { keyspace, .. }) = &op;
        let Some(rows) = keyspaces.get_mut(keyspace).map(Arc::make_mut) else { continue };
        match op {
            BatchOp::Put { key, value, .. } => rows.insert(key, value),
            BatchOp::Delete { key, .. } => rows.remove(&key),
        };
    }
}

impl Engine for ModelEngine {
    fn create_keyspace(&self, keyspace: &KeyspaceName) -> Result<()> {
        let mut state = self.lock_for_change()?;
        if !state.current.contains_key(keyspace) {
            state.current.insert(keyspace.clone(), Arc::default());
            state.persist();
        }
        Ok(())
    }

    fn drop_keyspace(&self, keyspace: &KeyspaceName) -> Result<()> {
        let mut state = self.lock_for_change()?;
        if state.current.remove(keyspace).is_some() {
            state.persist();
        }
        Ok(())
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceName>> {
        Ok(self.lock_for_read()?.current.keys().cloned().collect())
    }

    fn write(&self, batch: Batch) -> Result<()> {
        let mut state = self.lock_for_change()?;
        check(&state.current, &batch)?;
        apply(&mut state.current, &batch);
        state.unpersisted.push(batch);
        Ok(())
    }

    fn persist(&self) -> Result<()> {
        self.lock_for_change()?.persist();
        Ok(())
    }

    fn view(&self) -> Result<Arc<dyn View>> {
        let state = self.lock_for_read()?;
        Ok(Arc::new(ModelView { keyspaces: state.current.clone(), _open: Arc::clone(&state.views) }))
    }

    fn erase_cancellable(&self, is_cancelled: CancellationCheck<'_>) -> Result<()> {
        if is_cancelled() {
            return Err(EngineError::Cancelled { dir: DIR.into() });
        }
        let mut state = self.lock_for_change()?;
        let views = Arc::strong_count(&state.views) - 1;
        if views > 0 {
            return Err(EngineError::TimedOut { dir: DIR.into(), waits_for: format!("{views} open views") });
        }
        state.persist();
        Ok(())
    }

    fn rewrite_values(
        &self,
        is_cancelled: CancellationCheck<'_>,
        rewriter: &dyn ValueRewriter,
    ) -> Result<()> {
        self.erase_cancellable(is_cancelled)?;
        let mut state = self.lock_for_change()?;
        for (keyspace, rows) in &mut state.current {
            for (key, value) in Arc::make_mut(rows) {
                *value = rewriter.rewrite(keyspace.as_str(), key, value).unwrap_or_else(|| value.clone());
            }
        }
        state.persist();
        Ok(())
    }

    fn reclaim_space(&self, _: CancellationCheck<'_>) -> Result<()> {
        self.persist()
    }

    fn scrub(&self, _: &ScrubPosition) -> Result<ScrubStep> {
        Ok(ScrubStep::default())
    }

    fn lost_values(&self, keyspace: &KeyspaceName, after: &Bytes, limit: usize) -> Result<Vec<Bytes>> {
        let state = self.lock_for_read()?;
        let rows = state.current.get(keyspace).ok_or_else(|| no_keyspace(keyspace))?;
        let lost = rows.iter().filter(|(key, value)| *value == LOST_VALUE && *key > after);
        Ok(lost.map(|(key, _)| key.clone()).take(limit).collect())
    }

    fn damage(&self) -> DamageSummary {
        DamageSummary::default()
    }

    fn estimate_size(&self, keyspace: &KeyspaceName) -> Result<(u64, u64)> {
        let rows = self.lock_for_read()?.current.get(keyspace).cloned().unwrap_or_default();
        Ok((rows.len() as u64, rows.values().map(|value| value.len() as u64).sum()))
    }

    fn disk_bytes(&self) -> Result<u64> {
        let rows = |rows: &Arc<Rows>| rows.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        Ok(self.lock_for_read()?.current.values().map(rows).sum::<usize>() as u64)
    }
}

#[derive(derive_more::Debug)]
#[debug("ModelView({} keyspaces)", keyspaces.len())]
struct ModelView {
    keyspaces: Keyspaces,
    _open: Arc<()>,
}

impl View for ModelView {
    fn get(&self, keyspace: &KeyspaceName, key: &[u8]) -> Result<Option<Bytes>> {
        let rows = self.keyspaces.get(keyspace).ok_or_else(|| no_keyspace(keyspace))?;
        Ok(rows.get(key).cloned())
    }

    fn range<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        direction: Direction,
    ) -> Result<KeyValueIter<'v>> {
        let rows = self.keyspaces.get(keyspace).ok_or_else(|| no_keyspace(keyspace))?;
        if range.is_empty() {
            return Ok(Box::new(std::iter::empty()));
        }
        let pairs = rows.range((range.start, range.end)).map(|(key, value)| Ok((key.clone(), value.clone())));
        Ok(match direction {
            Direction::Forward => Box::new(pairs),
            Direction::Backward => Box::new(pairs.rev()),
        })
    }
}
