//! What the store and the log know about the encryption of their files (ADR 110). Keys are named by their ids.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::files::{Files, OpenMode};

/// The id of the key, a nonce and a tag. They follow the content of an encrypted record.
pub type RecordTrailer = [u8; 28];

/// The number of files under each key. `None` stands for files that are not encrypted.
pub type FilesByKey = BTreeMap<Option<u32>, u64>;

pub trait FileEncryption {
    /// The key of new files. `None` while they are not encrypted, or only provisionally.
    fn current_key(&self) -> Option<u32>;
    /// The key that a file names, unverified. `None` if the file does not look encrypted.
    fn key_of(&self, path: &Path) -> io::Result<Option<u32>>;
    /// The content of one page of an encrypted file. Damage destroys whole pages.
    fn page_bytes(&self) -> usize;
    /// For the log segment with this random id. `path` may be any file of the same group.
    fn record_cipher(&self, path: &Path, segment: u64) -> Option<Arc<dyn RecordCipher>>;
}

/// Encrypts the records of one log segment. A record is authentic only at its own offset.
pub trait RecordCipher: Send + Sync + std::fmt::Debug {
    /// Whether new records must be encrypted. Once this is true, it stays true.
    fn is_active(&self) -> bool;
    /// Encrypts in place. Requires [`Self::is_active`].
    fn encrypt(&self, offset: u32, aad: &[u8], text: &mut [u8]) -> RecordTrailer;
    /// Decrypts in place, and returns whether the record is authentic. Fails if its key is not unwrapped.
    fn decrypt(&self, offset: u32, aad: &[u8], text: &mut [u8], trailer: &RecordTrailer) -> io::Result<bool>;
    /// Reports a record that is not encrypted, and returns whether the node still accepts those.
    fn use_plaintext(&self) -> bool;
    /// The keys of all records that this cipher has seen.
    fn keys(&self) -> BTreeSet<Option<u32>>;
}

/// Whether a new copy of this file would have another key.
pub fn is_outdated(files: &dyn Files, path: &Path) -> bool {
    let Some(encryption) = files.encryption() else { return false };
    let current = encryption.current_key();
    current.is_some() && encryption.key_of(path).is_ok_and(|key| key != current)
}

/// Skips the files that are empty or removed meanwhile. Fails for an unreadable file, because it may need any key.
pub fn count_files(
    files: &dyn Files,
    paths: impl IntoIterator<Item = impl AsRef<Path>>,
    counts: &mut FilesByKey,
) -> io::Result<()> {
    for path in paths {
        let key = match files.encryption() {
            Some(encryption) => encryption.key_of(path.as_ref()),
            None => files.open(path.as_ref(), OpenMode::Read).map(|_| None),
        };
        match key {
            Ok(key) => *counts.entry(key).or_default() += 1,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
