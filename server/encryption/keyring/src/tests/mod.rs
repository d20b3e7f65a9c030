//! Tests with failing disks, many restarts, and arbitrary input bytes.
//!
//! `ELASTICKV_SCALE=full cargo test --release -p elastickv-keyring` runs the full-size tests, which takes
//! some minutes.

#![allow(clippy::disallowed_methods, reason = "tests access files directly")]

mod crash;
mod format;
mod fuzzing;
mod keys;
mod largest;
mod nonces;
mod resync;
mod round_trip;
mod starts;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use elastickv_crypto::{Raft, Storage};
use elastickv_sys::files::SharedFiles;
use elastickv_sys::random::SharedRandom;
use elastickv_test_support::failing_files::{EIO, FailingFiles, FailureRule, FileCall};
use elastickv_test_support::memory_files::MemoryFiles;
use elastickv_test_support::random::SeededRandom;
use elastickv_test_support::recording_files::{CallLog, RecordingFiles};
use elastickv_test_support::simulated_disk::DiskImage;
use elastickv_test_support::test_keys::material;
use elastickv_types::*;
use proptest::prelude::ProptestConfig;

use crate::sidecar::{ParsedSidecar, decode, encode};
use crate::*;

const ROOT: &str = "/data";
/// This limit is high enough that the tests try every possible disk state.
const MAX_STATES: u64 = 1 << 20;

/// Whether the full-size tests are enabled.
fn full() -> bool {
    std::env::var("ELASTICKV_SCALE").is_ok_and(|scale| scale == "full")
}

fn cases(quick: u32, full_scale: u32) -> ProptestConfig {
    let cases = if full() { full_scale } else { quick };
    ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() }
}

fn key(raw: u32) -> KeyId {
    KeyId::from_u32(raw).unwrap()
}

fn token(raw: u64) -> LoadToken {
    LoadToken::new(raw)
}

fn index(raw: u64) -> LogIndex {
    LogIndex::new(raw)
}

fn cluster() -> ClusterId {
    "0191f2a4-5b1c-7d3e-8f60-718293a4b5c6".parse().unwrap()
}

fn owner() -> SidecarOwner {
    SidecarOwner { node: "n1".parse().unwrap(), cluster: Some(cluster()) }
}

fn registered(epoch: u16, token: LoadToken) -> Option<RegisteredEpoch> {
    Some(RegisteredEpoch { epoch: LocalEpoch::new(epoch), token })
}

/// The key table after bootstrap: storage key 1 and Raft key 2. Both are registered with the token `load`.
fn table(load: LoadToken) -> KeyTable {
    let (keys, retired) = Default::default();
    KeyTable { cluster: cluster(), index: index(10), storage_cutover: None, keys, retired }
        .with(1, Purpose::Storage, KeyState::Active, registered(0, load))
        .with(2, Purpose::Raft, KeyState::Active, registered(0, load))
}

impl KeyTable {
    fn at(self, at: u64) -> Self {
        Self { index: index(at), ..self }
    }

    /// Adds a key that was created at the index of the table.
    fn with(mut self, id: u32, purpose: Purpose, state: KeyState, writer: Option<RegisteredEpoch>) -> Self {
        let entry = KeyTableEntry {
            purpose,
            state,
            index: self.index,
            created: "2026-04-29T10:00:00Z".parse().unwrap(),
            wrapped: WrappedKey::new(Bytes::from(vec![id as u8; 60])).unwrap(),
            commitment: material(key(id), purpose).commitment(),
            kek: KekLabel { provider: "file".into(), key: "kek.bin".into(), version: "1".into() },
            registered: writer,
        };
        self.keys.insert(key(id), entry);
        self
    }

    fn set(mut self, id: u32, state: KeyState) -> Self {
        self.keys.get_mut(&key(id)).unwrap().state = state;
        self
    }

    fn retire(mut self, id: u32) -> Self {
        let entry = self.keys.remove(&key(id)).unwrap();
        self.retired.insert(key(id), entry.purpose);
        self
    }

    /// Registers the current epochs of a keystore.
    fn register(mut self, keystore: &Keystore) -> Self {
        for it in keystore.registrations() {
            self.keys
                .entry(it.key)
                .and_modify(|entry| entry.registered = registered(it.epoch.get(), it.token));
        }
        self
    }

    fn register_all(mut self, epoch: u16, token: LoadToken) -> Self {
        self.keys.values_mut().for_each(|entry| entry.registered = registered(epoch, token));
        self
    }

