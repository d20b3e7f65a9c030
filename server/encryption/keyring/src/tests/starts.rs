//! Tests of node startup: restarts, crashes during startup, and directories with parts from an old copy.

use super::*;

const PARTS: [&str; 3] = ["encryption/keys.json", "store-load", "log-load"];

fn at(name: &str) -> PathBuf {
    Path::new(ROOT).join(name)
}

/// Bootstraps a node, and then restarts it `more` times.
fn started(more: usize) -> (Arc<MemoryFiles>, Node) {
    let (files, node, _, _) = bootstrapped();
    (0..more).for_each(|_| drop(node.start().unwrap()));
    (files, node)
}

#[test]
fn every_startup_writes_a_new_epoch_and_updates_all_load_marks() {
    let (_, node) = started(0);
    assert_eq!(node.epochs(), [0, 0]);
    let mut tokens = vec![node.sidecar().load.token()];
    for start in 1..5 {
        let keystore = node.start().unwrap();
        let (now, sidecar) = (keystore.load_token(), node.sidecar());
        assert!(!tokens.contains(&now));
        tokens.push(now);
        assert_eq!(node.epochs(), [start, start]);
        assert_eq!(sidecar.load, LoadMark::Settled { token: now });
        assert!(sidecar.keys.values().all(|entry| entry.token == now));
        for part in ["store-load", "log-load"] {
            let record = LoadRecord { mark: sidecar.load, reached: Some(LocalEpoch::new(start)) };
            assert_eq!(node.load_mark_file(part).read().unwrap(), Some(record));
        }
        let registered = keystore.registrations();
        assert!(registered.iter().all(|it| it.token == now && it.epoch.get() == start));
        assert_eq!(registered.len(), 2);
    }
}

/// Starts the node, kills it after `calls` file-system calls, and cuts the power. Returns the possible disk states, and
/// whether the startup had completed.
fn interrupt_start(base: &DiskImage, calls: u64, seed: u64, max_states: u64) -> (Vec<DiskImage>, bool) {
    let (files, call_log) = recording(base);
    let ended = Node::new(crash_after(calls, files), seed).start().is_ok();
    let disk = call_log.disk_after(call_log.len()).unwrap();
    (disk.states(max_states, calls).collect(), ended)
}

/// Interrupts the startup at every file-system call, and tries every disk state that a power loss could leave. The next
/// startup is interrupted in the same way. Returns the number of states that were tried.
fn every_crash_point(base: &DiskImage, highest: Option<u16>) -> u64 {
    let pairs = if full() { 64 } else { 2 };
    let mut tried = 0;
    // The node must be able to start again. Its epochs must be higher than after any completed startup.
    let mut check_next = |image: &DiskImage, ended: bool| {
        let node = Node::new(image.to_memory(), 55_555);
        node.start().unwrap();
        if let Some(highest) = highest {
            let floor = highest + 1 + u16::from(ended);
            assert!(node.epochs().iter().all(|epoch| *epoch >= floor), "{:?} under {floor}", node.epochs());
        }
        tried += 1;
    };
    for calls in 0.. {
        let (states, ended) = interrupt_start(base, calls, 100 + calls, 1 << 16);
        states.iter().for_each(|image| check_next(image, ended));
        for image in states.iter().take(pairs) {
            for again in 0.. {
                let (states, ended_again) = interrupt_start(image, again, 10_000 + again, pairs as u64);
                states.iter().for_each(|image| check_next(image, ended || ended_again));
                if ended_again {
                    break;
                }
            }
        }
        if ended {
            break;
        }
    }
    tried
}

#[test]
fn a_node_starts_after_an_interrupted_start() {
    let (files, node) = started(3);
    let tried = every_crash_point(&image_of(&files), Some(node.epochs()[0]));
    assert!(tried > 100, "{tried}");
}

#[test]
fn a_node_without_a_sidecar_starts_after_an_interrupted_startup() {
    let files = MemoryFiles::shared();
    let fresh = every_crash_point(&DiskImage::empty(ROOT), None);
    Node::new(files.clone(), 3).start().unwrap();
    let later = every_crash_point(&image_of(&files), None);
    assert!(fresh + later > 100, "{fresh} + {later}");
}

/// Control test: the node writes its new token to all parts, without first recording that a startup is in progress.
#[test]
fn control_if_the_startup_is_not_recorded_a_crash_looks_like_a_rollback() {
    let (files, node) = started(3);
    let mut contradictions = 0;
    for calls in 0..60 {
        let files = files.copy();
        let naive = Node::new(crash_after(calls, files.clone()), 1);
        let mut sidecar = node.sidecar();
        sidecar.load = settled(4711);
        sidecar.keys.values_mut().for_each(|entry| entry.advance(token(4711)));
        let _ = naive.file().save(None, sidecar).map(|_| {
            let _ = naive.load_mark_file("store-load").write(settled(4711).into());
            let _ = naive.load_mark_file("log-load").write(settled(4711).into());
        });
        let next = Node::new(files, 2).start();
        contradictions += u32::from(matches!(next, Err(KeyringError::PartsRolledBack { .. })));
    }
    assert!(contradictions > 5, "{contradictions}");
}

