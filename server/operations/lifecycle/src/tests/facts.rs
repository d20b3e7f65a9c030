//! Sample answers of members.

use elastickv_consensus::Member;
use elastickv_fsm::Fingerprint;
use elastickv_types::{GroupId, KeyId, LocalEpoch, LogIndex, Purpose, StoreId};

use super::*;

pub fn sample() -> MemberCapabilities {
    MemberCapabilities {
        name: "n1".parse().unwrap(),
        store: StoreId::from_bytes([1; 16]),
        cluster: None,
        build: "build".to_owned(),
        versions: SupportedVersions::new(1, 1),
        encryption: true,
        kek: None,
        probe: KekProbeResult::NotAsked,
        control_index: None,
        key_version: LogIndex::default(),
        fingerprint: Fingerprint::new([0; 32]),
        load: None,
        keys: Vec::new(),
        unix_ms: 0,
        disk: DiskHeadroom { free: 100, reserve: 10 },
        syncs_directories: true,
        sidecar: true,
        rewrite: None,
        control: replica(1),
        data: Vec::new(),
        closed_replicas: Vec::new(),
    }
}

pub fn replica(group: u64) -> ReplicaReport {
    ReplicaReport {
        group: GroupId::from_u64(group).unwrap(),
        applied: LogIndex::new(9),
        first_log: LogIndex::new(1),
        snapshot: None,
        cutover: None,
        floor: Default::default(),
        rewrite: None,
        counted: None,
        files: None,
        older_reads: 0,
        last_encrypted: Default::default(),
        leftovers: Vec::new(),
        building: None,
        is_empty: false,
        snapshot_key_version: None,
        rows_key_version: LogIndex::default(),
    }
}

pub fn report(facts: MemberCapabilities) -> MemberReport {
    let member = Member { name: facts.name.clone(), store_id: facts.store, ..member(0) };
    MemberReport { member, asked_ms: 0, took: Duration::ZERO, answer: Ok(facts) }
}

pub fn count<const N: usize>(begun: LogIndex, keys: [(KeyId, u64); N]) -> MemberRowCount {
    MemberRowCount { begun, keys: keys.into(), malformed: 0 }
}

pub fn held(key: KeyId, encrypting_key: bool) -> MemberKey {
    let (purpose, epoch) = (Purpose::Storage, LocalEpoch::ZERO);
    MemberKey { key, purpose, unwrapped: true, epoch, encryptions: 0, encrypting_key }
}