    fn to_sidecar(&self, load: LoadMark) -> Sidecar {
        Sidecar::with_table(None, &owner().node, load, self).unwrap()
    }
}

/// A data directory, with the random source of its process.
#[derive(Clone)]
struct Node {
    files: SharedFiles,
    root: PathBuf,
    random: SharedRandom,
    exhausted: ExhaustedEpochPolicy,
    replaced: BTreeSet<KeyId>,
}

impl Node {
    fn new(files: SharedFiles, seed: u64) -> Self {
        let (random, exhausted) = (SeededRandom::shared(seed), ExhaustedEpochPolicy::Refuse);
        Self { files, root: ROOT.into(), random, exhausted, replaced: BTreeSet::new() }
    }

    fn file(&self) -> SidecarFile {
        SidecarFile::of(Arc::clone(&self.files), &self.root, owner())
    }

    fn load_mark_file(&self, name: &str) -> LoadMarkFile {
        LoadMarkFile::at(Arc::clone(&self.files), self.root.join(name))
    }

    fn load(&self) -> Result<Option<DurableSidecar>> {
        self.file().load()
    }

    fn start(&self) -> Result<Arc<Keystore>> {
        let (store, log) = (self.load_mark_file("store-load"), self.load_mark_file("log-load"));
        let store_and_log = StoreAndLog { store: &store, log: &log };
        let Self { random, exhausted, replaced, .. } = self.clone();
        NodeStart { file: self.file(), store_and_log, random, exhausted, replaced }.run(self.load()?)
    }

    fn try_sidecar(&self) -> Result<Option<Sidecar>> {
        Ok(self.load()?.map(|found| found.sidecar().clone()))
    }

    fn sidecar(&self) -> Sidecar {
        self.try_sidecar().unwrap().unwrap()
    }

    fn edit_sidecar(&self, change: impl FnOnce(&mut Sidecar)) {
        let mut sidecar = self.sidecar();
        change(&mut sidecar);
        self.file().save(None, sidecar).unwrap();
    }

    fn epochs(&self) -> Vec<u16> {
        self.sidecar().keys.values().map(|entry| entry.epoch.get()).collect()
    }

    fn set_epochs(&self, epoch: u16) {
        self.edit_sidecar(|it| it.keys.values_mut().for_each(|entry| entry.epoch = LocalEpoch::new(epoch)));
    }

    fn sidecar_path(&self) -> PathBuf {
        self.file().path().to_owned()
    }
}

fn new_node() -> (Arc<MemoryFiles>, Node) {
    let files = MemoryFiles::shared();
    (files.clone(), Node::new(files, 7))
}

/// Starts a new node and gives it the keys of [`table`].
fn bootstrapped() -> (Arc<MemoryFiles>, Node, Arc<Keystore>, KeyTable) {
    let (files, node) = new_node();
    let keystore = node.start().unwrap();
    let table = table(keystore.load_token());
    adopt(&keystore, &table);
    (files, node, keystore, table)
}

/// Records and publishes a key table, and adds its unwrapped keys.
fn adopt(keystore: &Keystore, table: &KeyTable) {
    keystore.publish(keystore.record(table).unwrap());
    for pending in keystore.pending_keys() {
        keystore.add_unwrapped(material(pending.key, pending.purpose)).unwrap();
    }
}

fn settled(raw: u64) -> LoadMark {
    LoadMark::Settled { token: token(raw) }
}

fn recording(base: &DiskImage) -> (Arc<RecordingFiles>, Arc<CallLog>) {
    RecordingFiles::over(base.to_memory(), base.clone()).unwrap()
}

/// Wraps `files` to simulate a process that is killed after `calls` file-system calls.
fn crash_after(calls: u64, files: SharedFiles) -> SharedFiles {
    let (failing, failures) = FailingFiles::over(files);
    failures.add(FailureRule::crash_after(calls));
    failing
}

fn image_of(files: &MemoryFiles) -> DiskImage {
    let mut image = DiskImage::empty(ROOT);
    files.paths().into_iter().for_each(|path| image.put(&path, files.get(&path).unwrap()));
    image
}

/// Decodes a valid sidecar of the current version.
fn decoded(bytes: &[u8]) -> Option<Sidecar> {
    match decode(bytes) {
        Ok(ParsedSidecar::Known(sidecar)) => Some(*sidecar),
        Ok(ParsedSidecar::UnsupportedVersion(_)) | Err(_) => None,
    }
}
