//! A lost sidecar is rebuilt without repeating epochs or nonces.

use elastickv_sys::atomic_file;
use proptest::prelude::*;

use super::nonces::{FixedSaltRandom, Recorder, encrypted};
use super::*;

/// A way in which a node loses its sidecar.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Gone,
    Damaged,
    /// The sidecar was replaced by a copy from before the last restart.
    Older,
    Foreign,
}

const LOSSES: [Loss; 4] = [Loss::Gone, Loss::Damaged, Loss::Older, Loss::Foreign];

/// Gives the key table to the keystore, and encrypts three times.
fn encrypt(keystore: &Keystore, table: &KeyTable, recorder: &mut Recorder) {
    adopt(keystore, table);
    (0..3).for_each(|_| recorder.record(encrypted(keystore.key_and_nonce().unwrap())));
}

/// Starts the node, registers it and encrypts three times. Returns the key table with the registration.
fn register_and_encrypt(node: &Node, recorder: &mut Recorder) -> KeyTable {
    let keystore = node.start().unwrap();
    let table = table(token(1)).register(&keystore);
    encrypt(&keystore, &table, recorder);
    table
}

/// Returns a node whose salt never changes, so that only the epochs keep its nonces unique.
fn node_with_a_fixed_salt() -> Node {
    Node { random: FixedSaltRandom::shared(5), ..new_node().1 }
}

fn lose(node: &Node, loss: Loss, older: &[u8]) {
    let path = node.sidecar_path();
    match loss {
        Loss::Gone => node.files.remove_file(&path).unwrap(),
        Loss::Damaged => atomic_file::replace(&*node.files, &path, b"{ \"version\": 1,").unwrap(),
        Loss::Older => atomic_file::replace(&*node.files, &path, older).unwrap(),
        Loss::Foreign => {
            let other = Sidecar { node: "n2".parse().unwrap(), ..decoded(older).unwrap() };
            atomic_file::replace(&*node.files, &path, &encode(&other).unwrap()).unwrap();
        }
    }
    node.files.sync_dir(path.parent().unwrap()).unwrap();
}

/// Starts a node twice and then applies `loss` to its sidecar. Returns the disk, the key table and the used nonces.
fn lost(loss: Loss) -> (DiskImage, KeyTable, Recorder) {
    let (files, call_log) = recording(&DiskImage::empty(ROOT));
    let node = Node::new(files, 3);
    let mut recorder = Recorder::default();
    register_and_encrypt(&node, &mut recorder);
    let older = node.files.read(&node.sidecar_path(), 1 << 20).unwrap();
    let table = register_and_encrypt(&node, &mut recorder);
    lose(&node, loss, &older);
    let image = call_log.disk_after(call_log.len()).unwrap().states(MAX_STATES, 1).next().unwrap();
    (image, table, recorder)
}

fn resync_with(
    node: &Node,
    table: &KeyTable,
    change: impl FnOnce(&mut SidecarResync),
) -> Result<ResyncedSidecar> {
    let (store, log) = (node.load_mark_file("store-load"), node.load_mark_file("log-load"));
    let mut resync = SidecarResync {
        file: node.file(),
        store_and_log: StoreAndLog { store: &store, log: &log },
        random: node.random.clone(),
        table: table.clone(),
        cutovers: BTreeMap::new(),
        until: table.index,
        used: BTreeMap::new(),
        registered: BTreeMap::new(),
    };
    change(&mut resync);
    resync.run()
}

fn resync(node: &Node, table: &KeyTable) -> Result<ResyncedSidecar> {
    resync_with(node, table, |_| ())
}

#[test]
fn after_any_loss_of_the_sidecar_a_resync_reuses_no_epoch() {
    for loss in LOSSES {
        let (image, table, mut recorder) = lost(loss);
        let node = Node::new(image.to_memory(), 7);
        assert!(node.start().is_err() || matches!(loss, Loss::Gone), "{loss:?}");
        let node = Node::new(image.to_memory(), 7);
        let done = resync(&node, &table).unwrap();
        assert!(!done.in_order && done.aside.is_some() != matches!(loss, Loss::Gone), "{loss:?}");
        assert_eq!(node.epochs(), [3, 3], "{loss:?}");
        let asides = node.file().asides().unwrap();
        assert_eq!(asides.len(), usize::from(done.aside.is_some()), "{loss:?}: {asides:?}");
        assert_eq!(node.file().remove_asides().unwrap(), asides);
        assert_eq!(node.file().asides().unwrap(), Vec::<String>::new(), "{loss:?}");
        assert!(resync(&node, &table).unwrap().in_order, "{loss:?}: a resync is idempotent");
        register_and_encrypt(&node, &mut recorder);
        assert_eq!((recorder.encryptions, recorder.repeated), (9, 0), "{loss:?}");
    }
}

