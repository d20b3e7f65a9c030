//! The data keys of a node. The node keeps them in a file, the *sidecar*, and reads that file when it starts.
//!
//! ```text
//!             SidecarFile ── load ──┐                ┌── KeyTable (replicated state)
//!                  ▲                ▼                ▼
//!                save          NodeStart ────▶  Keystore ── publish ──▶ Keyring (readers, without a lock)
//!                  │                                 ▲
//!         DurableSidecar ── RecordedEpoch ── NonceSource     KeyMaterial (unwrapped elsewhere)
//! ```
//!
//! The replicated state of the cluster is authoritative for keys. However, a node needs keys to read that state, so the
//! node keeps a copy of the keys in the sidecar. The sidecar also stores the node's *local epochs*. An epoch is a
//! number that the node increases each time it starts, separately for each key. The epoch is part of each nonce, so
//! nonces never repeat across restarts.
//!
//! Two rules hold at all times:
//!
//! - An epoch is durable before any nonce contains it.
//! - A key is durable in the sidecar before readers can see the key.
//!
//! This crate does not depend on KEKs, the writer registry, the storage engine or Raft. The caller passes in the data
//! that this crate needs from them.

mod epoch;
mod error;
mod failures;
mod file_keys;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod keystore;
mod load_mark;
mod load_marks;
mod resync;
mod ring;
mod sidecar;
mod start;
mod table;
#[cfg(test)]
mod tests;

pub use epoch::{ExhaustedEpochPolicy, RecordedEpoch, WriterRegistration};
pub use error::{KeyLookupError, KeyringError, Remedy, Result, SidecarFormatError};
pub use failures::{DecryptionFailure, DecryptionFailureCounters};
pub use file_keys::{FileKeys, FileSecrets};
pub use keystore::{KeyAndNonce, KeyStatus, Keystore, PendingKey, UnpublishedKeyTable};
pub use load_mark::{
    DataDirPart, DataDirPartError, LoadMark, LoadMarkError, LoadMarkFile, LoadRecord, MismatchedParts,
    renew_load_marks,
};
pub use load_marks::StoreAndLog;
pub use resync::{ResyncedSidecar, SidecarResync};
pub use ring::{Keyring, KeyringUsage, PurposeKeyring};
pub use sidecar::{
    ActiveKeys, DurableSidecar, EpochFloor, HintedMember, KeyHints, MAX_GROUPS, MAX_KEYS, MAX_LABEL_BYTES,
    SIDECAR_DIR, Sidecar, SidecarFile, SidecarKey, SidecarOwner,
};
pub use start::{CheckedStart, NodeStart};
pub use table::{KeyState, KeyTable, KeyTableEntry, RegisteredEpoch};
