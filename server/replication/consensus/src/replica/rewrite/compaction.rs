//! Rewrites rows during compaction.
//!
//! A compaction reads and writes every row anyway. So it can encrypt the old rows while it copies them. The old bytes
//! disappear with the old tables and need no separate erasure. If the compaction cannot encrypt a row, the parent
//! module ([`super`]) tries that row again.
//!
//! The output of a compaction becomes visible only at the end of each step. If the active key changes meanwhile, the
//! output is still encrypted with the previous key. Before that key is retired, a scan counts the rows that use it. The
//! scan would miss the invisible output. So a key change cancels the compaction, and a scan waits until the compaction
//! has ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use elastickv_engine::{KeyspaceName, ValueRewriter};
use elastickv_mvcc::rewrite::RowAmount;
use elastickv_mvcc::{RowError, SharedRowCipher};
use elastickv_types::KeyId;
use parking_lot::{Condvar, Mutex};

use super::{RewriteError, RewritePhase, RewriteProgress};
use crate::replica::Replica;

/// Throttles a compaction. The arguments are the number of visited rows and the amount of rewritten data. The result is
/// the length of the next pause.
pub type CompactionPacer = Box<dyn Fn(u64, RowAmount) -> Duration + Send + Sync>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompactionRewrite {
    pub progress: RewriteProgress,
    /// Whether every row that needed encryption was encrypted.
    pub complete: bool,
}

#[derive(Debug, Default)]
pub struct RunningCompaction {
    current: Mutex<Option<Arc<RowRewriter>>>,
    ended: Condvar,
}

#[derive(derive_more::Debug)]
#[debug("RowRewriter({under:?})")]
struct RowRewriter {
    under: KeyId,
    keyspaces: [KeyspaceName; 2],
    cipher: SharedRowCipher,
    pacer: CompactionPacer,
    visited: AtomicU64,
    rows: AtomicU64,
    bytes: AtomicU64,
    failed: AtomicU64,
}

impl RowRewriter {
    fn new(
        under: KeyId,
        keyspaces: [KeyspaceName; 2],
        cipher: SharedRowCipher,
        pacer: CompactionPacer,
    ) -> Self {
        let (visited, rows, bytes, failed) = Default::default();
        Self { under, keyspaces, cipher, pacer, visited, rows, bytes, failed }
    }

    fn done(&self) -> RowAmount {
        RowAmount { rows: self.rows.load(Ordering::Relaxed), bytes: self.bytes.load(Ordering::Relaxed) }
    }

    fn encrypted(&self, key: &[u8], value: &Bytes) -> Result<Option<Bytes>, RowError> {
        match self.cipher.needs_encryption(value)? {
            true => self.cipher.reencrypt(key, value.clone()).map(Some),
            false => Ok(None),
        }
    }
}

impl ValueRewriter for RowRewriter {
    fn rewrite(&self, keyspace: &str, key: &[u8], value: &Bytes) -> Option<Bytes> {
        if self.keyspaces.iter().all(|name| name.as_str() != keyspace) {
            return None;
        }
        self.visited.fetch_add(1, Ordering::Relaxed);
        let encrypted = self.encrypted(key, value).unwrap_or_else(|_| {
            self.failed.fetch_add(1, Ordering::Relaxed);
            None
        });
        if encrypted.is_some() {
            self.rows.fetch_add(1, Ordering::Relaxed);
            self.bytes.fetch_add(value.len() as u64, Ordering::Relaxed);
        }
        encrypted
    }

    fn throttle_delay(&self) -> Duration {
        (self.pacer)(self.visited.load(Ordering::Relaxed), self.done())
    }
}

impl RunningCompaction {
    pub fn done(&self) -> RowAmount {
        self.current.lock().as_ref().map_or_default(|running| running.done())
    }