#[test]
fn an_interrupted_start_is_continued_with_the_same_epoch() {
    let (files, node) = started(2);
    let (previous, now) = (node.sidecar().load.token(), token(4711));
    node.edit_sidecar(|sidecar| {
        sidecar.load = LoadMark::Starting { token: now, previous: Some(previous) };
        sidecar.keys.values_mut().for_each(|entry| entry.advance(now));
    });
    for (store, log) in [(previous, previous), (now, previous), (now, now), (previous, now)] {
        let copy = Node::new(files.copy(), 8);
        copy.load_mark_file("store-load").write(LoadMark::Settled { token: store }.into()).unwrap();
        copy.load_mark_file("log-load").write(LoadMark::Settled { token: log }.into()).unwrap();
        let keystore = copy.start().unwrap();
        assert_eq!((keystore.load_token(), copy.epochs()), (now, node.epochs()));
    }
    node.load_mark_file("log-load").write(settled(1).into()).unwrap();
    assert!(matches!(node.start(), Err(KeyringError::PartsRolledBack { parts: MismatchedParts::Log })));
    node.files.remove_file(&at("log-load")).unwrap();
    assert!(matches!(node.start(), Err(KeyringError::PartsRolledBack { parts: MismatchedParts::Log })));
}

/// Each run interrupts a rotation at a different file-system call. After the restart, the node replays the log entry of
/// the rotation, because the store has not applied that entry.
#[test]
fn an_interrupted_key_change_is_completed_when_the_log_is_replayed() {
    let (files, node) = started(1);
    let (base, id) = (image_of(&files), key(3));
    let rotated = table(node.sidecar().load.token()).at(20).set(1, KeyState::Retiring);
    let rotated = rotated.with(3, Purpose::Storage, KeyState::Active, None);
    let (mut old, mut new) = (0, 0);
    for calls in 0.. {
        let (files, call_log) = recording(&base);
        let (failing, failures) = FailingFiles::over(files);
        let keystore = Node::new(failing, 1).start().unwrap();
        let load = keystore.load_token();
        failures.add(FailureRule::crash_after(calls));
        let ended = keystore.record(&rotated).is_ok();
        for image in call_log.disk_after(call_log.len()).unwrap().states(1 << 16, 1) {
            let node = Node::new(image.to_memory(), 2);
            let found = node.sidecar();
            let recorded_key = found.keys.contains_key(&id);
            assert!(recorded_key || !ended, "acknowledged but lost");
            let expected = if recorded_key { (20, 3) } else { (10, 1) };
            assert_eq!((found.applied.get(), found.active.storage.get()), expected);
            assert!(found.keys.values().all(|entry| entry.token == load), "token of the interrupted start");
            (old, new) = (old + u32::from(!recorded_key), new + u32::from(recorded_key));

            adopt(&node.start().unwrap(), &rotated);
            assert_eq!(node.epochs()[2], u16::from(recorded_key), "a recorded epoch is not used again");
            assert_eq!(node.sidecar().active.storage, id);
            assert_eq!(node.epochs()[0], 3);
        }
        if ended {
            break;
        }
    }
    assert!(old > 5 && new > 1, "{old} old and {new} new");
}

#[test]
fn rolled_back_parts_are_refused_and_nothing_is_written() {
    let (files, node) = started(1);
    let old = files.copy();
    node.start().unwrap();
    let cases: [(&[usize], MismatchedParts); 6] = [
        (&[0], MismatchedParts::Sidecar),
        (&[1], MismatchedParts::Store),
        (&[2], MismatchedParts::Log),
        (&[1, 2], MismatchedParts::Sidecar),
        (&[0, 1], MismatchedParts::Log),
        (&[0, 2], MismatchedParts::Store),
    ];
    for (rolled_back, parts) in cases {
        let mixed = files.copy();
        for part in rolled_back {
            mixed.put(&at(PARTS[*part]), old.get(&at(PARTS[*part])).unwrap());
        }
        let before = image_of(&mixed);
        let refused = Node::new(mixed.clone(), 8).start().unwrap_err();
        assert_eq!(refused, KeyringError::PartsRolledBack { parts }, "rolled back: {rolled_back:?}");
        assert_eq!(image_of(&mixed), before, "a refused start writes nothing");
    }
    assert!(Node::new(old, 8).start().is_ok(), "a rollback of all parts cannot be detected locally");
}

#[test]
fn a_lost_store_is_accepted_but_a_lost_log_is_refused() {
    let (files, _) = started(2);
    let without = |names: &[&str]| {
        let files = files.copy();
        names.iter().for_each(|name| elastickv_sys::files::Files::remove_file(&*files, &at(name)).unwrap());
        Node::new(files, 9).start().map(drop)
    };
    assert_eq!(without(&["store-load"]), Ok(()));
    assert_eq!(without(&["log-load"]), Err(KeyringError::PartsRolledBack { parts: MismatchedParts::Log }));
    // A missing sidecar is accepted here. If the store is encrypted, the server refuses to start earlier.
    assert_eq!(without(&["encryption/keys.json", "store-load"]), Ok(()));
    let log = without(&["encryption/keys.json", "log-load"]);
    assert_eq!(log, Err(KeyringError::PartsRolledBack { parts: MismatchedParts::StoreAndLog }));
}