#[test]
fn a_rebuild_skips_used_epochs_and_does_not_change_a_valid_sidecar() {
    let (image, table, _) = lost(Loss::Gone);
    let node = Node::new(image.to_memory(), 7);
    let again = |used: u32, epoch: u16| {
        let done = resync_with(&node, &table, |resync| {
            resync.used.insert(key(used), LocalEpoch::new(epoch));
            resync.cutovers.insert(GroupId::CONTROL, index(9));
        });
        assert_eq!(node.sidecar().raft_cutovers.len(), 1);
        (done.unwrap().in_order, node.epochs())
    };
    assert_eq!(again(1, 40), (false, vec![41, 3]));
    assert_eq!(again(1, 41), (true, vec![41, 3]));
    assert_eq!(again(2, u16::MAX), (false, vec![42, u16::MAX]), "key 2 has no epoch left");
}

#[test]
fn a_rebuild_is_refused_if_store_and_log_disagree() {
    let (image, table, _) = lost(Loss::Gone);
    let node = Node::new(image.to_memory(), 7);
    node.load_mark_file("log-load").write(settled(99).into()).unwrap();
    assert!(matches!(resync(&node, &table), Err(KeyringError::PartsRolledBack { .. })));
    assert!(node.load().unwrap().is_none(), "nothing was written");
}

/// The node is killed during startup, and then the sidecar is lost. Each run kills the node at a different call.
#[test]
fn a_sidecar_lost_during_a_start_is_rebuilt() {
    for calls in 0.. {
        let (files, node) = new_node();
        let mut recorder = Recorder::default();
        let table = register_and_encrypt(&node, &mut recorder);
        let started = Node::new(crash_after(calls, files.clone()), 4).start();
        lose(&node, Loss::Gone, b"");
        resync(&node, &table).unwrap_or_else(|error| panic!("after {calls} calls: {error}"));
        register_and_encrypt(&node, &mut recorder);
        assert_eq!((recorder.encryptions, recorder.repeated), (6, 0), "after {calls} calls");
        if started.is_ok() {
            assert!(calls >= 10, "a start has only {calls} calls");
            break;
        }
    }
}

/// The test cuts the power after each file-system call of a rebuild, and tries every possible disk state.
#[test]
fn an_interrupted_rebuild_is_atomic_and_repeatable() {
    let mut tried = 0;
    for loss in LOSSES {
        let (image, table, _) = lost(loss);
        let before = Node::new(image.to_memory(), 7).try_sidecar();
        let (files, call_log) = recording(&image);
        let rebuilt = Ok(Some(resync(&Node::new(files, 7), &table).unwrap().sidecar.sidecar().clone()));
        for calls in 0..=call_log.len() {
            let disk = call_log.disk_after(calls).unwrap();
            assert!(disk.count() <= MAX_STATES);
            for state in disk.states(MAX_STATES, 1) {
                tried += 1;
                let node = Node::new(state.to_memory(), 7);
                let found = node.try_sidecar();
                assert!(found == before || found == rebuilt, "{loss:?} after {calls}: {found:?}");
                assert!(calls < call_log.len() || found == rebuilt, "acknowledged but lost");
                resync(&node, &table).unwrap();
                assert!(node.epochs().iter().all(|epoch| *epoch >= 3));
                node.start().unwrap();
            }
        }
    }
    assert!(tried > 100, "only {tried} states");
}

/// For each loss, this function starts the node, destroys its sidecar and rebuilds the sidecar.
fn run_losses(losses: &[usize], copied: bool) -> Recorder {
    let (node, mut recorder) = (node_with_a_fixed_salt(), Recorder::default());
    for loss in losses {
        let table = register_and_encrypt(&node, &mut recorder);
        lose(&node, [Loss::Gone, Loss::Damaged][*loss], b"");
        resync(&node, &table).unwrap();
        if copied {
            // Simulate a sidecar that was copied from another node, which has started only once.
            node.set_epochs(0);
        }
    }
    recorder
}

proptest! {
    #![proptest_config(cases(20, 500))]

    #[test]
    fn nonces_stay_unique_after_repeated_losses(losses in prop::collection::vec(0..2_usize, 2..8)) {
        let recorder = run_losses(&losses, false);
        prop_assert_eq!((recorder.encryptions, recorder.repeated), (3 * losses.len() as u64, 0));
    }
}

#[test]
fn control_epochs_copied_from_another_node_repeat_nonces() {
    let recorder = run_losses(&[0, 1, 0, 1], true);
    assert!(recorder.repeated > 0, "{} encryptions without a repeated nonce", recorder.encryptions);
}

/// Which load marks (the records of the last startup) still exist when the sidecar is rebuilt.
#[derive(Clone, Copy, Debug)]
enum Remaining {
    StoreAndLog,
    /// The store has to be rebuilt.
    LogOnly,
    /// The load marks contain no epoch. This control case expects repeated nonces.
    WithoutEpochs,
}

