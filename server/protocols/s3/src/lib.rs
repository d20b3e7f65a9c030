//! The S3 protocol, on top of the [`Store`](elastickv_store::Store) (ADR 87).
//!
//! A bucket maps keys to objects. A write replaces an object atomically: a reader gets the old bytes or the new bytes,
//! never a mix. But an object can be much larger than a transaction. Data and metadata are therefore separate:
//!
//! - The bytes of a large upload are a *blob*. A blob has a random id, and consists of immutable *chunks*.
//! - The metadata of an object is a *version*, which refers to blobs. One small transaction publishes the version.
//!   Before that, no reader can find the blobs.
//!
//! A small object needs no blob, because its bytes fit into the transaction of its metadata.
//!
//! ```text
//! the node of the client                               leaders
//! elastickv-aws ──▶ http ──▶ api ──┬─────────────────▶ storage: the metadata, in the group of a shard
//!                    │             └──▶ chunks ──────▶ the bytes of large objects, in any group
//!                    └─ payload
//! ```
//!
//! The node of the client checks the signature, the grants and the checksums. It stores the chunks of a large body, and
//! then publishes the object with one command. `maintenance` deletes unused chunks and expired objects, and
//! `events` tells queues about the changes.

mod access;
mod api;
mod checksum;
mod chunks;
mod encryption;
mod entries;
mod erasure;
mod error;
mod events;
#[cfg(feature = "testing")]
pub mod fuzz;
mod http;
mod listing;
mod lookups;
mod maintenance;
mod payload;
mod request;
mod service;
mod settings;
mod storage;
mod tls_policies;
mod xml;

pub use error::Error;
pub use service::{BucketOverview, S3Service, S3Settings, S3Statistics};
pub use storage::{BucketMeasurement, is_bookkeeping, restore};
