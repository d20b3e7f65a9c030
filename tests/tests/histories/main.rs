//! Records the operations of clients during faults. A checker decides whether a consistent store could have produced
//! these histories.

#![allow(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests use the clock, the file system and the terminal directly"
)]

mod locking;
mod run;
mod serializable;
mod timestamps;
