//! Tests which keys are visible to readers, and when they become visible.

use std::pin::pin;
use std::sync::OnceLock;
use std::task::{Context, Wake};

use elastickv_crypto::KeyMaterial;
use elastickv_sys::task;

use super::*;

fn encrypting_under(keystore: &Keystore) -> Option<u32> {
    keystore.key_and_nonce::<Storage>().ok().map(|encrypting| encrypting.dek.id().get())
}

#[test]
fn a_new_node_has_no_keys_and_no_sidecar() {
    let (files, node) = new_node();
    let keystore = node.start().unwrap();
    assert_eq!(keystore.keyring().active(Purpose::Raft), None);
    assert_eq!(keystore.registrations(), []);
    let refused = keystore.key_and_nonce::<Raft>().unwrap_err();
    assert_eq!(refused, KeyLookupError::NoEncryptingKey { purpose: Purpose::Raft }.into());
    assert_eq!(keystore.record_cutover(GroupId::CONTROL, index(1)), Err(KeyringError::NotRecorded));
    let mut half = table(keystore.load_token());
    half.keys.remove(&key(2));
    let refused = keystore.record(&half).unwrap_err();
    assert_eq!(refused, KeyringError::NoActiveKey { purpose: Purpose::Raft });
    assert_eq!(files.get(&node.sidecar_path()), None);
}

#[test]
fn a_key_is_durable_before_readers_see_it() {
    let (_, node) = new_node();
    let keystore = node.start().unwrap();
    let change = keystore.record(&table(keystore.load_token())).unwrap();
    assert_eq!(node.sidecar().keys.len(), 2, "recorded");
    let unknown = KeyLookupError::Unknown { key: key(1), purpose: Purpose::Storage };
    assert_eq!(keystore.keyring().key::<Storage>(key(1)).map(|dek| dek.id()).unwrap_err(), unknown);
    keystore.publish(change);
    let not_unwrapped = KeyLookupError::NotUnwrapped { key: key(1), purpose: Purpose::Storage };
    assert_eq!(keystore.keyring().key::<Storage>(key(1)).map(|dek| dek.id()).unwrap_err(), not_unwrapped);
    assert_eq!(keystore.keyring().active(Purpose::Storage), Some(key(1)));
    let pending: Vec<_> = keystore.pending_keys().iter().map(|it| it.key).collect();
    assert_eq!(pending, [key(1), key(2)]);
    keystore.add_unwrapped(material(key(1), Purpose::Storage)).unwrap();
    keystore.add_unwrapped(material(key(1), Purpose::Storage)).unwrap();
    assert_eq!(keystore.keyring().key::<Storage>(key(1)).unwrap().id(), key(1));
    assert_eq!(keystore.pending_keys().len(), 1);
}

/// A waker that requests an encryption key at the moment when it is woken.
struct KeyWaiter {
    keystore: Arc<Keystore>,
    found: OnceLock<Option<u32>>,
}

impl Wake for KeyWaiter {
    fn wake(self: Arc<Self>) {
        self.found.set(encrypting_under(&self.keystore)).unwrap();
    }
}

