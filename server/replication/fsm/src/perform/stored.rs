//! Reads the records that a group stores in addition to its rows.

use std::ops::Bound;

use bytes::Bytes;
use elastickv_engine::{Direction, Engine, KeyRange, KeyValue, View};
use elastickv_types::GroupId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{AppliedState, MembershipRecord, PerformError};
use crate::encoding;
use crate::keyspaces::GroupKeyspaces;
use crate::state::{ClusterVersion, StateRecordKey};

pub const APPLIED: &str = "applied";
pub const MEMBERSHIP: &str = "membership";

fn decode<T: Serialize + DeserializeOwned>(record: &'static str, raw: &[u8]) -> Result<T, PerformError> {
    encoding::decode(raw).map_err(|error| PerformError::Record { record, reason: error.to_string() })
}

/// Reads the applied index and the state, or the initial state if the store is new.
pub fn read_applied(view: &dyn View, keyspaces: &GroupKeyspaces) -> Result<AppliedState, PerformError> {
    let mut applied = match view.get(keyspaces.meta(), APPLIED.as_bytes())? {
        Some(raw) => decode(APPLIED, &raw)?,
        None => AppliedState::new(keyspaces.group()),
    };
    applied.state = applied.state.with_records(keyspaces.group(), read_records(view, keyspaces)?)?;
    applied.state.membership = read_membership(view, keyspaces)?.id;
    Ok(applied)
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
        return Ok(view.get(keyspaces.meta(), APPLIED.as_bytes())?.map(|_| ClusterVersion::FIRST));
    };
    decode("ClusterVersion", &raw).map(Some)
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
    let raw = view.get(keyspaces.meta(), MEMBERSHIP.as_bytes())?;
    raw.map_or_else(|| Ok(MembershipRecord::default()), |raw| decode(MEMBERSHIP, &raw))
}
