use std::sync::Arc;

use elastickv_engine::model::ModelEngine;
use elastickv_fsm::{AppliedState, GroupTables, MembershipRecord};
use elastickv_keyring::{KeyState, KeyTable, Keystore};
use elastickv_mvcc::{CleartextCipher, RowCipher, RowKey};
use elastickv_test_support::clock::ManualClock;
use elastickv_test_support::test_keys;
use elastickv_types::{GroupId, Purpose, Timestamp};

use super::*;
use crate::node_keys::NodeKeys;
use crate::tests::{node_keys, open_replica, put_raw, put_version};

const ALL: NonZeroUsize = NonZeroUsize::new(1000).unwrap();

fn key(raw: u32) -> KeyId {
    KeyId::from_u32(raw).unwrap()
}

fn budget(rows: usize) -> RewriteBudget {
    RewriteBudget { rows: NonZeroUsize::new(rows).unwrap(), bytes: 1 << 20 }
}

fn job() -> OperationId {
    OperationId::from_bytes(*b"\x01\x91\xf2\xa4\x00\x00\x70\x00\x80\x00\x00\x00\x00\x00\x00\x07")
}

/// A node that encrypts new rows with key 1. It also has four older plaintext rows.
struct Node {
    keys: Arc<Keystore>,
    replica: Replica,
}

impl Node {
    fn new() -> Self {
        let keys = test_keys::keystore("n1");
        let engine = Arc::new(ModelEngine::default());
        let replica = open_replica(GroupId::CONTROL, engine, node_keys(keys.clone(), "n1"));
        let node = Self { keys, replica };
        test_keys::adopt(&node.keys, &node.table());
        (1..=4).for_each(|at| node.put(&CleartextCipher, at));
        node
    }

    fn table(&self) -> KeyTable {
        test_keys::table(self.keys.load_token(), Some(LogIndex::new(10)))
    }

    /// Key 3 replaces key 1 as the active key.
    fn rotate(&self) {
        let mut table = self.table();
        let (load, index) = (self.keys.load_token(), LogIndex::new(20));
        let new = test_keys::key_table_entry(key(3), Purpose::Storage, KeyState::Active, load);
        table.keys.insert(key(3), new);
        table.keys.get_mut(&key(1)).unwrap().state = KeyState::Retiring;
        test_keys::adopt(&self.keys, &KeyTable { index, ..table });
    }

    /// Replaces the rows by a new generation, like the installation of a snapshot. The new generation is empty.
    fn switch(&self) {
        let before = self.replica.applied();
        let applied = AppliedState { generation: before.generation.next(), ..before };
        let keyspaces = &self.replica.keyspaces;
        for keyspace in [keyspaces.rows(applied.generation), keyspaces.locks(applied.generation)] {
            self.replica.engine.create_keyspace(&keyspace).unwrap();
        }
        let _latch = self.replica.latch.hold();
        self.replica.switch(applied, MembershipRecord::default(), GroupTables::default()).unwrap();
        self.replica.drop_other_generations().unwrap();
    }

    fn put(&self, cipher: &dyn RowCipher, at: u64) {
        put_version(&self.replica, cipher, b"k", at, b"v");
    }

    fn begin(&self) -> RewriteProgress {
        self.replica.begin_rewrite(job(), &self.replica.begin_key_scan()).unwrap();
        self.at()
    }

    fn count_and_begin(&self) -> RewriteProgress {
        self.replica.begin_rewrite(job(), &self.scan()).unwrap();
        self.at()
    }

    fn compact(&self, from: RewriteProgress) -> CompactionRewrite {
        let no_throttle = Box::new(|_, _| std::time::Duration::ZERO);
        self.replica.rewrite_by_compaction(from, || false, no_throttle).unwrap()
    }

    fn at(&self) -> RewriteProgress {
        self.replica.rewrite_progress(job()).unwrap()
    }

