//! The SQS protocol, on top of the [`Store`](elastickv_store::Store) (ADR 86).
//!
//! A queue delivers each message at least once. A receive does not remove a message. It hides the message for a
//! *visibility timeout*, and returns a *receipt handle*. The consumer uses the handle to delete the message. If the
//! consumer fails, the timeout ends, and another consumer receives the message.
//!
//! ```text
//!                                        receive
//! send ──▶ (delayed) ──▶ visible ───────────────────────▶ in flight ──▶ deleted
//!                         │   ▲      the timeout ends         │
//!                         │   └───────────────────────────────┘
//!                         └──▶ the dead-letter queue, after too many receives
//! ```
//!
//! A FIFO queue adds two guarantees. It delivers the messages of one *message group* in order. And it drops a message
//! whose *deduplication id* it has seen in the last five minutes. A message group is not related to a Raft group.
//!
//! A request passes through these modules:
//!
//! ```text
//! the node of the client                                  the leader of a shard's group
//! elastickv-aws ──▶ http ──▶ api ──▶ polling ──▶ calls ──▶ storage ──▶ transaction
//!                    └─ query (forms and XML)
//! ```
//!
//! The node of the client checks the signature, the grants and the parameters. It also computes the digests, and keeps
//! the long polls. A leader runs the commands of `storage`, each in one transaction. All state of a queue is in its
//! rows, including its timers, so a new leader needs no recovery. `maintenance` is the background work, and `admin` is
//! the interface for operators.

mod admin;
mod api;
mod attributes;
mod calls;
mod error;
#[cfg(feature = "testing")]
pub mod fuzz;
mod http;
mod maintenance;
mod message;
mod polling;
mod query;
mod service;
mod storage;

pub use admin::{Administration, QueueOverview};
pub use attributes::{is_fifo, queue_of_arn};
pub use error::{Code, Error};
pub use message::{AttributeValue, Message};
pub use service::{QueueMeasurement, SqsService, SqsSettings};
pub use storage::{Depth, MoveStatus, MoveTask, StoredMessage, is_bookkeeping, restore};

type Json = serde_json::Value;
