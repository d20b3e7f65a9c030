//! The Redis protocol, on top of the [`Store`](elastickv_store::Store).
//!
//! ```text
//! any node                           the leader of the first key's group
//! connection ── request ──▶ Store ──▶ executor ──▶ commands ──▶ storage ──▶ transaction
//! ```
//!
//! A `connection` parses commands and keeps the state of its client. It sends the commands that use data to the
//! `executor` on a leader. The executor runs them one after another, and commits the effects of many commands as one
//! transaction. `storage` maps Redis keys and collections to rows.

mod args;
mod commands;
mod connection;
mod context;
mod entries;
mod error;
mod executor;
mod glob;
mod grants;
mod key_type;
mod notifications;
mod number;
mod pubsub;
mod reply;
mod scripting;
mod slots;
mod storage;

pub use connection::ClientOrigin;
#[cfg(feature = "testing")]
pub use connection::fuzz_requests;
pub use connection::service::{RedisService, RedisSettings};
pub use connection::statistics::{CommandTotals, Statistics};
pub use storage::restore;
