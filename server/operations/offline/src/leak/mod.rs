//! Searches files for canaries, to detect plaintext that has leaked to disk.
//!
//! A canary is a unique byte string that is written to the cluster as a value. The search then shows whether the canary
//! appears in any file of a node, as raw bytes, in hex or in Base64. In Base64, a canary has several forms, depending
//! on its offset in the encoded data. One pass over each file finds all encodings of all canaries.
//!
//! The search uses only the first 16 bytes of each canary. That is long enough to rule out accidental matches. It also
//! lets the search find truncated copies.

mod canaries;
mod decrypted;
mod encoding;
mod search;

pub use canaries::{Canaries, CanaryError, MAX_CANARY_FILE_BYTES};
pub use decrypted::DecryptedFiles;
pub use encoding::CanaryEncoding;
pub use search::{CanaryMatch, CanarySearch, CanarySearchResult, LeakError, MAX_LISTED_MATCHES};

/// The length of the prefix that is searched for. Each canary must have a different prefix.
pub const SEARCHED_BYTES: usize = 16;
/// The minimum length of a canary. Shorter ones could appear by chance.
pub const MIN_CANARY_BYTES: usize = 8;
