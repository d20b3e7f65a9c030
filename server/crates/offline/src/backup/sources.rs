//! Finds the part of a backup that provides each key.

use std::path::Path;

use elastickv_consensus::BackupCoverage;
use elastickv_fsm::SnapshotHead;
use elastickv_types::{GroupId, Span, Timestamp};

use super::BackupError;

/// Returns spans that cover all keys, in key order, each with the group of its part. `read_ts` is the timestamp of a
/// distributed backup. Fails if the parts lack keys, or versions that are visible at this timestamp.
pub fn sources(
    dir: &Path,
    heads: &[SnapshotHead],
    read_ts: Option<Timestamp>,
) -> Result<Vec<(Span, GroupId)>, BackupError> {
    let readable = heads.iter().filter(|head| read_ts.is_none_or(|at| head.applied.state.oldest <= at));
    let coverage =
        BackupCoverage::of(&readable.map(|head| (head.group, &*head.applied.state.ownership)).collect());
    match coverage.missing.is_empty() && (read_ts.is_some() || heads.len() == 1) {
        true => Ok(coverage.sources),
        false => Err(BackupError::RangesMissing { dir: dir.to_owned() }),
    }
}