#[test]
fn a_key_is_available_when_its_waiter_is_woken() {
    let keystore = new_node().1.start().unwrap();
    keystore.publish(keystore.record(&table(keystore.load_token())).unwrap());
    let waiter = Arc::new(KeyWaiter { keystore: keystore.clone(), found: OnceLock::new() });
    let waker = waiter.clone().into();
    let mut changes = keystore.changes();
    let mut changed = pin!(changes.changed());
    assert!(changed.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    assert_eq!(encrypting_under(&keystore), None);
    keystore.add_unwrapped(material(key(1), Purpose::Storage)).unwrap();
    assert_eq!(waiter.found.get(), Some(&Some(1)));
}

#[test]
fn failed_lookups_give_a_reason() {
    let (_, _, keystore, table) = bootstrapped();
    let table = table.at(11).with(3, Purpose::Storage, KeyState::Retiring, None).retire(3);
    let held = keystore.keyring();
    let asked = |id| held.key::<Raft>(key(id)).map(|dek| dek.id()).unwrap_err();
    assert_eq!(asked(9), KeyLookupError::Unknown { key: key(9), purpose: Purpose::Raft });
    let other = KeyLookupError::OtherPurpose { key: key(1), asked: Purpose::Raft, found: Purpose::Storage };
    assert_eq!(asked(1), other);
    adopt(&keystore, &table);
    let retired = KeyLookupError::Retired { key: key(3), purpose: Purpose::Storage };
    assert_eq!(keystore.keyring().key::<Storage>(key(3)).map(|dek| dek.id()).unwrap_err(), retired);
    assert!(held.key::<Storage>(key(3)).is_err(), "a loaded keyring is immutable");
}

#[test]
fn a_wrong_unwrapped_key_is_refused() {
    let keystore = new_node().1.start().unwrap();
    keystore.publish(keystore.record(&table(keystore.load_token())).unwrap());
    let other = KeyMaterial::generate(key(1), Purpose::Storage, |bytes| bytes.fill(9));
    assert_eq!(keystore.add_unwrapped(other), Err(KeyringError::KekMismatch { key: key(1) }));
    let misused = keystore.add_unwrapped(material(key(1), Purpose::Raft)).unwrap_err();
    assert!(matches!(misused, KeyringError::Lookup(KeyLookupError::OtherPurpose { .. })), "{misused}");
    let unknown = keystore.add_unwrapped(material(key(5), Purpose::Raft)).unwrap_err();
    assert!(matches!(unknown, KeyringError::Lookup(KeyLookupError::Unknown { .. })));
    assert_eq!(keystore.pending_keys().len(), 2);
}

#[test]
fn recording_a_table_is_idempotent_and_conflicting_keys_are_refused() {
    let (files, node, keystore, table) = bootstrapped();
    let before = files.get(&node.sidecar_path());
    keystore.publish(keystore.record(&table).unwrap());
    assert_eq!(files.get(&node.sidecar_path()), before);
    let mut other = table.clone().at(11);
    other.keys.get_mut(&key(1)).unwrap().commitment = material(key(7), Purpose::Storage).commitment();
    assert_eq!(keystore.record(&other).unwrap_err(), KeyringError::KeyConflict { key: key(1) });
    let mut foreign = table.clone().at(11);
    foreign.cluster = ClusterId::from_bytes([9; 16]);
    assert!(matches!(keystore.record(&foreign), Err(KeyringError::OtherCluster { .. })));
    assert_eq!(files.get(&node.sidecar_path()), before);
    // Wrapping the same key again is allowed.
    let mut rewrapped = table.at(12);
    let new_wrapping = WrappedKey::new(Bytes::from_static(b"anew")).unwrap();
    rewrapped.keys.get_mut(&key(1)).unwrap().wrapped = new_wrapping.clone();
    adopt(&keystore, &rewrapped);
    assert_eq!(node.sidecar().keys[&key(1)].wrapped, new_wrapping);
    assert_eq!(encrypting_under(&keystore), Some(1));
}

/// The node crashes after it writes the sidecar and before it writes the store. The store then replays entries that the
/// sidecar already contains.
#[test]
fn replaying_old_entries_does_not_roll_back_the_sidecar() {
    let (_, node, keystore, first) = bootstrapped();
    let writer = registered(0, keystore.load_token());
    let second = first.clone().at(20).with(3, Purpose::Storage, KeyState::Installed, writer);
    let third = second.clone().at(30).set(1, KeyState::Retiring).set(3, KeyState::Active);
    adopt(&keystore, &second);
    adopt(&keystore, &third);
    drop(keystore);
    let keystore = node.start().unwrap();
    let recorded = node.sidecar();
    for (table, expected) in [(&first, Some(1)), (&second, Some(1)), (&third, Some(3))] {
        adopt(&keystore, table);
        assert_eq!(keystore.keyring().active(Purpose::Storage).map(KeyId::get), expected);
        assert_eq!(node.sidecar(), recorded, "replayed at {}", table.index);
        assert_eq!(encrypting_under(&keystore), expected, "the store decides which key encrypts");
    }
    assert_eq!(node.epochs(), [1, 1, 1]);
}

#[test]
fn epochs_never_decrease() {
    let (_, node, _, _) = bootstrapped();
    node.start().unwrap();
    let recorded = node.load().unwrap().unwrap();
    let mut lower = recorded.sidecar().clone();
    lower.keys.get_mut(&key(2)).unwrap().epoch = LocalEpoch::ZERO;
    let refused = node.file().save(Some(&recorded), lower).unwrap_err();
    let (before, asked) = (LocalEpoch::new(1), LocalEpoch::ZERO);
    assert_eq!(refused, KeyringError::EpochBackwards { key: key(2), recorded: before, asked });
    assert_eq!(node.sidecar(), *recorded.sidecar());
}

#[test]
fn the_local_epoch_of_a_new_key_continues_from_the_registered_epoch() {
    let (_, node, keystore, first) = bootstrapped();
    let (mine, other) = (keystore.load_token(), token(99));
    let rows = [
        (3, None, 0, mine),
        (4, registered(0, mine), 0, mine),
        (5, registered(0, other), 1, mine),
        (6, registered(500, other), 501, mine),
        (7, registered(0xFFFE, other), 0xFFFF, other),
    ];
    let mut table = first.at(20);
    for (id, registered, ..) in rows {
        table = table.with(id, Purpose::Storage, KeyState::Retiring, registered);
    }
    adopt(&keystore, &table);
    for (id, _, epoch, load) in rows {
        let entry = &node.sidecar().keys[&key(id)];
        assert_eq!((entry.epoch.get(), entry.token), (epoch, load), "key {id}");
    }
    // The key can decrypt, but it has no epoch left for encrypting.
    assert!(keystore.keyring().key::<Storage>(key(7)).is_ok());
    assert_eq!(encrypting_under(&keystore), Some(6));
    assert!(keystore.registrations().iter().all(|it| it.key != key(7)));
}

#[test]
fn a_node_encrypts_with_the_newest_key_that_is_unwrapped_and_registered() {
    let (_, node, keystore, first) = bootstrapped();
    let load = keystore.load_token();
    let installed = |writer| first.clone().at(20).with(3, Purpose::Storage, KeyState::Installed, writer);
    let activated = |writer| installed(writer).at(30).set(1, KeyState::Retiring).set(3, KeyState::Active);

    adopt(&keystore, &installed(registered(0, load)));
    assert_eq!(encrypting_under(&keystore), Some(1), "installed is not in use");

    adopt(&keystore, &activated(None));
    assert_eq!(
        encrypting_under(&keystore),
        Some(1),
        "not registered under the new key: keep using the old one"
    );
    keystore.publish_table(&activated(registered(1, load)));
    assert_eq!(encrypting_under(&keystore), Some(1), "a registration with a later epoch does not count");
    keystore.publish_table(&activated(registered(0, load)));
    assert_eq!(encrypting_under(&keystore), Some(3), "registered");
    keystore.publish_table(&activated(registered(0, load)).set(3, KeyState::Closed).set(1, KeyState::Closed));
    let no_key = KeyLookupError::NoEncryptingKey { purpose: Purpose::Storage };
    assert_eq!(keystore.key_and_nonce::<Storage>().unwrap_err(), no_key.into(), "never under a closed key");
    assert!(keystore.keyring().key::<Storage>(key(3)).is_ok(), "a closed key still decrypts");

    // After a restart, no key is unwrapped. The old key is unwrapped first, then the new key.
    drop(keystore);
    let keystore = node.start().unwrap();
    keystore.publish(keystore.record(&activated(registered(0, load))).unwrap());
    for expected in [None, Some(1), Some(3)] {
        assert_eq!(encrypting_under(&keystore), expected);
        if let Some(next) = keystore.pending_keys().iter().find(|it| it.purpose == Purpose::Storage) {
            keystore.add_unwrapped(material(next.key, next.purpose)).unwrap();
        }
    }
}

#[test]
fn a_retired_key_is_removed_from_disk_and_memory() {
    let (files, node, keystore, first) = bootstrapped();
    let writer = registered(0, keystore.load_token());
    let rotated = first.at(20).with(3, Purpose::Storage, KeyState::Active, writer).set(1, KeyState::Retiring);
    adopt(&keystore, &rotated);
    let held = Arc::downgrade(keystore.keyring().key::<Storage>(key(1)).unwrap());
    let closed = rotated.at(30).set(1, KeyState::Closed);
    adopt(&keystore, &closed);
    assert!(held.upgrade().is_some());
    adopt(&keystore, &closed.at(40).retire(1));
    assert!(held.upgrade().is_none(), "the last reference is dropped");
    assert!(!node.sidecar().keys.contains_key(&key(1)));
    let text = String::from_utf8(files.get(&node.sidecar_path()).unwrap()).unwrap();
    assert!(!text.contains(&hex::encode(material(key(1), Purpose::Storage).commitment().as_bytes())));
}

#[test]
fn rotations_do_not_grow_the_sidecar() {
    let (files, _, keystore, mut table) = bootstrapped();
    let size = || files.paths().iter().filter_map(|path| files.get(path)).map(|bytes| bytes.len()).max();
    let writer = registered(0, keystore.load_token());
    let mut sizes = Vec::new();
    for round in 0..1000_u32 {
        let at = 100 + u64::from(round) * 10;
        let (old, new) = (if round == 0 { 1 } else { 1000 + round }, 1001 + round);
        table = table.at(at).with(new, Purpose::Storage, KeyState::Active, writer);
        table = table.set(old, KeyState::Retiring);
        adopt(&keystore, &table);
        table = table.at(at + 1).retire(old);
        adopt(&keystore, &table);
        sizes.push(size().unwrap());
    }
    let (first, last) = (sizes[10], sizes[999]);
    assert!(last.abs_diff(first) < 32, "{first} bytes and then {last}");
}

#[test]
fn the_cutover_of_a_group_is_recorded_only_once() {
    let (_, node, keystore, table) = bootstrapped();
    let group = GroupId::from_u64(3).unwrap();
    keystore.record_cutover(group, index(77)).unwrap();
    keystore.record_cutover(group, index(77)).unwrap();
    let refused = keystore.record_cutover(group, index(78)).unwrap_err();
    assert_eq!(refused, KeyringError::CutoverConflict { group, recorded: index(77), asked: index(78) });
    adopt(&keystore, &table.at(99));
    assert_eq!(node.sidecar().raft_cutovers, [(group, index(77))].into(), "a later table keeps the cutover");
    assert_eq!(node.sidecar().applied, index(99));
}

#[test]
fn a_failed_write_blocks_later_writes_until_a_restart() {
    for call in [FileCall::Open, FileCall::Write, FileCall::Sync, FileCall::Rename, FileCall::SyncDir] {
        let (files, failures) = FailingFiles::over(MemoryFiles::shared());
        let node = Node::new(files, 7);
        let keystore = node.start().unwrap();
        let table = table(keystore.load_token());
        adopt(&keystore, &table);
        failures.add(FailureRule::once(call, EIO).on("encryption"));
        let rotated = table.at(20).with(3, Purpose::Storage, KeyState::Installed, None);
        assert!(matches!(keystore.record(&rotated), Err(KeyringError::Io { .. })), "{call:?}");
        // The disk works again, but its content is unknown until the next start.
        let again = keystore.record(&rotated).unwrap_err();
        assert!(matches!(again, KeyringError::ReadOnlyAfterFailure { .. }), "{call:?}: {again}");
        assert_eq!(encrypting_under(&keystore), Some(1), "unwrapped keys still encrypt");
        assert!(keystore.keyring().key::<Storage>(key(3)).is_err());
        drop(keystore);
        let keystore = node.start().unwrap();
        adopt(&keystore, &rotated.register(&keystore));
        assert_eq!(encrypting_under(&keystore), Some(1));
    }
}

#[test]
fn the_next_epoch_starts_when_the_nonces_are_exhausted() {
    let (_, node, keystore, _) = bootstrapped();
    keystore.skip_to(Purpose::Storage, elastickv_crypto::NONCES_PER_SOURCE);
    let epoch = || keystore.keyring().encrypting_key(Purpose::Storage).unwrap().1.get();
    keystore.key_and_nonce::<Storage>().unwrap();
    assert_eq!((epoch(), node.epochs()), (0, vec![0, 0]));
    keystore.key_and_nonce::<Storage>().unwrap();
    assert_eq!((epoch(), node.epochs()), (1, vec![1, 0]), "used and durable; other keys keep their epoch");
    let status = keystore.status();
    assert_eq!((status[0].epoch.get(), status[0].encryptions, status[1].encryptions), (1, 1, 0));
}

#[test]
fn encryption_fails_if_the_epochs_of_the_key_are_exhausted() {
    let (_, node, _, _) = bootstrapped();
    node.set_epochs(0xFFFD);
    let keystore = Node { replaced: [key(1), key(2)].into(), ..node }.start().unwrap();
    adopt(&keystore, &table(keystore.load_token()).register(&keystore));
    assert!(keystore.status().iter().all(|key| key.epoch > LocalEpoch::WARN_ABOVE));
    keystore.skip_to(Purpose::Storage, elastickv_crypto::NONCES_PER_SOURCE);
    keystore.key_and_nonce::<Storage>().unwrap();
    for _ in 0..3 {
        let refused = keystore.key_and_nonce::<Storage>().unwrap_err();
        assert!(matches!(refused, KeyringError::LocalEpochExhausted { key: spent, .. } if spent == key(1)));
    }
    keystore.key_and_nonce::<Raft>().unwrap();
}

#[test]
fn an_exhausted_epoch_is_replaced_only_once() {
    let (_, node, keystore, _) = bootstrapped();
    for _ in 0..2 {
        keystore.next_epoch(key(1), Purpose::Storage, LocalEpoch::ZERO).unwrap();
        assert_eq!(node.sidecar().keys[&key(1)].epoch.get(), 1);
    }
    let unknown = keystore.next_epoch(key(9), Purpose::Storage, LocalEpoch::ZERO).unwrap_err();
    assert_eq!(unknown, KeyLookupError::Unknown { key: key(9), purpose: Purpose::Storage }.into());
}

#[test]
fn only_the_process_that_recorded_an_epoch_can_use_it() {
    let (_, node, keystore, _) = bootstrapped();
    let recorded = node.load().unwrap().unwrap();
    let epoch = |load, exhausted| recorded.epoch(key(1), load, exhausted).is_some();
    for exhausted in [ExhaustedEpochPolicy::Refuse, ExhaustedEpochPolicy::Accept] {
        assert!(epoch(keystore.load_token(), exhausted));
        assert!(!epoch(token(4711), exhausted));
    }
    node.set_epochs(LocalEpoch::EXHAUSTED.get());
    let recorded = node.load().unwrap().unwrap();
    let epoch = |load, exhausted| recorded.epoch(key(1), load, exhausted).is_some();
    assert!(!epoch(token(4711), ExhaustedEpochPolicy::Refuse));
    assert!(epoch(token(4711), ExhaustedEpochPolicy::Accept));
}

#[test]
fn concurrent_threads_advance_an_exhausted_epoch_once() {
    let (_, node, keystore, _) = bootstrapped();
    keystore.skip_to(Purpose::Raft, elastickv_crypto::NONCES_PER_SOURCE - 500);
    let spawn = |_| {
        let keystore = Arc::clone(&keystore);
        let encrypt = move |_| super::nonces::encrypted(keystore.key_and_nonce().unwrap());
        task::thread("draw", move || (0..1000).map(encrypt).collect::<Vec<_>>()).unwrap()
    };
    let threads: Vec<_> = (0..4).map(spawn).collect();
    let nonces: BTreeSet<_> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
    assert_eq!(nonces.len(), 4000);
    assert_eq!(node.sidecar().keys[&key(2)].epoch.get(), 1, "the epoch advances once, not once per thread");
}

/// A store is being rebuilt, while the sidecar already has keys. The store replays entries from the time before
/// encryption. It must store their rows in plaintext, without waiting for a key.
#[test]
fn rows_are_plaintext_while_a_rebuilt_store_has_no_keys_yet() {
    let (_, node, keystore, table) = bootstrapped();
    let cut_over = KeyTable { storage_cutover: Some(index(20)), ..table.at(20) };
    keystore.publish(keystore.record(&cut_over).unwrap());
    let restarted = node.start().unwrap();
    assert!(restarted.encrypts_rows(), "the sidecar decides until the store has reported");
    restarted.publish_no_keys();
    assert!(!restarted.encrypts_rows() && restarted.is_behind_sidecar());
    assert_eq!(encrypting_under(&restarted), None);
    assert_eq!(restarted.recorded().unwrap().sidecar().applied, index(20));
    adopt(&restarted, &cut_over);
    assert!(restarted.encrypts_rows() && encrypting_under(&restarted) == Some(1));
    restarted.publish_table(&KeyTable { storage_cutover: None, ..cut_over.at(10) });
    assert!(restarted.encrypts_rows() && !restarted.is_behind_sidecar(), "an older table is ignored");
}

#[test]
fn missing_registrations_are_known_once_a_key_table_is_published() {
    let (_, node, _, table) = bootstrapped();
    let restarted = node.start().unwrap();
    let mut changes = restarted.changes();
    assert_eq!(restarted.unregistered(), [], "the registry is not known yet");
    restarted.publish_table(&table);
    assert!(changes.has_changed().unwrap());
    changes.mark_unchanged();
    assert_eq!(restarted.unregistered(), restarted.registrations(), "only the previous start is registered");
    restarted.publish_table(&table.register(&restarted));
    assert_eq!(restarted.unregistered(), []);
    assert!(changes.has_changed().unwrap());
}
