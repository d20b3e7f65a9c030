//! The SQS protocol, on top of the [`Store`](elastickv_store::Store) (ADR 86).
//!
//! ```text
//! the node of the client                                  the leader of a shard's group
//! elastickv-aws ──▶ http ──▶ api ──▶ polling ──▶ calls ──▶ storage ──▶ transaction
//!                    └─ query (forms and XML)
//! ```
//!
//! The node of the client checks the signature, the grants and the parameters. It also computes the digests, and keeps
//! the long polls. A leader runs the commands of `storage`, each in one transaction. `maintenance` is the background
//! work, and `admin` is the interface for operators.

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
pub use error::{Code, Error};
pub use message::{AttributeValue, Message};
pub use service::{QueueMeasurement, SqsService, SqsSettings};
pub use storage::{Depth, MoveStatus, MoveTask, StoredMessage, is_bookkeeping, queue_spans};

type Json = serde_json::Value;
