//! No nonce is used twice with the same key, whatever happens to the data directories of a node.
//!
//! A seeded simulation runs several data directories of the same node. It encrypts data, rotates keys, and exhausts
//! counters and epochs. It also restarts the node, kills it during startup, and cuts the power. It clones and restores
//! directories. Each encryption uses a nonce from the real keystore. A `Recorder` reads the nonce from the envelope and
//! counts repetitions.
//!
//! Two things keep nonces unique: the epoch and the random salt. Further tests disable one or both, and show that:
//!
//! - Epochs alone are enough, unless a directory is copied or a key runs out of epochs.
//! - The salt alone is enough.
//! - With neither of them, every restart repeats nonces.
//!
//! `cargo test -p elastickv-keyring nonces` performs 1e6 encryptions. With `ELASTICKV_SCALE=full` and
//! `--release` it performs 1e8, in some minutes.

use std::collections::HashMap;

use bytes::BytesMut;
use elastickv_crypto::{EntryContext, EnvelopeHeader, ROW_HEADER_BYTES, RowContext, Usage};
use elastickv_sys::random::Random;

use super::*;

/// A key id, the first eight bytes of a nonce (node, epoch and salt), and the counter of the nonce.
pub(super) type RecordedNonce = (u32, u64, u32);

/// Encrypts an empty log entry, and returns the nonce from the envelope.
pub(super) fn encrypted(encrypting: KeyAndNonce<Raft>) -> RecordedNonce {
    let mut envelope = BytesMut::new();
    let context = EntryContext { group: GroupId::CONTROL };
    encrypting.dek.encrypt(encrypting.nonce, context, &mut envelope, |_| ()).unwrap();
    read::<Raft>(&envelope)
}

fn encrypted_row(encrypting: KeyAndNonce<Storage>) -> RecordedNonce {
    let mut envelope = BytesMut::new();
    let context = RowContext { header: &[0; ROW_HEADER_BYTES], row_key: b"row" };
    encrypting.dek.encrypt(encrypting.nonce, context, b"", &mut envelope).unwrap();
    read::<Storage>(&envelope)
}

fn read<U: Usage>(envelope: &[u8]) -> RecordedNonce {
    let header = EnvelopeHeader::<U>::parse(envelope).unwrap();
    let (load, counter) = header.nonce().split_first_chunk().unwrap();
    let counter = u32::from_be_bytes(counter.try_into().unwrap());
    (header.key().get(), u64::from_be_bytes(*load), counter)
}

/// Stores the used counters for each key, node, epoch and salt. The inner map stores ranges, as first → last counter.
#[derive(Default)]
pub(super) struct Recorder {
    seen: HashMap<(u32, u64), BTreeMap<u32, u32>>,
    pub encryptions: u64,
    pub repeated: u64,
}

impl Recorder {
    pub fn record(&mut self, (key, load, counter): RecordedNonce) {
        self.encryptions += 1;
        let intervals = self.seen.entry((key, load)).or_default();
        match intervals.range_mut(..=counter).next_back() {
            Some((_, end)) if *end >= counter => self.repeated += 1,
            Some((_, end)) if *end + 1 == counter => *end = counter,
            _ => {
                intervals.insert(counter, counter);
            }
        }
    }
}

#[test]
fn control_the_recorder_finds_repetitions() {
    let mut recorder = Recorder::default();
    let encryptions =
        [(1, 1, 1), (1, 1, 2), (1, 1, 3), (2, 1, 2), (1, 2, 2), (1, 1, 9), (1, 1, 8), (1, 1, u32::MAX)];
    encryptions.into_iter().for_each(|nonce| recorder.record(nonce));
    assert_eq!((recorder.encryptions, recorder.repeated), (8, 0));
    encryptions.into_iter().for_each(|nonce| recorder.record(nonce));
    assert_eq!((recorder.encryptions, recorder.repeated), (16, 8));
}

/// The settings of a simulation. With `copies`, directories are cloned and restored. With `last_epochs`, a process may
/// reuse the last epoch of a key. In both cases, only the salt keeps the nonces unique.
#[derive(Clone, Copy)]
struct Rules {
    fresh_salt: bool,
    durable_epochs: bool,
    copies: bool,
    last_epochs: bool,
}

