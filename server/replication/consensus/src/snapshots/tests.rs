#![allow(clippy::disallowed_methods, reason = "tests access snapshot files directly")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use elastickv_crypto::MAX_VALUE_BYTES;
use elastickv_engine::Engine as _;
use elastickv_engine::model::ModelEngine;
use elastickv_fsm::GroupTables;
use elastickv_sys::files::SystemFiles;
use elastickv_sys::random::{Random, SystemRandom};
use elastickv_test_support::failing_files::{ENOSPC, FailingFiles, FailureRule, FileCall};
use elastickv_test_support::test_keys;
use elastickv_types::Timestamp;
use tempfile::TempDir;

use super::*;
use crate::node_keys::NodeKeys;
use crate::tests::{log_id, node_keys, open_replica, put_raw, put_version, rows};

/// These tests avoid the control group, because a snapshot of that group must contain the encryption keys.
fn group() -> GroupId {
    GroupId::from_u64(2).unwrap()
}

fn snapshots(dir: &Path) -> Snapshots {
    Snapshots::open(group(), dir, SystemFiles::shared(), SystemRandom::shared(), 0).unwrap()
}

fn temp_snapshots() -> (TempDir, Snapshots) {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = snapshots(dir.path());
    (dir, snapshots)
}

fn replica(keys: NodeKeys) -> Replica {
    open_replica(group(), Arc::new(ModelEngine::default()), keys)
}

fn put(replica: &Replica, key: &[u8], value: &[u8]) -> usize {
    put_version(replica, &*replica.cipher, key, 1, value)
}

fn value_of(replica: &Replica, key: &[u8]) -> Option<Bytes> {
    let read = replica.read_view().unwrap();
    let key = RowKey::encode(key, Timestamp::from_u64(1));
    read.view.get(&read.rows, &key).unwrap().map(|row| read.cipher.decrypt(&key, row).unwrap().body)
}

fn encrypting_replica(node: &str) -> Replica {
    let keys = test_keys::keystore(node);
    test_keys::adopt(&keys, &test_keys::table(keys.load_token(), Some(LogIndex::new(5))));
    replica(node_keys(keys, node))
}

/// Builds a snapshot as another member would, after `entries` log entries.
fn built(remote: &Snapshots, entries: u64) -> SnapshotFile {
    built_of(&replica(NodeKeys::none()), remote, entries)
}

fn built_of(replica: &Replica, remote: &Snapshots, entries: u64) -> SnapshotFile {
    let mut applied = replica.applied();
    applied.last = Some(log_id(1, entries));
    replica.switch(applied, replica.membership(), GroupTables::default()).unwrap();
    remote.build(replica, 0).unwrap()
}

