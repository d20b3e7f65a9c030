//! Histories of clients during faults. A checker decides whether a consistent store could have produced them.
//!
//! ```text
//! cargo test -p elastickv-tests --test histories                        the default, short run
//! ELASTICKV_SCALE=full cargo test -p elastickv-tests --test histories   50,000 operations
//! ELASTICKV_SEED=1 …                                                    repeat the random choices of a run
//! ```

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