const ALL: Rules = Rules { fresh_salt: true, durable_epochs: true, copies: true, last_epochs: true };
const PLAIN: Rules = Rules { copies: false, last_epochs: false, ..ALL };

/// A random source that always returns the same salt. It treats every request for four bytes as a salt.
#[derive(Debug)]
pub(super) struct FixedSaltRandom(SharedRandom);

impl FixedSaltRandom {
    pub fn shared(seed: u64) -> SharedRandom {
        Arc::new(Self(SeededRandom::shared(seed)))
    }
}

impl Random for FixedSaltRandom {
    fn fill(&self, bytes: &mut [u8]) {
        if bytes.len() == 4 { bytes.fill(7) } else { self.0.fill(bytes) }
    }
}

/// A data directory and its process.
struct DataDir {
    memory: Arc<MemoryFiles>,
    call_log: Arc<CallLog>,
    recording: SharedFiles,
    keystore: Option<Arc<Keystore>>,
    table: KeyTable,
    /// The content of the directory before the node last started.
    before: DiskImage,
}

#[derive(Default, Debug)]
struct EventCounts {
    starts: u64,
    interrupted_start: u64,
    power_losses: u64,
    rotations: u64,
    clones: u64,
    rollback: u64,
    counters_exhausted: u64,
    epochs_exhausted: u64,
}

struct Simulation {
    rules: Rules,
    random: SharedRandom,
    dirs: Vec<DataDir>,
    saved: Vec<(DiskImage, KeyTable)>,
    recorder: Recorder,
    counts: EventCounts,
}

impl DataDir {
    fn of(image: &DiskImage, table: KeyTable) -> Self {
        let memory = image.to_memory();
        let (recording, call_log) = RecordingFiles::over(memory.clone(), image.clone()).unwrap();
        Self { memory, call_log, recording, keystore: None, table, before: image.clone() }
    }
}

impl Simulation {
    /// The simulation adds its events to `counts`.
    fn new(seed: u64, rules: Rules, counts: EventCounts) -> Self {
        let random =
            if rules.fresh_salt { SeededRandom::shared(seed) } else { FixedSaltRandom::shared(seed) };
        let (dirs, saved, recorder) = Default::default();
        let mut simulation = Self { rules, random, dirs, saved, recorder, counts };
        let mut dir = DataDir::of(&DiskImage::empty(ROOT), table(token(0)));
        let keystore = simulation.node(Arc::clone(&dir.recording)).start().unwrap();
        dir.table = table(keystore.load_token());
        adopt(&keystore, &dir.table);
        // Take the image only now, so that it contains the first sidecar.
        dir.before = image_of(&dir.memory);
        dir.keystore = Some(keystore);
        simulation.dirs.push(dir);
        simulation
    }

    fn node(&self, files: SharedFiles) -> Node {
        let node = Node::new(files, 0);
        Node { random: Arc::clone(&self.random), exhausted: ExhaustedEpochPolicy::Accept, ..node }
    }

    fn random_below(&self, below: u64) -> u64 {
        self.random.u64() % below
    }

    fn step(&mut self) {
        let dir = self.random_below(self.dirs.len() as u64) as usize;
        match self.random_below(100) {
            0..55 => self.encrypt(dir),
            55..68 => self.restart(dir),
            68..76 => self.interrupted_start(dir),
            76..80 => self.lose_power(dir),
            80..86 => self.rotate(dir),
            86..89 => self.nearly_exhaust_counter(dir),
            89..92 if self.rules.copies => self.clone_dir(dir),
            92..94 if self.rules.copies => self.save(dir),
            94..97 if self.rules.copies => self.rollback(dir),
            _ => self.restart(dir),
        }
    }

    fn encrypt(&mut self, dir: usize) {
        let run = 1 + self.random_below(400);
        let Some(keystore) = &self.dirs[dir].keystore else { return };
        for number in 0..run {
            let encrypted = match number % 4 {
                0 => keystore.key_and_nonce::<Storage>().map(encrypted_row),
                _ => keystore.key_and_nonce::<Raft>().map(encrypted),
            };
            match encrypted {
                Ok(nonce) => self.recorder.record(nonce),
                Err(KeyringError::LocalEpochExhausted { .. }) => {
                    self.counts.counters_exhausted += 1;
                    break;
                }
                Err(other) => panic!("{other}"),
            }
        }
    }

