//! Protobuf messages of the records. Field numbers never change.

use bytes::Bytes;

pub const FORMAT: u32 = 1;

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Control {
    #[prost(uint32, tag = "1")]
    pub format: u32,
    #[prost(uint64, optional, tag = "2")]
    pub bootstrap: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub storage: Option<u64>,
    #[prost(uint64, optional, tag = "4")]
    pub raft: Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    pub control_index: Option<u64>,
    #[prost(uint64, optional, tag = "6")]
    pub keyring_version: Option<u64>,
    /// An encoded [`Running`], followed by its steps.
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub running: Option<Bytes>,
    #[prost(uint64, tag = "8")]
    pub newest_ms: u64,
    #[prost(uint64, optional, tag = "9")]
    pub forgotten_ms: Option<u64>,
}

/// The first fields of a running operation. Field 7 follows them: a list of [`CompletedStep`] messages.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Running {
    #[prost(message, optional, tag = "1")]
    pub origin: Option<crate::codec::wire::Origin>,
    #[prost(uint32, tag = "2")]
    pub kind: u32,
    #[prost(uint64, tag = "3")]
    pub since_ms: u64,
    #[prost(uint64, tag = "4")]
    pub deadline_ms: u64,
    #[prost(uint64, tag = "5")]
    pub begun: u64,
    #[prost(uint32, optional, tag = "6")]
    pub purpose: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct CompletedStep {
    #[prost(uint32, tag = "1")]
    pub sub_tag: u32,
    #[prost(uint32, optional, tag = "2")]
    pub purpose: Option<u32>,
    #[prost(fixed32, optional, tag = "3")]
    pub key: Option<u32>,
    #[prost(message, optional, tag = "4")]
    pub done: Option<StoredResult>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct StoredResult {
    #[prost(bool, tag = "1")]
    pub changed: bool,
    #[prost(uint64, tag = "2")]
    pub first: u64,
    #[prost(fixed32, optional, tag = "3")]
    pub key: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Key {
    #[prost(uint32, tag = "1")]
    pub format: u32,
    #[prost(uint32, tag = "2")]
    pub purpose: u32,
    #[prost(uint32, tag = "3")]
    pub state: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub commitment: Bytes,
    #[prost(uint64, tag = "5")]
    pub created: u64,
    #[prost(uint64, tag = "6")]
    pub created_ms: u64,
    #[prost(message, optional, tag = "7")]
    pub wrapping: Option<crate::codec::wire::Wrapping>,
    #[prost(uint64, optional, tag = "8")]
    pub closed: Option<u64>,
    #[prost(uint64, optional, tag = "9")]
    pub retired: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct JobRecord {
    #[prost(uint32, tag = "1")]
    pub format: u32,
    #[prost(message, optional, tag = "2")]
    pub origin: Option<crate::codec::wire::Origin>,
    #[prost(uint64, tag = "3")]
    pub begun: u64,
    /// Bytes per second; zero means unlimited.
    #[prost(uint64, tag = "4")]
    pub rate: u64,
    #[prost(uint32, tag = "5")]
    pub phase: u32,
    #[prost(uint64, tag = "6")]
    pub changed: u64,
    /// The storage key with which a finished job has encrypted all rows.
    #[prost(uint32, optional, tag = "7")]
    pub under: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct HistoryRecord {
    #[prost(uint32, tag = "1")]
    pub format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub operation: Bytes,
    #[prost(uint32, tag = "3")]
    pub kind: u32,
    #[prost(uint64, tag = "4")]
    pub at_ms: u64,
    #[prost(string, tag = "5")]
    pub actor: String,
    #[prost(string, tag = "6")]
    pub reason: String,
    #[prost(message, optional, tag = "7")]
    pub done: Option<StoredResult>,
    #[prost(message, optional, tag = "8")]
    pub refusal: Option<Refusal>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Refusal {
    #[prost(uint32, tag = "1")]
    pub code: u32,
    /// The parameters of the rejection. Their meaning depends on `code`.
    #[prost(uint64, repeated, tag = "2")]
    pub facts: Vec<u64>,
    /// The text of a `Rejection::Refused`. It is empty for other rejections.
    #[prost(string, tag = "3")]
    pub text: String,
    /// The name of a `Rejection::Refused`. It is empty for other rejections.
    #[prost(string, tag = "4")]
    pub name: String,
}