#[test]
fn store_and_log_are_compared_if_there_is_no_sidecar() {
    let (files, node) = new_node();
    node.start().unwrap();
    let old = files.copy();
    node.start().unwrap();
    for part in ["store-load", "log-load"] {
        let mixed = files.copy();
        mixed.put(&at(part), old.get(&at(part)).unwrap());
        let refused = Node::new(mixed, 8).start().unwrap_err();
        assert_eq!(refused, KeyringError::PartsRolledBack { parts: MismatchedParts::StoreAndLog });
    }
}

#[test]
fn an_unreadable_load_mark_stops_the_start() {
    let (files, node) = started(1);
    files.put(&at("log-load"), vec![1; 32]);
    let refused = node.start().unwrap_err();
    assert!(matches!(refused, KeyringError::LoadMark { part: "log directory", .. }), "{refused}");
}

#[test]
fn a_node_with_exhausted_epochs_starts_only_if_the_policy_allows_it() {
    let (files, node) = started(0);
    node.set_epochs(0xFF7F);
    node.start().unwrap();
    assert_eq!(node.epochs(), [0xFF80, 0xFF80]);
    let before = image_of(&files);
    let refused = node.start().unwrap_err();
    assert!(matches!(refused, KeyringError::LocalEpochExhausted { key: found, .. } if found == key(1)));
    assert_eq!(image_of(&files), before, "a refused start writes nothing");

    node.set_epochs(0xFFFE);
    let accepting = Node { exhausted: ExhaustedEpochPolicy::Accept, ..node.clone() };
    let last = node.sidecar().keys[&key(1)].token;
    let mut first = None;
    for _ in 0..2 {
        let keystore = accepting.start().unwrap();
        assert_eq!(node.epochs(), [0xFFFF, 0xFFFF]);
        assert_eq!(keystore.registrations(), [], "the old registration stands");
        let first = *first.get_or_insert(keystore.load_token());
        let owners: Vec<_> = node.sidecar().keys.values().map(|entry| entry.token).collect();
        assert_eq!(owners, [first, first], "only the first start owns the exhausted epoch");
        adopt(&keystore, &table(last).register_all(0xFFFE, last));
        keystore.key_and_nonce::<Storage>().unwrap();
    }
    assert!(node.start().is_err(), "consent is for one start");
}

/// The node has no ordinary epochs left, and the cluster has rotated the keys. The node may now use the reserved
/// epochs. It needs several of them, because it may crash again before it receives the new keys.
#[test]
fn each_reserved_epoch_of_a_replaced_key_is_used_once() {
    let (files, node) = started(0);
    node.set_epochs(0xFF80);
    assert!(node.start().is_err());
    let catching_up = Node { replaced: [key(1), key(2)].into(), ..node.clone() };
    let only_one = Node { replaced: [key(1)].into(), ..node.clone() };
    assert!(only_one.start().is_err(), "the other one is still in use");
    for epoch in 0xFF81..=0xFFFF {
        let keystore = catching_up.start().unwrap();
        assert_eq!(node.epochs(), [epoch, epoch]);
        let recorded = node.load().unwrap().unwrap();
        assert!(recorded.epoch(key(1), keystore.load_token(), ExhaustedEpochPolicy::Refuse).is_some());
    }
    let before = image_of(&files);
    assert!(catching_up.start().is_err(), "its nonces may be used");
    assert_eq!(image_of(&files), before);
    let mut sidecar = node.sidecar();
    sidecar.keys.values_mut().for_each(|entry| entry.state = KeyState::Retiring);
    for (id, old) in [(8, 1), (9, 2)] {
        let mut new = sidecar.keys[&key(old)].clone();
        (new.state, new.epoch) = (KeyState::Active, LocalEpoch::ZERO);
        sidecar.keys.insert(key(id), new);
    }
    (sidecar.active.storage, sidecar.active.raft) = (key(8), key(9));
    node.file().save(None, sidecar).unwrap();
    node.start().expect("it has the new keys, and the old ones do not matter any more");
}

#[test]
fn closed_keys_get_a_new_epoch_but_never_prevent_a_startup() {
    let (_, node) = started(0);
    node.edit_sidecar(|sidecar| {
        let closed = SidecarKey { state: KeyState::Closed, ..sidecar.keys[&key(1)].clone() };
        sidecar.keys.insert(key(8), closed.clone());
        sidecar.keys.insert(key(9), SidecarKey { epoch: LocalEpoch::new(0xFFFE), ..closed });
    });
    for start in 1..=2 {
        let keystore = node.start().unwrap();
        assert!(keystore.registrations().iter().all(|it| it.key != key(9)));
        assert_eq!(node.epochs()[..3], [start; 3]);
    }
    assert_eq!(node.sidecar().keys[&key(9)].epoch, LocalEpoch::EXHAUSTED);
}