    /// Starts a process on the directory and registers it.
    fn restart(&mut self, dir: usize) {
        let directory = &mut self.dirs[dir];
        if !self.rules.durable_epochs {
            *directory = DataDir::of(&directory.before, directory.table.clone());
        }
        directory.before = image_of(&directory.memory);
        self.counts.starts += 1;
        let keystore = self.node(Arc::clone(&self.dirs[dir].recording)).start().unwrap();
        let dir = &mut self.dirs[dir];
        dir.table = dir.table.clone().register(&keystore);
        adopt(&keystore, &dir.table);
        let exhausted = keystore.status().iter().filter(|it| it.epoch == LocalEpoch::EXHAUSTED).count();
        self.counts.epochs_exhausted += exhausted as u64;
        dir.keystore = Some(keystore);
    }

    /// Kills the node at a random file-system call during startup, and then starts the node again.
    fn interrupted_start(&mut self, dir: usize) {
        let failing = crash_after(self.random_below(40), self.dirs[dir].recording.clone());
        // If the startup succeeds, the process ends at once. It has then recorded an epoch but encrypted nothing.
        self.counts.interrupted_start += u64::from(self.node(failing).start().is_err());
        self.restart(dir);
    }

    /// The node is killed while it starts, and then the power fails.
    fn lose_power(&mut self, dir: usize) {
        let failing = crash_after(self.random_below(40), self.dirs[dir].recording.clone());
        let _ = self.node(failing).start();
        let call_log = &self.dirs[dir].call_log;
        let disk = call_log.disk_after(call_log.len()).unwrap();
        let states: Vec<_> = disk.states(16, self.random_below(1 << 40)).collect();
        let left = &states[self.random_below(states.len() as u64) as usize];
        let (table, before) = (self.dirs[dir].table.clone(), self.dirs[dir].before.clone());
        self.dirs[dir] = DataDir { before, ..DataDir::of(left, table) };
        self.counts.power_losses += 1;
        self.restart(dir);
    }

    /// Replaces the active key of one purpose. Sometimes the new key has almost no epochs left. Older keys move one
    /// state forward: retiring keys are closed, and closed keys are removed.
    fn rotate(&mut self, dir: usize) {
        let purpose = Purpose::ALL[self.random_below(2) as usize];
        let id = (self.random_below(u64::from(u32::MAX) - 1) + 1) as u32;
        let earlier = registered(0xFFF9 + self.random_below(5) as u16, token(1));
        let earlier = earlier.filter(|_| self.random_below(3) == 0 && self.rules.last_epochs);
        let dir = &mut self.dirs[dir];
        let Some(keystore) = &dir.keystore else { return };
        dir.table.keys.retain(|_, entry| entry.purpose != purpose || entry.state != KeyState::Closed);
        for entry in dir.table.keys.values_mut().filter(|entry| entry.purpose == purpose) {
            entry.state = match entry.state {
                KeyState::Installed | KeyState::Active => KeyState::Retiring,
                KeyState::Retiring | KeyState::Closed => KeyState::Closed,
            };
        }
        let at = dir.table.index.get() + 1;
        dir.table = dir.table.clone().at(at).with(id, purpose, KeyState::Active, earlier);
        let change = keystore.record(&dir.table).unwrap();
        for it in keystore.registrations().iter().filter(|it| it.key == key(id)) {
            dir.table.keys.get_mut(&it.key).unwrap().registered = registered(it.epoch.get(), it.token);
        }
        keystore.publish(change);
        adopt(keystore, &dir.table);
        // Without `durable_epochs`, a restart restores the disk image `before`. So add the new key to that image.
        dir.before = if self.rules.durable_epochs { dir.before.clone() } else { image_of(&dir.memory) };
        self.counts.rotations += 1;
    }

    fn nearly_exhaust_counter(&mut self, dir: usize) {
        let purpose = Purpose::ALL[self.random_below(2) as usize];
        let counter = elastickv_crypto::NONCES_PER_SOURCE - self.random_below(300);
        let Some(keystore) = &self.dirs[dir].keystore else { return };
        keystore.skip_to(purpose, counter);
        self.counts.counters_exhausted += 1;
    }

