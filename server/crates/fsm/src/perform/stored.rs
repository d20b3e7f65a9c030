//! Encoding of the records that a group stores in addition to its rows.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use elastickv_engine::{Direction, Engine, KeyRange, KeyValue, View};
use elastickv_types::{FullNodeId, GroupId, Timestamp};
use prost::Message;

use super::{AppliedState, MembershipRecord, PerformError};
use crate::codec::fields::{log_id_from_wire, log_id_to_wire};
use crate::command::UnixMillis;
use crate::decode_fields::{self, DecodeError};
use crate::keyspaces::{Generation, GroupKeyspaces};
use crate::state::{ClusterVersion, GroupState, StateRecordKey};

pub const APPLIED: &[u8] = b"applied";
pub const MEMBERSHIP: &[u8] = b"membership";
const FORMAT: u32 = 1;

mod wire {
    //! Protobuf messages of the records. Field numbers never change.

    use bytes::Bytes;

    use crate::codec::wire::LogIdMessage;

    #[derive(Clone, PartialEq, Eq, prost::Message)]
    #[prost(skip_debug)]
    pub struct Applied {
        #[prost(uint32, tag = "1")]
        pub format: u32,
        #[prost(message, optional, tag = "2")]
        pub last: Option<LogIdMessage>,
        #[prost(uint64, tag = "3")]
        pub generation: u64,
        #[prost(fixed64, tag = "4")]
        pub last_commit_ts: u64,
        #[prost(fixed64, tag = "5")]
        pub ceiling: u64,
        #[prost(fixed64, tag = "6")]
        pub oldest: u64,
        #[prost(uint64, optional, tag = "7")]
        pub horizon_ms: Option<u64>,
        #[prost(fixed64, optional, tag = "8")]
        pub over_horizon: Option<u64>,
    }

    #[derive(Clone, PartialEq, Eq, prost::Message)]
    #[prost(skip_debug)]
    pub struct StoredMembership {
        #[prost(uint32, tag = "1")]
        pub format: u32,
        #[prost(message, optional, tag = "2")]
        pub id: Option<LogIdMessage>,
        #[prost(bytes = "bytes", tag = "3")]
        pub body: Bytes,
        #[prost(fixed64, repeated, tag = "4")]
        pub admitted: Vec<u64>,
    }
}

pub fn applied(applied: &AppliedState) -> Vec<u8> {
    let wire = wire::Applied {
        format: FORMAT,
        last: applied.last.map(log_id_to_wire),
        generation: applied.generation.get(),
        last_commit_ts: applied.state.last_commit_ts.get(),
        ceiling: applied.state.ceiling.get(),
        oldest: applied.state.oldest.get(),
        horizon_ms: applied.state.horizon.map(UnixMillis::get),
        over_horizon: applied.state.transaction_horizon.map(Timestamp::get),
    };
    wire.encode_to_vec()
}

pub fn membership(record: &MembershipRecord) -> Vec<u8> {
    let wire = wire::StoredMembership {
        format: FORMAT,
        id: record.id.map(log_id_to_wire),
        body: record.body.clone(),
        admitted: record.admitted.iter().map(|id| id.get()).collect(),
    };
    wire.encode_to_vec()
}

pub(crate) fn admitted_from_wire(raw: &[u64]) -> Option<BTreeSet<FullNodeId>> {
    raw.iter().map(|id| FullNodeId::from_u64(*id)).collect()
}

fn check_format(record: &'static str, format: u32) -> Result<(), PerformError> {
    if format == FORMAT {
        return Ok(());
    }
    Err(PerformError::Record { record, reason: format!("this build does not support format {format}") })
}

/// Decodes a record. Unknown fields are an error, since the next write of the record would drop them.
fn read<M: Message + Default>(record: &'static str, raw: Bytes) -> Result<M, PerformError> {
    decode_fields::read(raw).map_err(|error| {
        let reason = match error {
            DecodeError::Malformed(reason) => reason,
            DecodeError::Unknown => "it has a field that this build does not support".to_owned(),
            DecodeError::Invalid(reason) => reason.to_owned(),
        };
        PerformError::Record { record, reason }
    })
}