    fn run_to_end(&self) -> RewriteProgress {
        while matches!(self.at().phase, RewritePhase::Rows | RewritePhase::Locks) {
            self.replica.rewrite_step(self.at(), budget(3)).unwrap();
        }
        self.at()
    }

    fn scan(&self) -> KeyScan {
        let mut scan = self.replica.begin_key_scan();
        while !scan.is_over() {
            self.replica.scan_step(&mut scan, ALL).unwrap();
        }
        scan
    }

    fn counted(&self) -> RowsByKey {
        self.scan().tally
    }

    fn rows_under(&self, raw: u32) -> u64 {
        self.counted().keys.get(&key(raw)).map_or(0, |amount| amount.rows)
    }
}

#[test]
fn a_step_is_dropped_if_its_key_was_replaced_meanwhile() {
    let node = Node::new();
    let from = node.begin();
    let encrypted = node.replica.encrypt_step(&from, budget(99)).unwrap().unwrap();
    assert_eq!(encrypted.step.replacements.len(), 4);
    node.rotate();
    let before = node.counted();
    assert!(matches!(node.replica.write_step(from.clone(), encrypted), Err(RewriteError::KeyChanged)));
    assert_eq!((node.counted(), node.at()), (before, from), "nothing was written");
    node.run_to_end();
    assert_eq!((node.rows_under(1), node.rows_under(3)), (0, 4));
}

#[test]
fn a_step_is_dropped_if_a_snapshot_replaced_its_rows_meanwhile() {
    let node = Node::new();
    let from = node.begin();
    let encrypted = node.replica.encrypt_step(&from, budget(99)).unwrap().unwrap();
    assert_eq!(encrypted.step.replacements.len(), 4);
    node.switch();
    // The snapshot contains only one of the four rows, with the same bytes.
    node.put(&CleartextCipher, 2);
    let before = node.counted();
    assert!(matches!(node.replica.write_step(from, encrypted), Err(RewriteError::GenerationChanged)));
    assert_eq!((node.counted(), node.replica.rewrite_progress(job())), (before, None), "nothing was written");
    node.begin();
    node.run_to_end();
    assert_eq!((node.counted().clear.rows, node.rows_under(1)), (0, 1), "the other rows stay deleted");
}

/// Newer versions of a row sort first. So a new version may be written at a position that the rewrite has already
/// passed.
#[test]
fn after_a_rotation_a_second_pass_rewrites_the_rows_that_use_the_old_key() {
    let node = Node::new();
    let from = node.begin();
    assert_eq!(from.under, key(1));
    node.replica.rewrite_step(from, budget(2)).unwrap();
    node.put(&*node.replica.cipher, 9);
    node.rotate();
    let end = node.run_to_end();
    assert_eq!(end.phase, RewritePhase::Erasing);
    assert_eq!(node.rows_under(1), 3, "two encrypted rows and one new row");
    assert!(node.replica.active_key_changed(&end));
    node.begin();
    let end = node.run_to_end();
    assert_eq!((node.rows_under(1), node.rows_under(3)), (0, 5));
    assert!(!node.replica.active_key_changed(&end));
}

#[test]
fn a_job_does_not_start_before_this_node_can_use_the_active_key() {
    let node = Node::new();
    let scan = node.replica.begin_key_scan();
    node.keys.publish_no_keys();
    let started = node.replica.begin_rewrite(job(), &scan);
    assert!(matches!(started, Err(RewriteError::KeyChanged)));
}

#[test]
fn an_invalid_record_is_reported_by_name() {
    let node = Node::new();
    let raw = node.begin().encode();
    let mut batch = Batch::default();
    batch.put(node.replica.keyspaces.meta(), RECORD, raw.slice(..raw.len() - 20));
    let engine = node.replica.engine.clone();
    engine.write(batch).unwrap();
    let opened = Replica::open(GroupId::CONTROL, engine, NodeKeys::none(), ManualClock::at_unix_ms(0));
    let error = opened.err().unwrap().to_string();
    assert!(error.contains("rewrite") && error.contains("too short"), "{error}");
}

