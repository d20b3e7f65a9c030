//! Tells queues about the changes of objects (ADR 98).
//!
//! `storage::outbox` stores an event with its change, `message` has the format, and `delivery` moves it to the queue.

mod delivery;
mod message;

pub use delivery::Deliveries;
pub use message::{EventOrigin, ObjectEvent, bucket_of, test_message};
