//! Tools that work on the files of a node while its server is stopped.
//!
//! Each tool first locks the data directory, so that no server can use it at the same time. This crate uses neither the
//! terminal nor the network. Callers pass in the paths and any data from the cluster. The tools return reports.

mod data_dir;
mod data_dir_report;
mod encrypted_dir;
pub mod leak;
mod local_key_state;
mod rate_limiter;
mod resync;

pub use data_dir::{DataDir, DataDirError};
pub use data_dir_report::DataDirReport;
pub use elastickv_datadir::OldCopy;
pub use encrypted_dir::EncryptedDir;
pub use local_key_state::{
    KeyTableSource, LocalKeyState, LocalKeyStateError, ReplicatedKeyTable, StoreProblem,
};
pub use rate_limiter::{ProgressCounter, RateLimiter};
pub use resync::ResyncError;