    /// Waits for compactions that still encrypt with a replaced key. The key change has already cancelled them.
    pub(super) fn wait_for_outdated(&self, active: impl Fn() -> Option<KeyId>) {
        let mut current = self.current.lock();
        while current.as_ref().is_some_and(|running| active() != Some(running.under)) {
            self.ended.wait(&mut current);
        }
    }

    /// Registers `rewriter` while `work` runs.
    fn during<T>(&self, rewriter: &Arc<RowRewriter>, work: impl FnOnce() -> T) -> T {
        struct Registration<'a>(&'a RunningCompaction);
        impl Drop for Registration<'_> {
            fn drop(&mut self) {
                *self.0.current.lock() = None;
                self.0.ended.notify_all();
            }
        }
        *self.current.lock() = Some(Arc::clone(rewriter));
        let _registration = Registration(self);
        work()
    }
}

impl Replica {
    /// Encrypts all old rows and removes the old bytes from the files. Returns early if the rewrite is no longer
    /// wanted, if another key becomes active, or if a snapshot replaces the rows.
    pub(crate) fn rewrite_by_compaction(
        &self,
        from: RewriteProgress,
        is_cancelled: impl Fn() -> bool + Sync,
        pacer: CompactionPacer,
    ) -> Result<CompactionRewrite, RewriteError> {
        self.check_progress_unchanged(&from)?;
        let under = self.rewrite_key().ok_or(RewriteError::KeyChanged)?;
        let keyspaces = [self.keyspaces.rows(from.generation), self.keyspaces.locks(from.generation)];
        let rewriter = Arc::new(RowRewriter::new(under, keyspaces, self.cipher.clone(), pacer));
        let is_outdated = || {
            self.rewrite_key() != Some(under)
                || self.applied().generation != from.generation
                || self.lacks_rows()
        };
        self.compaction.during(&rewriter, || {
            self.engine.rewrite_values(&|| is_cancelled() || is_outdated(), &*rewriter)
        })?;
        let latch = self.latch.hold();
        self.check_progress_unchanged(&from)?;
        if is_outdated() {
            return Err(RewriteError::KeyChanged);
        }
        let (mut progress, complete) = (from, rewriter.failed.load(Ordering::Relaxed) == 0);
        progress.done.add(rewriter.done());
        // The compaction has seen every row that existed at its start, and a later write of an old row would have reset
        // the progress. So a second pass over all rows runs only as a precaution, if the counts differ. Without
        // plaintext it is not needed, because no key is retired without a count of its rows.
        if complete && (progress.done == progress.total || self.encrypted_only.get()) {
            progress.total = progress.done;
            progress.phase = RewritePhase::Locks;
        }
        self.save_progress(&latch, progress.clone(), false)?;
        Ok(CompactionRewrite { progress, complete })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::sync::mpsc::channel;

    use elastickv_mvcc::CleartextCipher;

    use super::*;

    fn key(raw: u32) -> Option<KeyId> {
        KeyId::from_u32(raw)
    }

    #[test]
    fn a_scan_waits_for_compactions_that_use_a_replaced_key() {
        let name = || KeyspaceName::new("rows").unwrap();
        let no_throttle = Box::new(|_, _| Duration::ZERO);
        let rewriter =
            RowRewriter::new(key(1).unwrap(), [name(), name()], Arc::new(CleartextCipher), no_throttle);
        let (compaction, ended) = (RunningCompaction::default(), AtomicBool::new(false));
        let (check_sender, checks) = channel();
        std::thread::scope(|scope| {
            let scan = compaction.during(&Arc::new(rewriter), || {
                compaction.wait_for_outdated(|| key(1));
                let scan = scope.spawn(|| {
                    compaction.wait_for_outdated(|| {
                        check_sender.send(()).unwrap();
                        key(3)
                    });
                    assert!(ended.load(Ordering::SeqCst), "the scan did not wait");
                });
                checks.recv().unwrap();
                ended.store(true, Ordering::SeqCst);
                scan
            });
            scan.join().unwrap();
        });
    }
}
