//! Test doubles for files, clocks and keys, and fault injection for a server.
//!
//! - Files: [`memory_files`] keeps them in memory. [`failing_files`] makes calls fail, [`lossy_files`] loses unsynced
//!   data, and [`recording_files`] records all calls. These three wrap another file system. [`simulated_disk`] computes
//!   every state that a power failure may leave.
//! - [`clock`] and [`random`] replace the system's clock and random numbers. [`test_keys`] replaces a node's keys.
//! - [`failpoints`], [`failing_kek`] and [`nonce_recorder`] control and observe a process through files. The
//!   server with the feature `testing` uses them.

#![allow(clippy::disallowed_methods, reason = "this crate replaces elastickv-sys")]

pub mod clock;
pub mod failing_files;
pub mod failing_kek;
pub mod failpoints;
pub mod lossy_files;
pub mod memory_files;
pub mod nonce_recorder;
pub mod random;
pub mod recording_files;
pub mod simulated_disk;
pub mod test_keys;
