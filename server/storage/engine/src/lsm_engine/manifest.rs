//! The manifest lists the files of all keyspaces. See docs/internals/formats/state-store.md.

use std::io;
use std::path::Path;

use bytes::Bytes;
use elastickv_sys::files::Files;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::table::TableInfo;
use super::value_files::ValueFileList;

pub(super) const FILE: &str = "manifest";
pub(super) const TEMPORARY_FILE: &str = "manifest.tmp";
const MAGIC: &[u8] = b"EKVS\x04";
const MAX_BYTES: u64 = 1 << 30;
pub(super) const LABEL: &[u8] = b"manifest";

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct ManifestEntry {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) next_table_id: u64,
    /// The flushed runs, and then the levels.
    pub(super) runs: Vec<Vec<ListedTable>>,
    pub(super) values: ValueFileList,
    /// See [`Levels::kept`](super::levels::Levels::kept).
    pub(super) kept: Vec<TableInfo>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ListedTable {
    pub(super) info: TableInfo,
    pub(super) moved_before: Option<Bytes>,
}

/// The file has its content twice. Also returns whether both copies are intact.
pub(super) fn read(files: &dyn Files, dir: &Path) -> io::Result<(Vec<ManifestEntry>, bool)> {
    let path = dir.join(FILE);
    let is_too_long = files.stored_len(&path)? > MAX_BYTES;
    let bytes = if is_too_long { Vec::new() } else { files.read_what_is_left(&path, LABEL)? };
    let (first, second) = bytes.split_at(bytes.len() / 2);
    let entries = decode(first).or_else(|| decode(second));
    Ok((
        entries.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "its content is invalid"))?,
        first == second,
    ))
}

/// Replaces the manifest atomically. After an error, the old manifest is still in place. The caller must sync `dir`.
pub(super) fn replace(files: &dyn Files, dir: &Path, entries: &[ManifestEntry]) -> io::Result<()> {
    // Damage destroys a whole page of an encrypted file, so the two copies must not share one.
    let encryption = files.encryption().filter(|encryption| encryption.current_key().is_some());
    let copy = encode(entries, encryption.map_or(1, |encryption| encryption.page_bytes()))?;
    overwrite(files, &dir.join(TEMPORARY_FILE), LABEL, &copy.repeat(2))?;
    files.rename(&dir.join(TEMPORARY_FILE), &dir.join(FILE))
}

/// Writes and syncs a file. If the file exists, its blocks are reused, so this can succeed on a full disk.
pub(super) fn overwrite(files: &dyn Files, path: &Path, label: &[u8], bytes: &[u8]) -> io::Result<()> {
    let file = files.overwrite(path, label)?;
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_data()
}

/// Zeroes after the entries make the length a multiple of `unit`.
pub(super) fn encode(entries: &[ManifestEntry], unit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = MAGIC.to_vec();
    rmp_serde::encode::write(&mut bytes, entries).map_err(io::Error::other)?;
    bytes.resize((bytes.len() + size_of::<u128>()).next_multiple_of(unit) - size_of::<u128>(), 0);
    bytes.extend(xxh3_128(&bytes).to_be_bytes());
    Ok(bytes)
}

pub(super) fn decode(bytes: &[u8]) -> Option<Vec<ManifestEntry>> {
    let (content, checksum) = bytes.split_last_chunk()?;
    let entries = content.strip_prefix(MAGIC).filter(|_| xxh3_128(content).to_be_bytes() == *checksum)?;
    rmp_serde::from_slice(entries).ok()
}
