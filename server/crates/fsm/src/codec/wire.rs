//! Protobuf messages of all commands except user writes. Field numbers never change.
//!
//! The messages have no `Debug` output, since they hold user data, tokens and wrapped keys.

use bytes::Bytes;

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct LogIdMessage {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Writer {
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(fixed64, tag = "3")]
    pub token: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Registration {
    #[prost(fixed32, tag = "1")]
    pub key: u32,
    #[prost(message, optional, tag = "2")]
    pub writer: Option<Writer>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Wrapping {
    #[prost(bytes = "bytes", tag = "1")]
    pub wrapped: Bytes,
    #[prost(string, tag = "2")]
    pub provider: String,
    #[prost(string, tag = "3")]
    pub key: String,
    #[prost(string, tag = "4")]
    pub version: String,
}

/// The first fields of a new key. Field 5 follows them: the cohort, which is a list of [`Writer`] messages.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct NewKeyHead {
    #[prost(fixed32, tag = "1")]
    pub id: u32,
    #[prost(message, optional, tag = "2")]
    pub wrapping: Option<Wrapping>,
    #[prost(bytes = "bytes", tag = "3")]
    pub commitment: Bytes,
    #[prost(uint64, tag = "4")]
    pub created_ms: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Origin {
    #[prost(bytes = "bytes", tag = "1")]
    pub operation: Bytes,
    #[prost(string, tag = "2")]
    pub actor: String,
    #[prost(string, tag = "3")]
    pub reason: String,
    #[prost(uint64, tag = "4")]
    pub at_ms: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Bootstrap {
    /// An encoded [`NewKeyHead`], followed by its cohort.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub storage: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub raft: Option<Bytes>,
    #[prost(message, optional, tag = "3")]
    pub membership: Option<LogIdMessage>,
    #[prost(bool, tag = "14")]
    pub last: bool,
    #[prost(message, optional, tag = "15")]
    pub origin: Option<Origin>,
}

/// In the format documentation, the field number of `change` is called the *sub-tag*.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct KeyChange {
    #[prost(oneof = "Change", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9")]
    pub change: Option<Change>,
    #[prost(bool, tag = "14")]
    pub last: bool,
    #[prost(message, optional, tag = "15")]
    pub origin: Option<Origin>,
}

#[derive(Clone, PartialEq, Eq, prost::Oneof)]
#[prost(skip_debug)]
pub enum Change {
    #[prost(message, tag = "1")]
    Install(Install),
    /// An encoded message whose field 1 is a list of [`Rewrapped`] messages.
    #[prost(bytes = "bytes", tag = "2")]
    Rewrap(Bytes),
    #[prost(message, tag = "3")]
    Retire(Retire),
    #[prost(message, tag = "4")]
    EnableStorage(Cutover),
    #[prost(message, tag = "5")]
    EnableRaft(Cutover),
    #[prost(message, tag = "6")]
    Activate(Activate),
    #[prost(message, tag = "7")]
    Close(Close),
    #[prost(message, tag = "8")]
    RaiseFloor(RaiseFloor),
    #[prost(message, tag = "9")]
    Phase(PhaseMessage),
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Install {
    #[prost(uint32, tag = "1")]
    pub purpose: u32,
    /// An encoded [`NewKeyHead`], followed by its cohort.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub key: Option<Bytes>,
    #[prost(fixed32, tag = "3")]
    pub replaces: u32,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Rewrapped {
    #[prost(fixed32, tag = "1")]
    pub key: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub commitment: Bytes,
    #[prost(message, optional, tag = "3")]
    pub wrapping: Option<Wrapping>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Retire {
    #[prost(fixed32, tag = "1")]
    pub key: u32,
    #[prost(uint64, tag = "2")]
    pub closed: u64,
    #[prost(message, optional, tag = "3")]
    pub membership: Option<LogIdMessage>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Cutover {
    #[prost(message, optional, tag = "1")]
    pub membership: Option<LogIdMessage>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Activate {
    #[prost(fixed32, tag = "1")]
    pub key: u32,
    #[prost(fixed32, tag = "2")]
    pub replaces: u32,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Close {
    #[prost(fixed32, tag = "1")]
    pub key: u32,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct RaiseFloor {
    #[prost(fixed32, repeated, tag = "1")]
    pub keys: Vec<u32>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct PhaseMessage {
    #[prost(oneof = "Phase", tags = "1, 2, 3, 4")]
    pub phase: Option<Phase>,
}

#[derive(Clone, PartialEq, Eq, prost::Oneof)]
#[prost(skip_debug)]
pub enum Phase {
    #[prost(message, tag = "1")]
    Begin(Begin),
    #[prost(message, tag = "2")]
    Done(DoneMessage),
    #[prost(message, tag = "3")]
    Refused(Refused),
    #[prost(message, tag = "4")]
    DeadlinePassed(()),
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Begin {
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    #[prost(uint64, tag = "2")]
    pub since_ms: u64,
    #[prost(uint64, tag = "3")]
    pub deadline_ms: u64,
    #[prost(message, optional, tag = "4")]
    pub membership: Option<LogIdMessage>,
    #[prost(uint32, optional, tag = "5")]
    pub purpose: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct DoneMessage {
    #[prost(bool, tag = "1")]
    pub changed: bool,
    #[prost(uint64, tag = "2")]
    pub first: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Refused {
    #[prost(string, tag = "1")]
    pub text: String,
    #[prost(string, tag = "2")]
    pub name: String,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct JobMessage {
    #[prost(oneof = "JobAction", tags = "1, 2, 3, 4, 5, 6")]
    pub change: Option<JobAction>,
    #[prost(message, optional, tag = "15")]
    pub origin: Option<Origin>,
}

/// A rate is encoded as a message whose field 1 is the number of bytes per second. Zero means no limit.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
#[prost(skip_debug)]
pub enum JobAction {
    #[prost(message, tag = "1")]
    StartRewrite(u64),
    #[prost(message, tag = "2")]
    Pause(()),
    #[prost(message, tag = "3")]
    Resume(()),
    #[prost(message, tag = "4")]
    SetRate(u64),
    #[prost(message, tag = "5")]
    Cancel(()),
    #[prost(message, tag = "6")]
    Finish(Finish),
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Finish {
    #[prost(bool, tag = "1")]
    pub log_sealed: bool,
    #[prost(message, optional, tag = "2")]
    pub membership: Option<LogIdMessage>,
    #[prost(uint32, tag = "3")]
    pub under: u32,
}
