//! Identity, lock, layout and encryption of a data directory.
//!
//! The server and the offline tools share these definitions. This crate does not know the contents of the log, the
//! store or the other parts of the directory.

mod encrypted;
mod identity;
mod layout;
mod lock;
mod old_copies;
mod store_mark;

pub use encrypted::{EncryptedFiles, WrappedFileKeys, manifest_keys};
pub use identity::{
    ClusterSecret, Identity, IdentityError, check_format, identity_path, read_identity, write_identity,
};
pub use layout::{
    GROUPS_DIR, group_dir, log_dir, log_load_mark_path, new_state_dir, replica_load_mark_path, state_dir,
};
pub use lock::{LOCK_FILE, LockError, lock};
pub use old_copies::{OldCopy, old_copies, set_aside_stores, set_store_aside};
pub use store_mark::StoreLoadMark;
