//! The steps of a transaction that spans several groups (ADR 48, ADR 59).

use elastickv_types::{GroupId, RequestId, Timestamp, TransactionId};
use serde::{Deserialize, Serialize};

use super::{KeyList, Mutations, ReadSet};

/// The share of one group in a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TransactionPart {
    /// Only the coordinator's group uses the request id.
    Write { request_id: Option<RequestId>, reads: Option<ReadSet>, mutations: Mutations },
    /// The values that a client has locked with `PreWrite`. The locks must include `keys`.
    Locks { start_ts: Timestamp, keys: KeyList },
}

/// `at` is a new timestamp from the leader's clock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TransactionCommand {
    /// A participant validates its part. It then protects the keys of the part until the transaction is settled.
    Prepare { id: TransactionId, at: Timestamp, coordinator: GroupId, part: TransactionPart },
    /// The coordinator's group commits its own part at `at`, and stores the transaction record.
    Commit { id: TransactionId, at: Timestamp, participants: Vec<GroupId>, part: TransactionPart },
    /// A group commits its prepared part at `commit_ts`, or discards it. If the transaction is staged in this group, a
    /// commit also stores the transaction record.
    Settle { id: TransactionId, at: Timestamp, commit_ts: Option<Timestamp> },
    /// Deletes the records of transactions that all participants have settled.
    Forget { ids: Vec<TransactionId> },
    /// The coordinator's group prepares its own part of a parallel commit. The transaction is committed as soon as all
    /// `participants` have prepared it too. They do so only below `deadline`.
    Stage {
        id: TransactionId,
        at: Timestamp,
        coordinator: GroupId,
        part: TransactionPart,
        participants: Vec<GroupId>,
        deadline: Timestamp,
    },
}
