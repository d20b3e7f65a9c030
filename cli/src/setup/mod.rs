//! The files of new nodes. `cluster init`, `cluster add` and `backup drill` write them.

pub mod args;
pub(crate) mod bundles;
pub(crate) mod init;
pub mod reports;