fn received(local: &Snapshots, sent: &SnapshotFile) -> SnapshotFile {
    let bytes = std::fs::read(&sent.path).unwrap();
    local.offer(sent.id, sent.bytes).unwrap();
    local.receive(sent.id, 0, &bytes).unwrap();
    local.complete(sent.id, sent.bytes, elastickv_crc::crc32c(&bytes), SnapshotContent::Rows).unwrap()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn single_file(dir: &Path) -> PathBuf {
    let mut files = files(dir);
    assert_eq!(files.len(), 1, "{files:?}");
    files.remove(0)
}

#[test]
fn a_former_leader_with_a_full_disk_soon_ends_a_stream_that_has_no_reader() {
    let lifetime_in_seconds = |reserve, is_leader| {
        let dir = tempfile::tempdir().unwrap();
        let local =
            Snapshots::open(group(), dir.path(), SystemFiles::shared(), SystemRandom::shared(), reserve);
        let (local, member) = (local.unwrap(), replica(NodeKeys::none()));
        built_of(&member, &local, 5);
        let file = local.build_with(&member, 0, SnapshotContent::Streamed).unwrap();
        std::iter::from_fn(|| local.can_send(&file).then(|| local.end_idle_streams(is_leader))).count()
    };
    assert_eq!(lifetime_in_seconds(u64::MAX, false), 5);
    assert_eq!(lifetime_in_seconds(u64::MAX, true), 60);
    assert_eq!(lifetime_in_seconds(0, false), 60);
}

/// Without steps, a build would not reach the failing sync.
#[test]
fn a_build_syncs_in_steps_and_leaves_no_file_after_a_failed_step() {
    let (dir, (failing, failures)) =
        (tempfile::tempdir().unwrap(), FailingFiles::over(SystemFiles::shared()));
    let local = Snapshots::open(group(), dir.path(), failing, SystemRandom::shared(), 0).unwrap();
    let member = replica(NodeKeys::none());
    let mut applied = member.applied();
    applied.last = Some(log_id(1, 5));
    member.switch(applied, member.membership(), GroupTables::default()).unwrap();
    for key in 0..12 {
        put(&member, &[key], &vec![0; 1 << 20]);
    }
    failures.add(FailureRule::once(FileCall::Sync, ENOSPC).on(BUILDING).after(2));
    assert!(local.build(&member, 0).is_err());
    assert!(files(dir.path()).is_empty());
    local.build(&member, 0).unwrap();
}

#[test]
fn the_file_of_a_received_snapshot_is_removed_if_it_is_not_installed() {
    let ((_remote_dir, remote), (dir, local)) = (temp_snapshots(), temp_snapshots());
    let file = received(&local, &built(&remote, 10));
    assert_eq!(single_file(dir.path()), file.path);
    let last = file.clone();
    drop(file);
    assert_eq!(single_file(dir.path()), last.path);
    drop(last);
    assert!(files(dir.path()).is_empty());
}

#[test]
fn a_received_snapshot_is_kept_while_it_is_current() {
    let ((_remote_dir, remote), (dir, local)) = (temp_snapshots(), temp_snapshots());
    let newer = received(&local, &built(&remote, 20));
    let current = local.make_current(newer).unwrap().path;
    assert_eq!(single_file(dir.path()), current);
    let older = received(&local, &built(&snapshots(tempfile::tempdir().unwrap().path()), 10));
    assert_eq!(local.make_current(older).unwrap().path, current);
    assert_eq!(single_file(dir.path()), current);
    let newest = received(&local, &built(&remote, 30));
    let newest = local.make_current(newest).unwrap().path;
    assert_eq!(single_file(dir.path()), newest);
    drop(local);
    let restarted = snapshots(dir.path());
    let current = restarted.current().unwrap();
    assert_eq!(current.path, newest);
    assert!(restarted.has_arrived(current.id), "it must not be sent again");
    assert_eq!(single_file(dir.path()), newest);
}

#[test]
fn a_transfer_continues_after_a_newer_snapshot_has_replaced_its_file() {
    let (dir, local) = temp_snapshots();
    let older = built(&local, 10);
    let bytes = local.bytes_of(older.id).unwrap().unwrap();
    let newer = built_of(&encrypting_replica("n1"), &local, 20);
    assert_eq!(single_file(dir.path()), newer.path);
    assert!(local.bytes_of(older.id).unwrap().is_none());
    let _others = local.bytes_of(newer.id).unwrap().unwrap();
    assert_eq!(local.oldest_sent(), Some(LogIndex::new(0)), "the older snapshot was built without keys");
    assert_eq!(bytes.read_chunk(0).unwrap().len() as u64, older.bytes);
    drop(bytes);
    assert_eq!(local.oldest_sent(), Some(newer.head.keyring_version.unwrap()));
}

#[test]
fn a_snapshot_that_is_replaced_while_it_is_verified_can_still_be_sent() {
    let dir = tempfile::tempdir().unwrap();
    let (local, sender) = (snapshots(dir.path()), encrypting_replica("n1"));
    put(&sender, b"k", b"value");
    let older = built_of(&sender, &local, 10);
    let content = std::fs::read(&older.path).unwrap();
    let bytes = local.bytes_of(older.id).unwrap().unwrap();
    let newer = built_of(&sender, &local, 20);
    assert_eq!(single_file(dir.path()), newer.path);
    let verified = local.verify(&older.path, &bytes.file, &sender).unwrap();
    assert_eq!(verified, elastickv_crc::crc32c(&content));
    assert_eq!(bytes.read_chunk(0).unwrap(), content);
}

#[test]
fn a_transfer_blocks_log_purging_only_after_the_member_has_accepted_the_transfer() {
    let (_dir, local) = temp_snapshots();
    let hold = local.hold_log(&built(&local, 10));
    assert!(local.log_holds().is_empty(), "the member may be down");
    hold.accept();
    assert_eq!(local.log_holds().len(), 1);
    drop(hold);
    assert!(local.log_holds().is_empty());
}

/// A sender repeats the transfer if the first answer arrives too late.
#[test]
fn a_snapshot_received_twice_is_kept_until_its_last_owner_is_dropped() {
    for first_is_installed in [true, false] {
        let ((_remote_dir, remote), (dir, local)) = (temp_snapshots(), temp_snapshots());
        let sent = built(&remote, 10);
        let (first, second) = (received(&local, &sent), received(&local, &sent));
        let (installed, not_needed) = if first_is_installed { (first, second) } else { (second, first) };
        drop(not_needed);
        assert_eq!(single_file(dir.path()), installed.path, "the other owner is about to install it");
        let current = local.make_current(installed).unwrap().path;
        drop(received(&local, &sent));
        assert_eq!(single_file(dir.path()), current, "the same snapshot arrived once more");
    }
}

#[test]
fn the_largest_value_fits_into_a_snapshot_when_encrypted() {
    let ((_remote_dir, remote), (_dir, local)) = (temp_snapshots(), temp_snapshots());
    let (sender, receiver) = (encrypting_replica("n1"), encrypting_replica("n2"));
    // The value is random, so that compression cannot shrink it.
    let mut value = vec![0; MAX_VALUE_BYTES];
    SystemRandom.fill(&mut value);
    assert!(put(&sender, b"k", &value) > MAX_VALUE_BYTES);
    local.install(&receiver, received(&local, &built_of(&sender, &remote, 10))).unwrap();
    assert!(value_of(&receiver, b"k").unwrap() == value);
}

/// The test keeps the log at the old state. So after a successful installation, the store is ahead of the log. That is
/// valid only if the snapshot file still exists.
#[test]
fn an_installation_that_fails_at_any_point_leaves_the_old_state_or_the_new_one() {
    let remote_dir = tempfile::tempdir().unwrap();
    let remote = replica(NodeKeys::none());
    put(&remote, b"k", b"new");
    let sent = built_of(&remote, &snapshots(remote_dir.path()), 10);
    let (mut found_old, mut found_new) = (0, 0);
    for fails_in_store in [true, false] {
        for left in [0, usize::MAX] {
            for passes in 0.. {
                let dir = tempfile::tempdir().unwrap();
                let (files, failures) = FailingFiles::over(SystemFiles::shared());
                let local = Snapshots::open(group(), dir.path(), files, SystemRandom::shared(), 0).unwrap();
                let engine = Arc::new(ModelEngine::default());
                let member = open_replica(group(), engine.clone(), NodeKeys::none());
                put(&member, b"k", b"old");
                built_of(&member, &local, 5);
                engine.persist().unwrap();
                let file = received(&local, &sent);
                match fails_in_store {
                    true => engine.fail_after(passes),
                    false => failures.add(FailureRule::crash_after(passes)),
                }
                let installed = local.install(&member, file);
                drop((local, member));

                let member = open_replica(group(), Arc::new(engine.crash(left)), NodeKeys::none());
                let local = snapshots(dir.path());
                let (applied, snapshot) = (member.applied().last, local.current().unwrap());
                let is_new = applied == sent.last();
                let value: &[u8] = if is_new { b"new" } else { b"old" };
                assert_eq!(value_of(&member, b"k").unwrap(), value, "after {passes}: {installed:?}");
                assert!(snapshot.last() >= applied, "after {passes}: no snapshot: {installed:?}");
                // Install the newer snapshot, as the Raft library does at startup.
                if snapshot.last() > applied {
                    local.install(&member, snapshot).unwrap();
                    assert_eq!(value_of(&member, b"k").unwrap(), &b"new"[..]);
                }
                *(if is_new { &mut found_new } else { &mut found_old }) += 1;
                if installed.is_ok() {
                    assert!(is_new);
                    break;
                }
            }
        }
    }
    assert!(found_old > 4 && found_new > 4, "{found_old} times the old state, {found_new} times the new one");
}

fn flip_a_bit_of(replica: &Replica, key: &[u8]) {
    let key = RowKey::encode(key, Timestamp::from_u64(1));
    let mut row = replica.engine.view().unwrap().get(&rows(replica), &key).unwrap().unwrap().to_vec();
    *row.last_mut().unwrap() ^= 1;
    put_raw(replica, key, row);
}

#[test]
fn a_damaged_row_is_never_sent() {
    let (dir, local) = temp_snapshots();
    let sender = encrypting_replica("n1");
    put(&sender, b"sound", b"value");
    put(&sender, b"secret", b"value");
    flip_a_bit_of(&sender, b"secret");
    let file = built_of(&sender, &local, 10);
    let error = local.verify_current(&sender).unwrap_err();
    assert!(matches!(error, SnapshotError::DamagedRow { .. }), "{error}");
    let message = error.to_string();
    assert!(message.starts_with("RowKey(6 bytes at 1) in the keyspace"), "{message}");
    assert_eq!(single_file(dir.path()), file.path, "the snapshot still allows a purge of the log");

    // Repair the row in the store. Now only the snapshot is damaged, so a new snapshot is built.
    flip_a_bit_of(&sender, b"secret");
    assert!(local.verify_current(&sender).unwrap().is_none());
    assert!(local.verify_current(&sender).unwrap().is_some());
    assert_ne!(single_file(dir.path()), file.path);
}

/// Prints how much slower a snapshot is read when its rows are verified. `ELASTICKV_SCALE=full` uses 256 MiB per run.
#[test]
fn cost_of_verifying_rows() {
    let full = std::env::var("ELASTICKV_SCALE").is_ok_and(|scale| scale == "full");
    let bytes = if full { 256 << 20 } else { 4 << 20 };
    for len in [100, 1_000, 10_000] {
        let (_dir, local) = temp_snapshots();
        let sender = encrypting_replica("n1");
        let mut value = vec![0; len];
        for row in 0..bytes / len {
            SystemRandom.fill(&mut value);
            put(&sender, format!("{row:08}").as_bytes(), &value);
        }
        let file = built_of(&sender, &local, 10);
        let mut took = [Duration::MAX; 2];
        for _ in 0..3 {
            let opened = local.bytes_of(file.id).unwrap().unwrap();
            let began = Instant::now();
            let mut reader = SnapshotReader::open(&*local.files, &file.path, group()).unwrap();
            while reader.next_section().unwrap().is_some() {}
            let expected = local.checksum(&***opened.file).unwrap();
            took[0] = took[0].min(began.elapsed());
            let began = Instant::now();
            assert_eq!(local.verify(&file.path, &opened.file, &sender).unwrap(), expected);
            took[1] = took[1].min(began.elapsed());
        }
        let [without, with] = took.map(|took| file.bytes as f64 / took.as_secs_f64() / f64::from(1 << 20));
        println!(
            "values of {len} bytes: {without:.0} MiB/s without verification, {with:.0} MiB/s with verification"
        );
    }
}