#[test]
fn an_invalid_row_stays_unchanged() {
    let node = Node::new();
    put_raw(&node.replica, RowKey::encode(b"z", Timestamp::from_u64(1)), vec![0xff; 3]);
    node.begin();
    let end = node.run_to_end();
    let counted = node.counted();
    assert_eq!((end.undecryptable, counted.malformed, counted.clear.rows, node.rows_under(1)), (1, 1, 0, 4));
    node.replica.finish_rewrite(end, true).unwrap();
    assert!(!node.replica.encrypted_only.get());
}

#[test]
fn no_rows_are_left_to_rewrite_after_a_compaction() {
    let node = Node::new();
    let compaction = node.compact(node.count_and_begin());
    assert_eq!((compaction.complete, compaction.progress.done.rows), (true, 4));
    assert_eq!((node.counted().clear.rows, node.rows_under(1)), (0, 4));
    assert_eq!(node.at().phase, RewritePhase::Locks, "the rows need no second pass");
    assert!(node.replica.compaction.done() == RowAmount::default(), "the compaction has ended");
}

#[test]
fn missed_rows_are_searched_if_a_compaction_differs_from_the_count() {
    let node = Node::new();
    let from = node.count_and_begin();
    // One counted row no longer needs encryption, so the compaction encrypts fewer rows.
    node.put(&*node.replica.cipher, 1);
    let compaction = node.compact(from);
    assert_eq!((compaction.complete, compaction.progress.done.rows), (true, 3));
    let step = node.replica.rewrite_step(compaction.progress, budget(100)).unwrap();
    assert_eq!((step.done.rows, step.visited), (0, 4));
}

#[test]
fn a_write_under_a_replaced_key_during_a_compaction_restarts_the_job() {
    let node = Node::new();
    let from = node.count_and_begin();
    let writing = || {
        node.replica.write_under_replaced_key(Batch::default(), node.replica.applied(), None).unwrap();
        false
    };
    let no_throttle = Box::new(|_, _| std::time::Duration::ZERO);
    let error = node.replica.rewrite_by_compaction(from, writing, no_throttle).unwrap_err();
    assert!(matches!(error, RewriteError::GenerationChanged), "{error}");
    assert_eq!(node.replica.rewrite_progress(job()), None);
}

#[test]
fn a_row_that_a_compaction_cannot_read_is_reported() {
    let node = Node::new();
    put_raw(&node.replica, RowKey::encode(b"z", Timestamp::from_u64(1)), vec![0xff; 3]);
    let compaction = node.compact(node.count_and_begin());
    assert_eq!((compaction.complete, compaction.progress.done), (false, compaction.progress.total));
    assert_eq!(node.run_to_end().undecryptable, 1);
}

#[test]
fn a_compaction_is_cancelled_if_its_key_is_replaced() {
    let node = Node::new();
    let from = node.begin();
    let no_throttle = Box::new(|_, _| std::time::Duration::ZERO);
    let rotating = || {
        node.rotate();
        false
    };
    let error = node.replica.rewrite_by_compaction(from.clone(), rotating, no_throttle).unwrap_err();
    assert!(error.is_cancelled(), "{error}");
    assert_eq!((node.counted().clear.rows, node.at()), (4, from));
}

#[test]
fn only_a_store_without_plaintext_is_rewritten_without_a_count() {
    let node = Node::new();
    let other_job = OperationId::from_bytes([7; 16]);
    assert!(!node.replica.begin_rewrite_with_estimate(other_job).unwrap());
    node.begin();
    node.run_to_end();
    node.replica.encrypted_only.set(true);
    node.rotate();
    assert!(node.replica.begin_rewrite_with_estimate(other_job).unwrap());
    node.compact(node.replica.rewrite_progress(other_job).unwrap());
    assert_eq!(node.replica.rewrite_progress(other_job).unwrap().phase, RewritePhase::Locks);
    assert_eq!((node.rows_under(1), node.rows_under(3)), (0, 4));
}