/// Reads the applied index and the state, or the initial state if the store is new.
pub fn read_applied(view: &dyn View, keyspaces: &GroupKeyspaces) -> Result<AppliedState, PerformError> {
    let mut state = GroupState::from_records(keyspaces.group(), read_records(view, keyspaces)?)?;
    state.membership = read_membership(view, keyspaces)?.id;
    let Some(raw) = view.get(keyspaces.meta(), APPLIED)? else {
        return Ok(AppliedState { state, ..AppliedState::new(keyspaces.group()) });
    };
    let record: wire::Applied = read("applied", raw)?;
    check_format("applied", record.format)?;
    state.last_commit_ts = Timestamp::from_u64(record.last_commit_ts);
    state.ceiling = Timestamp::from_u64(record.ceiling);
    state.oldest = Timestamp::from_u64(record.oldest);
    state.horizon = record.horizon_ms.map(UnixMillis::new);
    state.transaction_horizon = record.over_horizon.map(Timestamp::from_u64);
    let generation = Generation::from_u64(record.generation);
    Ok(AppliedState { last: record.last.map(log_id_from_wire), generation, state })
}

/// Reads only the cluster version, so that a build can refuse a store whose other records it cannot decode. Returns
/// `None` if the store is new.
pub fn read_cluster_version(store: &dyn Engine) -> Result<Option<ClusterVersion>, PerformError> {
    let keyspaces = GroupKeyspaces::new(GroupId::CONTROL);
    if !store.keyspaces()?.contains(keyspaces.meta()) {
        return Ok(None);
    }
    let view = store.view()?;
    let Some(raw) = view.get(keyspaces.meta(), &StateRecordKey::ClusterVersion.encode())? else {
        return Ok(view.get(keyspaces.meta(), APPLIED)?.map(|_| ClusterVersion::FIRST));
    };
    let invalid = || PerformError::Record { record: "e/version", reason: "it is not a number".to_owned() };
    crate::serialized::decode(&raw).map(Some).ok_or_else(invalid)
}

fn read_records(view: &dyn View, keyspaces: &GroupKeyspaces) -> Result<Vec<KeyValue>, PerformError> {
    let range = KeyRange {
        start: Bound::Included(Bytes::from_static(StateRecordKey::PREFIX)),
        end: Bound::Excluded(Bytes::from_static(StateRecordKey::END)),
    };
    let records = view.range(keyspaces.meta(), range, Direction::Forward)?;
    Ok(records.collect::<Result<_, _>>()?)
}

pub fn read_membership(
    view: &dyn View,
    keyspaces: &GroupKeyspaces,
) -> Result<MembershipRecord, PerformError> {
    let Some(raw) = view.get(keyspaces.meta(), MEMBERSHIP)? else { return Ok(MembershipRecord::default()) };
    let record: wire::StoredMembership = read("membership", raw)?;
    check_format("membership", record.format)?;
    let admitted = admitted_from_wire(&record.admitted).ok_or_else(|| PerformError::Record {
        record: "membership",
        reason: "it contains node id 0".to_owned(),
    })?;
    Ok(MembershipRecord { id: record.id.map(log_id_from_wire), body: record.body, admitted })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{UNKNOWN_FIELD, log_id};

    /// An unknown field must not be ignored, since the next write of the record would drop it.
    #[test]
    fn unknown_fields_of_records_are_rejected() {
        let unknown = |error: PerformError, name: &str| {
            let text = format!(
                "cannot decode the record {name:?} of the store: it has a field that this build does not \
                 support"
            );
            assert!(error.to_string().starts_with(&text), "{error}");
        };
        let later = |raw: Vec<u8>| Bytes::from([&raw[..], &UNKNOWN_FIELD].concat());
        let id = Some(log_id(3, 9));
        let written = AppliedState { last: id, ..AppliedState::new(elastickv_types::GroupId::CONTROL) };
        assert!(read::<wire::Applied>("applied", applied(&written).into()).is_ok());
        unknown(read::<wire::Applied>("applied", later(applied(&written))).err().unwrap(), "applied");
        let written =
            MembershipRecord { id, admitted: [FullNodeId::of_name("n1")].into(), ..Default::default() };
        assert!(read::<wire::StoredMembership>("membership", membership(&written).into()).is_ok());
        let error = read::<wire::StoredMembership>("membership", later(membership(&written))).err();
        unknown(error.unwrap(), "membership");
    }
}
