//! The DynamoDB protocol, on top of the [`Store`](elastickv_store::Store) (ADR 52).
//!
//! ```text
//! any node                                     the leader of the first item's group
//! elastickv-aws ──▶ http ──▶ Store ──────────▶ executor ──▶ operations ──▶ storage ──▶ transaction
//! ```
//!
//! The node of the client checks the signature and the roles, and sends the body of the request to the `executor` on
//! a leader. There, each operation runs in one transaction. `storage` maps tables, items and indexes to rows.
//!
//! The operations parse their input with `request`, `value`, `expression` and `partiql`. `maintenance` is the
//! background work: it fills new indexes, copies backups, and deletes expired items and dropped datasets.

pub mod erasure;
mod error;
mod executor;
mod expression;
#[cfg(feature = "testing")]
pub mod fuzz;
mod http;
mod json_text;
mod json_types;
mod listing;
mod maintenance;
mod operations;
mod partiql;
mod request;
mod service;
mod storage;
mod table;
mod value;

pub use listing::{AttributeDescription, IndexDescription, TableDescription, TablePage};
pub use service::DynamodbService;
pub use storage::{is_bookkeeping, restore};

type Json = serde_json::Value;