    /// Copies the directory and starts a process on the copy.
    fn clone_dir(&mut self, dir: usize) {
        if self.dirs.len() == 6 {
            self.dirs.remove(0);
        }
        let original = &self.dirs[dir.min(self.dirs.len() - 1)];
        self.dirs.push(DataDir::of(&image_of(&original.memory), original.table.clone()));
        self.restart(self.dirs.len() - 1);
        self.counts.clones += 1;
    }

    fn save(&mut self, dir: usize) {
        let dir = &self.dirs[dir];
        self.saved.push((image_of(&dir.memory), dir.table.clone()));
    }

    /// Restores a saved directory.
    fn rollback(&mut self, dir: usize) {
        if self.saved.is_empty() {
            return;
        }
        let (image, table) = self.saved[self.random_below(self.saved.len() as u64) as usize].clone();
        self.dirs[dir] = DataDir::of(&image, table);
        self.restart(dir);
        self.counts.rollback += 1;
    }
}

/// Runs simulations with the seeds 1, 2, 3, … until enough encryptions are done. Each simulation does at
/// most `per_seed` encryptions. Returns the number of repeated nonces.
fn run(encryptions: u64, per_seed: u64, rules: Rules) -> (u64, EventCounts) {
    let (mut total, mut repeated, mut counts) = (0, 0, EventCounts::default());
    for seed in 1.. {
        let mut simulation = Simulation::new(seed, rules, counts);
        while simulation.recorder.encryptions < per_seed {
            simulation.step();
        }
        total += simulation.recorder.encryptions;
        repeated += simulation.recorder.repeated;
        assert!(!(rules.fresh_salt && simulation.recorder.repeated > 0), "seed {seed} repeats a nonce");
        counts = simulation.counts;
        if total >= encryptions {
            break;
        }
    }
    println!("{total} encryptions, {repeated} repeated; {counts:?}");
    (repeated, counts)
}

#[test]
fn no_nonce_is_used_twice() {
    let (encryptions, per_seed) = if full() { (100_000_000, 2_000_000) } else { (1_000_000, 50_000) };
    let (repeated, counts) = run(encryptions, per_seed, ALL);
    assert_eq!(repeated, 0);
    let minimums = [
        (counts.starts, 2000),
        (counts.interrupted_start, 300),
        (counts.power_losses, 200),
        (counts.rotations, 300),
        (counts.clones, 100),
        (counts.rollback, 100),
        (counts.counters_exhausted, 200),
        (counts.epochs_exhausted, 100),
    ];
    assert!(minimums.iter().all(|(found, minimum)| found >= minimum), "{counts:?}: some event is too rare");
}

fn repeated(rules: Rules) -> u64 {
    run(100_000, 50_000, rules).0
}

/// Random salts would hide the reuse of an epoch. So this test fixes the salt, and only the epochs can keep the nonces
/// unique.
#[test]
fn epochs_are_sufficient_without_copied_directories() {
    let (encryptions, per_seed) = if full() { (100_000_000, 20_000) } else { (500_000, 10_000) };
    assert_eq!(run(encryptions, per_seed, Rules { fresh_salt: false, ..PLAIN }).0, 0);
}

#[test]
fn the_salt_is_sufficient_if_epochs_are_forgotten() {
    assert_eq!(repeated(Rules { durable_epochs: false, ..ALL }), 0);
}

#[test]
fn control_with_a_fixed_salt_clones_repeat_nonces() {
    let found = repeated(Rules { fresh_salt: false, copies: true, ..PLAIN });
    assert!(found > 1000, "{found}");
}

#[test]
fn control_with_a_fixed_salt_exhausted_epochs_repeat_nonces() {
    let found = repeated(Rules { fresh_salt: false, last_epochs: true, ..PLAIN });
    assert!(found > 1000, "{found}");
}

#[test]
fn control_without_salt_and_epochs_restarts_repeat_nonces() {
    let found = repeated(Rules { fresh_salt: false, durable_epochs: false, ..PLAIN });
    assert!(found > 1000, "{found}");
}
