//! Checkers for the histories of distributed database tests.
//!
//! Test clients record each call to the database: when it began, when the answer arrived and what the answer was. A
//! checker takes this history and decides whether a correct database could have produced it. The checkers use no clock,
//! network or files. They are tested with hand-written histories, and with a simulated store that has deliberate bugs.
//!
//! | checker | history | property |
//! |---|---|---|
//! | [`lists`] | transactions that read lists and append to them | strict serializability |
//! | [`registers`] | single puts, deletes and gets | linearizability of each key |
//! | [`bank`] | snapshots of accounts with transfers between them | the total never changes |
//! | [`timestamps`] | timestamps from a timestamp service | unique and increasing |
//!
//! *Linearizability* means that each operation seems to take effect at one point in time between its call and its
//! answer. *Strict serializability* extends this to transactions on several keys. All transactions must have a serial
//! order that explains every read and agrees with real time.
//!
//! The outcome of a call without an answer is unknown. The call may have taken effect, may take effect later, or may
//! never take effect. The checkers allow all three cases until a read proves that the call took effect. The checkers
//! have no false positives: every reported anomaly is impossible in a correct database. However, they can miss an error
//! if no read observes it.

pub mod bank;
mod call;
mod findings;
mod graph;
pub mod lists;
pub mod registers;
pub mod timestamps;

pub use call::{ClientCall, CommitOutcome, ElapsedNanos};
pub use findings::{Anomaly, Findings};
