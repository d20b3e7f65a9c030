#![allow(clippy::disallowed_methods, reason = "tests look into the store's files themselves")]

mod checkpoints;
mod conformance;
mod damage;
mod disk_full;
mod erase;
mod incremental_sync;
mod killed_process;
mod prefix_lookup;
mod random;
mod read_errors;
mod row_cache;
mod space;
mod value_files;
mod views;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::test_support::{
    TempLsmEngine, TestEngine, open_store, options_with_memtable, small_options, temp_dir,
};
use crate::*;

/// A test fails if one step takes longer than this.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The rows of each keyspace.
type Maps = BTreeMap<KeyspaceName, BTreeMap<Bytes, Bytes>>;

/// The example below a heading of the page about the format.
pub fn documented_bytes(heading: &str) -> Vec<u8> {
    const PAGE: &str = include_str!("../../../../../docs/internals/formats/state-store.md");
    let part = PAGE.split(&format!("## {heading}\n")).nth(1).unwrap();
    let block = part.split("```hex\n").nth(1).unwrap().split("```").next().unwrap();
    let digits: Vec<u32> = block.chars().filter_map(|digit| digit.to_digit(16)).collect();
    digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect()
}

fn name(text: &str) -> KeyspaceName {
    KeyspaceName::new(text).unwrap()
}

fn create(engine: &dyn Engine, keyspaces: &[&str]) {
    for keyspace in keyspaces {
        engine.create_keyspace(&name(keyspace)).unwrap();
    }
}

fn open_with(dir: &Path, options: LsmOptions, keyspaces: &[&str]) -> LsmEngine {
    let engine = open_store(dir, options);
    create(&engine, keyspaces);
    engine
}

/// A store for tests in which an erasure times out. If an erasure must succeed, no background work may run before it.
fn store_with_short_erase_deadline() -> TempLsmEngine {
    TempLsmEngine::with(LsmOptions { erase_deadline: Duration::from_millis(500), ..small_options() })
}

fn put(engine: &dyn Engine, keyspace: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
    let mut batch = Batch::default();
    batch.put(&name(keyspace), key.as_ref().to_vec(), value.as_ref().to_vec());
    engine.write(batch).unwrap();
}

fn get(view: &dyn View, keyspace: &str, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    view.get(&name(keyspace), key.as_ref()).unwrap().map(|value| value.to_vec())
}

fn pairs(view: &dyn View, keyspace: &str, range: KeyRange, direction: Direction) -> Vec<KeyValue> {
    view.range(&name(keyspace), range, direction).unwrap().map(Result::unwrap).collect()
}

fn empty_maps(keyspaces: &[&str]) -> Maps {
    keyspaces.iter().map(|keyspace| (name(keyspace), BTreeMap::new())).collect()
}

fn apply(maps: &mut Maps, batch: &Batch) {
    for op in batch.ops().iter().cloned() {
        match op {
            BatchOp::Put { keyspace, key, value } => maps.get_mut(&keyspace).unwrap().insert(key, value),
            BatchOp::Delete { keyspace, key } => maps.get_mut(&keyspace).unwrap().remove(&key),
        };
    }
}

/// Asserts that forward scans, backward scans and point reads all return exactly these rows.
fn compare(view: &dyn View, maps: &Maps) {
    for (keyspace, map) in maps {
        let all = |direction| pairs(view, keyspace.as_str(), KeyRange::ALL, direction).into_iter();
        assert!(all(Direction::Forward).eq(map.clone()), "{keyspace} forward");
        assert!(all(Direction::Backward).rev().eq(map.clone()), "{keyspace} backward");
        for (key, value) in map {
            assert_eq!(view.get(keyspace, key).unwrap().as_ref(), Some(value));
        }
        assert_eq!(view.get(keyspace, b"never written").unwrap(), None);
    }
}

fn wait_for_flush(engine: &LsmEngine) {
    while engine.is_flushing() {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Runs `work` on another thread. The result is sent after the variables that `work` has captured are dropped.
fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
    let (sender, result) = channel();
    std::thread::spawn(move || sender.send(work()).is_ok());
    result
}

/// Writes all values again, but pauses after the first one.
#[derive(Debug, Default)]
struct PausedRewrite {
    has_begun: AtomicBool,
    is_resumed: AtomicBool,
    is_cancelled: AtomicBool,
}

impl ValueRewriter for PausedRewrite {
    fn rewrite(&self, _: &str, _: &[u8], value: &Bytes) -> Option<Bytes> {
        self.has_begun.store(true, Ordering::SeqCst);
        Some(value.clone())
    }

    fn throttle_delay(&self) -> Duration {
        let is_paused = self.has_begun.load(Ordering::SeqCst) && !self.is_resumed.load(Ordering::SeqCst);
        if is_paused { TIMEOUT } else { Duration::ZERO }
    }
}

impl PausedRewrite {
    fn start(engine: &Arc<LsmEngine>) -> (Arc<Self>, Receiver<Result<()>>) {
        let rewrite = Arc::new(Self::default());
        let result = in_background({
            let engine = engine.clone();
            let rewrite = rewrite.clone();
            move || engine.rewrite_values(&|| rewrite.is_cancelled.load(Ordering::SeqCst), &*rewrite)
        });
        let start = Instant::now();
        while !rewrite.has_begun.load(Ordering::SeqCst) {
            assert!(start.elapsed() < TIMEOUT, "the rewrite has not started");
            std::thread::yield_now();
        }
        (rewrite, result)
    }
}

/// Runs a whole pass of the scrub, and returns the lost keys.
fn scrub(engine: &dyn Engine, keyspace: &str) -> Vec<Bytes> {
    let mut position = Some(ScrubPosition::START);
    while let Some(at) = position {
        position = engine.scrub(&at).unwrap().next;
    }
    engine.lost_values(&name(keyspace), &Bytes::new(), usize::MAX).unwrap()
}
