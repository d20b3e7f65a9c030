//! The manifest lists the tables of all keyspaces at the last checkpoint. See docs/formats/state-store.md.
//!
//! lsm-tree makes each tree durable separately. After a crash, the trees could therefore end at different batches. So
//! the manifest contains a copy of each tree's list of tables, and the store returns to these lists when it is opened.

use std::io;
use std::path::Path;

use bytes::{Buf, BufMut};
use elastickv_sys::files::{Files, OpenMode};
use xxhash_rust::xxh3::xxh3_128;

use super::value_files::ValueFileList;
use crate::KeyspaceName;

pub(super) const FILE: &str = "manifest";
pub(super) const TEMPORARY_FILE: &str = "manifest.tmp";
const MAGIC: &[u8] = b"EKVS\x02";
const MAX_BYTES: u64 = 256 << 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ManifestEntry {
    pub(super) id: u64,
    pub(super) name: KeyspaceName,
    pub(super) list: TableList,
    pub(super) values: ValueFileList,
}

/// The file `v<version>` of lsm-tree, which lists the tables of one tree.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct TableList {
    pub(super) version: u64,
    pub(super) bytes: Vec<u8>,
}

pub(super) fn read(files: &dyn Files, dir: &Path) -> io::Result<Vec<ManifestEntry>> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "its content is invalid");
    decode(&files.read(&dir.join(FILE), MAX_BYTES)?).ok_or_else(invalid)
}

/// Replaces the manifest atomically. After an error, the old manifest is still in place. The caller must sync `dir`.
pub(super) fn replace(files: &dyn Files, dir: &Path, entries: &[ManifestEntry]) -> io::Result<()> {
    overwrite(files, &dir.join(TEMPORARY_FILE), &encode(entries))?;
    files.rename(&dir.join(TEMPORARY_FILE), &dir.join(FILE))
}

/// Writes and syncs a file. If the file exists, its blocks are reused, so this can succeed on a full disk.
pub(super) fn overwrite(files: &dyn Files, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = files.open(path, if files.exists(path)? { OpenMode::Write } else { OpenMode::New })?;
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_data()
}

pub(super) fn encode(entries: &[ManifestEntry]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for ManifestEntry { id, name, list, values } in entries {
        bytes.put_u64(*id);
        bytes.put_u64(list.version);
        bytes.put_u64(values.next);
        bytes.put_u64(values.live);
        let dead: Vec<u8> = values.dead.iter().flat_map(|number| number.to_be_bytes()).collect();
        for part in [name.as_str().as_bytes(), &list.bytes, &dead] {
            bytes.put_u32(part.len() as u32);
            bytes.put_slice(part);
        }
    }
    bytes.put_u128(xxh3_128(&bytes));
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Option<Vec<ManifestEntry>> {
    let (content, checksum) = bytes.split_last_chunk()?;
    let mut rest =
        content.strip_prefix(MAGIC).filter(|_| xxh3_128(content) == u128::from_be_bytes(*checksum))?;
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let (id, version) = (rest.try_get_u64().ok()?, rest.try_get_u64().ok()?);
        let (next, live) = (rest.try_get_u64().ok()?, rest.try_get_u64().ok()?);
        let name = KeyspaceName::new(str::from_utf8(take_part(&mut rest)?).ok()?).ok()?;
        let list = TableList { version, bytes: take_part(&mut rest)?.to_vec() };
        let dead = take_part(&mut rest)?.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect();
        entries.push(ManifestEntry { id, name, list, values: ValueFileList { next, live, dead } });
    }
    Some(entries)
}

fn take_part<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = rest.try_get_u32().ok()?;
    rest.split_off(..length as usize)
}
