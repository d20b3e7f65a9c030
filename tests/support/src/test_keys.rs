//! Keys of a node, with deterministic bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_crypto::KeyMaterial;
use elastickv_keyring::{
    ExhaustedEpochPolicy, KeyState, KeyTable, KeyTableEntry, Keystore, LoadMarkFile, NodeStart,
    RegisteredEpoch, SidecarFile, SidecarOwner, StoreAndLog,
};
use elastickv_sys::files::Files as _;
use elastickv_types::{ClusterId, KekLabel, KeyId, LoadToken, LocalEpoch, LogIndex, Purpose, WrappedKey};

use crate::memory_files::MemoryFiles;
use crate::random::SeededRandom;

pub fn cluster() -> ClusterId {
    ClusterId::from_random([7; 16])
}

/// Deterministic key bytes for an id.
pub fn material(id: KeyId, purpose: Purpose) -> KeyMaterial {
    KeyMaterial::generate(id, purpose, |bytes| {
        bytes.iter_mut().zip(id.get().to_be_bytes().iter().cycle()).for_each(|(to, byte)| *to = *byte);
    })
}

/// Returns a key that has one registered writer. `load` identifies the server process of that writer.
pub fn key_table_entry(id: KeyId, purpose: Purpose, state: KeyState, load: LoadToken) -> KeyTableEntry {
    KeyTableEntry {
        purpose,
        state,
        index: LogIndex::new(u64::from(id.get())),
        created: jiff::Timestamp::UNIX_EPOCH,
        wrapped: WrappedKey::new(Bytes::from(vec![id.get() as u8; 60]))
            .expect("the wrapped key is not empty"),
        commitment: material(id, purpose).commitment(),
        kek: KekLabel { provider: "file".into(), key: "kek.bin".into(), version: "1".into() },
        registered: Some(RegisteredEpoch { epoch: LocalEpoch::ZERO, token: load }),
    }
}

/// A table with storage key 1 and Raft key 2, both active.
pub fn table(load: LoadToken, storage_cutover: Option<LogIndex>) -> KeyTable {
    let keys = [(1, Purpose::Storage), (2, Purpose::Raft)].map(|(raw, purpose)| {
        let id = KeyId::from_u32(raw).expect("the id is not zero");
        (id, key_table_entry(id, purpose, KeyState::Active, load))
    });
    KeyTable {
        cluster: cluster(),
        index: LogIndex::new(10),
        storage_cutover,
        keys: keys.into(),
        retired: BTreeMap::new(),
    }
}

/// The keystore of a newly started node, without keys.
///
/// # Panics
/// If the in-memory file system fails.
pub fn keystore(node: &str) -> Arc<Keystore> {
    let files = MemoryFiles::shared();
    let root = Path::new("/node");
    files.create_dir(root).expect("the directory is created");
    let owner = SidecarOwner { node: node.parse().expect("a valid node name"), cluster: Some(cluster()) };
    let file = SidecarFile::of(files.clone(), root, owner);
    let part = |name: &str| LoadMarkFile::at(files.clone(), root.join(name));
    let (store, log) = (part("store-load"), part("log-load"));
    let random = SeededRandom::shared(1);
    let store_and_log = StoreAndLog { store: &store, log: &log };
    let start = NodeStart {
        file,
        store_and_log,
        random,
        exhausted: ExhaustedEpochPolicy::Refuse,
        replaced: BTreeSet::new(),
    };
    start.run(None).expect("a fresh node starts")
}

/// Records and publishes a key table, and unwraps its keys.
///
/// # Panics
/// If the in-memory file system fails.
pub fn adopt(keystore: &Keystore, table: &KeyTable) {
    let change = keystore.record(table).expect("the sidecar is written");
    keystore.publish(change);
    for pending in keystore.pending_keys() {
        keystore
            .add_unwrapped(material(pending.key, pending.purpose))
            .expect("the key matches its commitment");
    }
}
