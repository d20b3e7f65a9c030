//! Fixtures for the tests of this crate.

use std::sync::Arc;

use bytes::Bytes;
use elastickv_engine::{Batch, KeyspaceName, SharedEngine};
use elastickv_keyring::Keystore;
use elastickv_mvcc::{RowCipher, RowDraft, RowKey};
use elastickv_test_support::clock::ManualClock;
use elastickv_test_support::test_keys;
use elastickv_types::{FullNodeId, GroupId, LogId, LogIndex, StoreId, Term, Timestamp};

use crate::{Member, NodeKeys, Replica};

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term::new(term), LogIndex::new(index))
}

pub fn member(name: &str) -> Member {
    let store_id = StoreId::from_bytes([1; 16]);
    Member::new(name.parse().unwrap(), "127.0.0.1:1".parse().unwrap(), store_id)
}

pub fn node_keys(keystore: Arc<Keystore>, node: &str) -> NodeKeys {
    NodeKeys::held(keystore, FullNodeId::of_name(node), Arc::new(|| Some(test_keys::cluster())))
}

pub fn open_replica(group: GroupId, engine: SharedEngine, keys: NodeKeys) -> Replica {
    Replica::open(group, engine, keys, ManualClock::at_unix_ms(0)).unwrap()
}

pub fn rows(replica: &Replica) -> KeyspaceName {
    replica.keyspaces.rows(replica.applied().generation)
}

pub fn put_raw(replica: &Replica, key: impl Into<Bytes>, row: impl Into<Bytes>) {
    let mut batch = Batch::default();
    batch.put(&rows(replica), key, row);
    replica.engine.write(batch).unwrap();
}

/// Writes one version of a key, and returns its stored length.
pub fn put_version(replica: &Replica, cipher: &dyn RowCipher, key: &[u8], at: u64, body: &[u8]) -> usize {
    let key = RowKey::encode(key, Timestamp::from_u64(at));
    let row = cipher.encrypt(&key, RowDraft { tombstone: false, expire_at: 0, body }).unwrap();
    let len = row.len();
    put_raw(replica, key, row);
    len
}

/// A membership record with `member` as the only voter.
pub fn single_member_record(member: &crate::Member, id: LogId) -> elastickv_fsm::MembershipRecord {
    let node = member.id();
    let membership =
        crate::Membership { voters: vec![[node].into()], members: [(node, member.clone())].into() };
    let body = crate::entry::encode_membership(&membership);
    elastickv_fsm::MembershipRecord { id: Some(id), body, admitted: [node].into() }
}