/// The node starts nine times and encrypts each time, but never registers its new epochs. Then the node loses the
/// sidecar, rebuilds it, and encrypts again. Only the load marks show which epochs were used.
fn run_unregistered(remaining: Remaining, loss: Loss) -> Recorder {
    let (node, mut recorder) = (node_with_a_fixed_salt(), Recorder::default());
    let known_table = table(token(1));
    adopt(&node.start().unwrap(), &known_table);
    let older = node.files.read(&node.sidecar_path(), 1 << 20).unwrap();
    (0..9).for_each(|_| encrypt(&node.start().unwrap(), &known_table, &mut recorder));
    lose(&node, loss, &older);
    match remaining {
        Remaining::StoreAndLog => {}
        Remaining::LogOnly => node.files.remove_file(&node.root.join("store-load")).unwrap(),
        Remaining::WithoutEpochs => ["store-load", "log-load"].into_iter().for_each(|name| {
            let record = node.load_mark_file(name).read().unwrap().unwrap();
            node.load_mark_file(name).write(record.mark.into()).unwrap();
        }),
    }
    resync(&node, &known_table).unwrap();
    assert!(resync(&node, &known_table).unwrap().in_order, "{remaining:?}, {loss:?}: a resync is idempotent");
    (0..9).for_each(|_| encrypt(&node.start().unwrap(), &known_table, &mut recorder));
    recorder
}

#[test]
fn unregistered_epochs_are_not_reused() {
    for loss in LOSSES {
        for remaining in [Remaining::StoreAndLog, Remaining::LogOnly] {
            let recorder = run_unregistered(remaining, loss);
            assert_eq!((recorder.encryptions, recorder.repeated), (54, 0), "{loss:?}, {remaining:?}");
        }
        let recorder = run_unregistered(Remaining::WithoutEpochs, loss);
        assert!(recorder.repeated > 0, "{loss:?}: the control run must repeat nonces");
    }
}

/// A running node receives a key and uses epoch 7. The rebuild knows only the registered epoch, which is 6.
#[test]
fn nonces_stay_unique_for_a_key_that_arrived_after_the_last_start() {
    let (node, mut recorder) = (node_with_a_fixed_salt(), Recorder::default());
    let table = table(token(1)).register_all(6, token(99));
    encrypt(&node.start().unwrap(), &table, &mut recorder);
    assert_eq!(node.epochs(), [7, 7]);
    let mark = node.load_mark_file("log-load").read().unwrap().unwrap();
    assert_eq!(mark.reached, None, "the key arrived after the load mark was written");
    lose(&node, Loss::Gone, b"");
    resync(&node, &table).unwrap();
    encrypt(&node.start().unwrap(), &table, &mut recorder);
    assert_eq!((recorder.encryptions, recorder.repeated), (6, 0));
}

/// The rebuild may use a key table that lacks a newer key. This happens if the store is lost too, and the table comes
/// from a snapshot.
#[test]
fn epochs_are_not_reused_for_a_key_that_is_missing_from_the_key_table() {
    let older = table(token(1));
    let newer = older.clone().at(20).set(2, KeyState::Retiring);
    let newer = newer.with(3, Purpose::Raft, KeyState::Active, registered(0, token(1)));
    for with_floor in [true, false] {
        let (node, mut recorder) = (node_with_a_fixed_salt(), Recorder::default());
        (0..3).for_each(|_| encrypt(&node.start().unwrap(), &newer, &mut recorder));
        lose(&node, Loss::Gone, b"");
        resync_with(&node, &older, |resync| resync.until = index(20)).unwrap();
        if !with_floor {
            node.edit_sidecar(|sidecar| sidecar.epoch_floor = None);
        }
        (0..3).for_each(|_| encrypt(&node.start().unwrap(), &newer, &mut recorder));
        assert_eq!(recorder.encryptions, 18);
        assert_eq!(recorder.repeated == 0, with_floor, "{} repeated", recorder.repeated);
    }
}

#[test]
fn a_restored_directory_is_detected_because_its_epoch_is_below_the_registered_one() {
    let (image, table, _) = lost(Loss::Gone);
    let node = Node::new(image.to_memory(), 7);
    resync(&node, &table).unwrap();
    let held = node.sidecar().keys[&key(1)].epoch;
    let registered_at =
        |epoch| resync_with(&node, &table, |resync| resync.registered = [(key(1), epoch)].into());
    assert!(registered_at(held).unwrap().in_order);
    let registered = held.next().unwrap();
    let rolled_back = KeyringError::DataDirRolledBack { key: key(1), held, registered };
    assert_eq!(registered_at(registered).err(), Some(rolled_back));
    assert_eq!(node.sidecar().keys[&key(1)].epoch, held, "nothing was written");
}
