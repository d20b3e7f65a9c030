//! Checks the conditions of a write.
//!
//! The leader reads the keys at a timestamp. If all conditions are met, the leader adds the keys to the read
//! set of the write. The state machine later rejects the write if one of these keys has changed. So the state
//! machine does not need to know about conditions.
//!
//! The state machine cannot detect that a value has expired, because an expiry creates no log entry. So this
//! module returns the earliest expiry time. The proposer compares that time with the timestamp of the write.

use elastickv_fsm::ReadSet;
use elastickv_mvcc::{RowReader, ValueExpiry};
use elastickv_types::Timestamp;

use crate::reads::ReadFailure;
use crate::write::{KeyCondition, WriteError};

pub fn keys(conditions: &[KeyCondition]) -> Vec<bytes::Bytes> {
    conditions.iter().map(|condition| condition.key.clone()).collect()
}

pub fn check(
    rows: &RowReader<'_>,
    at: Timestamp,
    conditions: &[KeyCondition],
    reads: Option<&ReadSet>,
) -> Result<(ReadSet, Option<ValueExpiry>), WriteError> {
    let zero_timestamp = WriteError::Damaged("timestamp zero cannot be read".to_owned());
    let mut reads = match reads {
        Some(reads) => reads.extend(),
        None => ReadSet::builder(at).ok_or(zero_timestamp)?,
    };
    let mut earliest_expiry = None;
    for KeyCondition { key, expected } in conditions {
        let found = rows.get(key, at).map_err(ReadFailure::from)?;
        let expiry = found.as_ref().and_then(|found| ValueExpiry::of(key, found.expire_at, at));
        let found = found.map(|found| found.commit_ts);
        if !expected.is_met_by(found) {
            return Err(WriteError::ConditionFailed { key: key.clone(), found });
        }
        reads.key(key).map_err(|error| WriteError::Damaged(error.to_string()))?;
        earliest_expiry = ValueExpiry::earliest(earliest_expiry, expiry);
    }
    Ok((reads.build(), earliest_expiry))
}
