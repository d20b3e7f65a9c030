//! A hash over the data of a replica, to compare it with other replicas.
//!
//! The digest must cover only data that all replicas have. So it ignores commits above the requested timestamp. It also
//! ignores versions that some replicas may already have garbage-collected. The client asks one replica first, and gets
//! a digest and the oldest readable timestamp of that replica. The other replicas then compute their digests with the
//! same oldest readable timestamp.

use elastickv_consensus::{GroupError, GroupHandle};
use elastickv_fsm::KeySet;
use elastickv_mvcc::{ReadPins, RowError, RowReader, RowsDigest};
use elastickv_types::{LogIndex, Timestamp};

use crate::reads::{Consistency, ReadAt, ReadCoordinator, ReadFailure, TimestampedView};

/// The position at which another replica has computed its digest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestPosition {
    pub index: LogIndex,
    pub ts: Timestamp,
    pub oldest: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaDigest {
    pub index: LogIndex,
    pub ts: Timestamp,
    pub oldest: Timestamp,
    pub digest: RowsDigest,
}

/// The current position of a replica. With it, all replicas can begin at the same time.
pub async fn position(reads: &ReadCoordinator) -> Result<DigestPosition, ReadFailure> {
    let read = reads.single_read(KeySet::NONE, ReadAt::Newest, Consistency::Stale).await?;
    let oldest = read.oldest().max(read.applied().state.oldest);
    Ok(DigestPosition {
        index: read.index(),
        ts: read.applied().state.applied_up_to().max(oldest),
        oldest: Some(oldest),
    })
}

pub async fn compute(
    group: &GroupHandle,
    reads: &ReadCoordinator,
    pins: &ReadPins,
    at: Option<DigestPosition>,
) -> Result<ReplicaDigest, ReadFailure> {
    let first = reads.single_read(KeySet::NONE, ReadAt::Newest, Consistency::Stale).await?;
    let Some(at) = at else {
        // In an idle group, the oldest readable timestamp can be higher than the last commit.
        let (ts, oldest) = (first.applied().state.applied_up_to().max(first.oldest()), first.oldest());
        return digest(first, ts, oldest).await;
    };
    // Prevent garbage collection of versions that the first replica still had.
    let pin = at.oldest.map(|oldest| pins.pin(oldest)).transpose()?;
    group.wait_applied(at.index).await?;
    let read = reads.single_read(KeySet::NONE, ReadAt::Newest, Consistency::Stale).await?;
    drop(pin);
    if read.applied().state.ownership.changed > at.index {
        return Err(ReadFailure::NotOwner);
    }
    let (requested, oldest) = (at.oldest.unwrap_or(read.oldest()), read.oldest());
    if requested < oldest && read.applied().generation != first.applied().generation {
        // A snapshot was installed in the meantime. Its sender may have garbage-collected versions that the
        // digest needs.
        return Err(RowError::ReadTimestampCompacted { asked: requested, oldest }.into());
    }
    Ok(ReplicaDigest { index: at.index, ..digest(read, at.ts, requested).await? })
}

async fn digest(
    read: TimestampedView,
    ts: Timestamp,
    oldest: Timestamp,
) -> Result<ReplicaDigest, ReadFailure> {
    let index = read.index();
    let hash = move || {
        elastickv_sys::pause_point!(DigestBegun);
        RowReader { oldest, ..read.rows() }.digest_of(&read.applied().state.ownership.owned, ts)
    };
    let digest = elastickv_sys::task::blocking(hash)
        .await
        .map_err(|error| GroupError::Stopped(error.to_string()))??;
    Ok(ReplicaDigest { index, ts, oldest, digest })
}
