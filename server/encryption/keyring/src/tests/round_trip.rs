//! Decoding an encoded sidecar returns the original. A changed byte never produces a different valid sidecar.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;

fn load_mark() -> impl Strategy<Value = LoadMark> {
    (any::<u64>(), any::<Option<u64>>(), any::<bool>()).prop_map(|(now, previous, starting)| {
        let previous = previous.map(token);
        if starting { LoadMark::Starting { token: token(now), previous } } else { settled(now) }
    })
}

fn label() -> impl Strategy<Value = String> {
    prop_oneof![4 => "[a-z0-9:/._-]{0,40}", 1 => any::<String>()]
}

prop_compose! {
    fn entry(purpose: Purpose, state: KeyState)(
        wrapped in vec(any::<u8>(), 1..100).prop_map(|bytes| WrappedKey::new(bytes.into()).unwrap()),
        commitment in any::<[u8; 32]>().prop_map(Commitment::new),
        (second, nanosecond) in (0..253_402_300_799_i64, 0..1_000_000_000_i32),
        epoch in any::<u16>().prop_map(LocalEpoch::new),
        token in any::<u64>().prop_map(LoadToken::new),
        (provider, key, version) in (label(), label(), label()),
    ) -> SidecarKey {
        let created = jiff::Timestamp::new(second, nanosecond).unwrap();
        let kek = KekLabel { provider, key, version };
        SidecarKey { purpose, state, wrapped, commitment, created, epoch, token, kek }
    }
}

fn old_entry() -> impl Strategy<Value = SidecarKey> {
    let purpose = prop::sample::select(&Purpose::ALL[..]);
    let state = prop::sample::select(&[KeyState::Retiring, KeyState::Closed][..]);
    (purpose, state).prop_flat_map(|(purpose, state)| entry(purpose, state))
}

prop_compose! {
    fn sidecar()(
        cluster in any::<[u8; 16]>(),
        load in load_mark(),
        applied in any::<u64>(),
        storage_cutover in any::<Option<u64>>(),
        cutovers in btree_map(1..u64::MAX, any::<u64>(), 0..4),
        ids in vec(1..u32::MAX, 8).prop_filter("distinct", |ids| BTreeSet::from_iter(ids).len() == 8),
        storage in entry(Purpose::Storage, KeyState::Active),
        raft in entry(Purpose::Raft, KeyState::Active),
        renewed in any::<Option<(u64, u16)>>(),
        old in vec(old_entry(), 0..6),
    ) -> Sidecar {
        let mut ids = ids.into_iter().map(key);
        let active = ActiveKeys { storage: ids.next().unwrap(), raft: ids.next().unwrap() };
        let mut keys = BTreeMap::from([(active.storage, storage), (active.raft, raft)]);
        keys.extend(ids.zip(old));
        Sidecar {
            cluster: ClusterId::from_bytes(cluster),
            node: owner().node,
            load,
            applied: index(applied),
            storage_cutover: storage_cutover.map(index),
            raft_cutovers: cutovers.into_iter().map(|(group, at)| (GroupId::from_u64(group).unwrap(), index(at))).collect(),
            active,
            epoch_floor: renewed.map(|(until, epoch)| EpochFloor { until: index(until), epoch: LocalEpoch::new(epoch) }),
            keys,
        }
    }
}

proptest! {
    #![proptest_config(cases(300, 20_000))]

    #[test]
    fn sidecars_round_trip(sidecar in sidecar()) {
        let written = encode(&sidecar).unwrap();
        prop_assert_eq!(decoded(&written), Some(sidecar));
    }

    #[test]
    fn a_changed_byte_is_detected_or_irrelevant(sidecar in sidecar(), at in any::<prop::sample::Index>(), by in 1..=u8::MAX) {
        let mut bytes = encode(&sidecar).unwrap();
        let at = at.index(bytes.len());
        let before = bytes[at];
        bytes[at] ^= by;
        if let Some(found) = decoded(&bytes) {
            prop_assert!(before.is_ascii_whitespace() && bytes[at].is_ascii_whitespace());
            prop_assert_eq!(found, sidecar);
        }
    }

    #[test]
    fn a_truncated_file_is_detected(sidecar in sidecar(), len in any::<prop::sample::Index>()) {
        let bytes = encode(&sidecar).unwrap();
        // The last byte is only the final newline.
        let len = len.index(bytes.len() - 1);
        prop_assert_eq!(decoded(&bytes[..len]), None);
    }
}

/// Control test: without the checksum, a changed digit would be accepted as a different epoch.
#[test]
fn control_without_the_checksum_a_changed_epoch_is_undetected() {
    let mut sidecar = table(token(1)).to_sidecar(settled(1));
    sidecar.keys.values_mut().for_each(|entry| entry.epoch = LocalEpoch::new(77));
    let text = String::from_utf8(encode(&sidecar).unwrap()).unwrap();
    let flipped = text.replace("\"local_epoch\": 77", "\"local_epoch\": 37");
    assert!(decoded(flipped.as_bytes()).is_none());
    let checked = decode(flipped.as_bytes()).unwrap_err();
    let SidecarFormatError::Checksum { written, computed } = checked else { panic!("{checked}") };
    let found = decoded(flipped.replace(&written, &computed).as_bytes()).unwrap();
    assert!(found.keys.values().all(|entry| entry.epoch == LocalEpoch::new(37)), "it reads as a lower epoch");
}

#[test]
fn every_changed_bit_of_a_sidecar_is_detected() {
    let sidecar = table(token(1)).to_sidecar(settled(1));
    let good = encode(&sidecar).unwrap();
    for at in 0..good.len() {
        for bit in 0..8 {
            let mut bytes = good.clone();
            bytes[at] ^= 1 << bit;
            if let Some(found) = decoded(&bytes) {
                assert_eq!(found, sidecar, "byte {at}, bit {bit}");
                assert!(bytes[at].is_ascii_whitespace());
            }
        }
    }
}
