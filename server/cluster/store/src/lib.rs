//! The interface between client protocols and the replicated data (ADR 42).
//!
//! A client can connect to any node, but only the leader of a group can write its keys. This crate hides that: it finds
//! the group of a request, forwards the request to the leader, and retries if that is safe. It knows no client protocol
//! and no RPC message. [`elastickv_access`] decides who may do what.
//!
//! A [`Store`] only holds the parts of the crate together. Each part uses only parts that are listed above it (ADR 89).
//!
//! | module | type | job |
//! |---|---|---|
//! | `groups` | [`Groups`] | the replicas on this node |
//! | `calls` | [`Router`] | executes a [`Procedure`] on a member, or on the leader of a group |
//! | `kv` | [`KeyValues`] | reads, writes and watches keys, also across groups |
//! | `users` | [`UserRegistry`] | stores the users as rows |
//! | `journal` | [`Journal`] | records who did what, as rows |
//! | `names` | [`NameSecret`] | hashes names for the keys of rows |
//! | `executor` | [`Executor`] | runs the requests of the adapters as transactions on a leader |
//!
//! A `Store` holds no data. The plain word *store* means the local database of a replica, here as in all other crates.

mod calls;
mod entries;
mod error;
mod executor;
mod groups;
mod journal;
mod kv;
mod names;
mod node;
pub mod restore;
mod store;
mod users;

pub use elastickv_engine::Direction;
pub use elastickv_fsm::{
    CommittedWrite, KeySpan, Mutation, Mutations, MutationsBuilder, ReadSet, record, serialized,
};
pub use elastickv_mvcc::{ChangedVersion, KeyHistory, KeyVersion, ReadValue, ScanToken, ScannedPair};
pub use elastickv_txn::{
    Consistency, DeleteRangeResult, ExpectedKeyState, HoldId, KeyCondition, LimitError, MEMORY_UNIT_BYTES,
    MemoryAccount, MemoryBudget, MemoryCharge, MemoryExhausted, RangeScan, ReadAt, ReadOutput, ScanPage,
};

pub use calls::{
    Call, CallKind, CallOrigin, EncodedCall, MemberInfo, Procedure, REPEAT_WINDOW, Router, Transport,
    TransportError, Venue,
};
pub use entries::{EntryContent, EntryError, EntryName, EntryPage, EntryQuery, ListedEntry, entry_of};
pub use error::{ErrorKind, StepRejection, StoreError};
pub use executor::{
    Batch, Executor, Executors, Freshness, Home, Job, MAX_AWAITED_KEYS, Meter, ReadPace, RequestNumber, Row,
    RowPage, RunOutcome, Transaction, Wait, Work, WriteSize, WriterFailure, WriterFailures,
};
pub use groups::{Group, Groups, KeyAccess, MAX_ACCESS_KEY_BYTES, SAMPLE_EVERY, Sample, replica_store_id};
pub use journal::{
    Chain, Journal, JournalEntry, JournalFilter, JournalHead, JournalKeys, JournalPage, JournalQuery,
    JournalRows, JournalStatus, Link, Verification,
};
pub use kv::{AtomicWrite, ChangeBatch, CrossGroupCommitter, Expiry, KeyUpdate, KeyValues, Requester};
pub use names::{NameHash, NameHasher, NameSecret};
pub use node::HostNode;
pub use store::{Store, StoreParts};
pub use users::{
    ChangedRules, ChangedUser, IssuerChange, ListedIssuer, MappingTarget, NewSecrets, Privileges,
    SuppliedAccessKey, UserChange, UserDefinition, UserError, UserOutcome, UserRegistry, UsersDraft,
};
