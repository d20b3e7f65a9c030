//! The directory of a replica of a data group. A rename creates it and a rename removes it, so it is never incomplete.

use std::io;
use std::path::{Path, PathBuf};

use elastickv_datadir::{GROUPS_DIR, group_dir, log_load_mark_path, replica_load_mark_path, state_dir};
use elastickv_engine::LsmEngine;
use elastickv_keyring::{LoadMarkFile, renew_load_marks};
use elastickv_sys::files::{Files, SharedFiles};
use elastickv_sys::{atomic_file, small_file};
use elastickv_types::{GroupId, LoadToken, ReplicaId};

use super::small_files::SmallFile;

const ID_FILE: &str = "replica";
const MAGIC: &[u8; 8] = b"EKVREPL1";
const ID_FILE_BYTES: u64 = 28;
/// The extension of a directory that is being created or deleted.
const TEMPORARY: &str = "tmp";

/// Deletes the leftovers of a crash, and returns the data groups that have a directory.
pub fn clean_and_list(files: &dyn Files, data_dir: &Path) -> io::Result<Vec<GroupId>> {
    let parent = data_dir.join(GROUPS_DIR);
    let data_group = |name: &str| GroupId::from_u64(name.parse().ok()?).filter(|id| *id != GroupId::CONTROL);
    let mut groups = Vec::new();
    for name in files.list(&parent)? {
        match name.split_once('.') {
            Some((id, TEMPORARY)) if data_group(id).is_some() => files.remove_dir_all(&parent.join(&name))?,
            _ => groups.extend(data_group(&name)),
        }
    }
    Ok(groups)
}

#[derive(Debug)]
pub struct ReplicaDirectory {
    pub group: GroupId,
    pub path: PathBuf,
    parent: PathBuf,
    /// The load mark that the mark inside the directory must match.
    lead_mark: PathBuf,
    files: SharedFiles,
}

impl ReplicaDirectory {
    pub fn new(files: SharedFiles, data_dir: &Path, group: GroupId) -> Self {
        let lead_mark = replica_load_mark_path(data_dir, group);
        Self { group, path: group_dir(data_dir, group), parent: data_dir.join(GROUPS_DIR), lead_mark, files }
    }

    pub fn exists(&self) -> io::Result<bool> {
        self.files.exists(&self.path)
    }

    pub fn read_id(&self) -> io::Result<ReplicaId> {
        let damaged =
            || io::Error::new(io::ErrorKind::InvalidData, format!("the file `{ID_FILE}` is damaged"));
        let read = |path: &Path| {
            decode(self.group, &self.files.read(path, ID_FILE_BYTES)?).ok_or_else(damaged).map(Some)
        };
        small_file::read(&self.path.join(ID_FILE), read)?.ok_or_else(damaged)
    }

    /// Must be called after [`Self::renew_load_marks`].
    pub fn small_files(&self, id: ReplicaId) -> io::Result<Vec<SmallFile>> {
        let mut list =
            vec![SmallFile::Fixed { path: self.path.join(ID_FILE), bytes: encode(self.group, id) }];
        for mark in [self.lead_mark.clone(), log_load_mark_path(&self.path)] {
            list.extend(SmallFile::load_mark(&self.files, mark)?);
        }
        Ok(list)
    }

    /// Makes all existing copies of the directory invalid. Returns `false` if the directory itself is an invalid copy.
    pub fn renew_load_marks(&self, token: LoadToken) -> io::Result<bool> {
        let marks_dir = parent_of(&self.lead_mark);
        self.files.create_dir(marks_dir)?;
        self.files.sync_dir(parent_of(marks_dir))?;
        let lead = LoadMarkFile::at(self.files.clone(), self.lead_mark.clone());
        let own = LoadMarkFile::at(self.files.clone(), log_load_mark_path(&self.path));
        renew_load_marks(&lead, &own, token)
            .map_err(|error| error.downcast::<io::Error>().map_or_else(io::Error::other, |error| *error))
    }

    /// Makes the directory and all its copies invalid.
    pub fn remove_load_mark(&self) -> io::Result<()> {
        small_file::remove(&*self.files, &self.lead_mark)
    }

    pub fn create(&self, id: ReplicaId) -> io::Result<()> {
        self.remove_load_mark()?;
        let temporary = self.path.with_extension(TEMPORARY);
        self.files.create_dir(&temporary)?;
        atomic_file::replace(&*self.files, &temporary.join(ID_FILE), &encode(self.group, id))?;
        self.files.rename(&temporary, &self.path)?;
        self.files.sync_dir(&self.parent)
    }

    /// Fails while the store is in use. That store could otherwise delete files of the next replica in this directory.
    pub fn delete(&self) -> io::Result<()> {
        if LsmEngine::is_in_use(&*self.files, &state_dir(&self.path))? {
            return Err(io::Error::other("its store is still in use"));
        }
        let temporary = self.path.with_extension(TEMPORARY);
        if self.exists()? {
            self.files.rename(&self.path, &temporary)?;
            self.files.sync_dir(&self.parent)?;
        }
        self.remove_load_mark()?;
        if self.files.exists(&temporary)? { self.files.remove_dir_all(&temporary) } else { Ok(()) }
    }
}

fn parent_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn encode(group: GroupId, id: ReplicaId) -> Vec<u8> {
    let body = [*MAGIC, id.get().to_be_bytes(), group.get().to_be_bytes()].concat();
    [&body[..], &elastickv_crc::crc32c(&body).to_be_bytes()].concat()
}

fn decode(group: GroupId, bytes: &[u8]) -> Option<ReplicaId> {
    let id = ReplicaId::new(u64::from_be_bytes(*bytes.strip_prefix(MAGIC)?.first_chunk()?));
    (encode(group, id) == bytes).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_file_has_the_documented_bytes_and_detects_damage() {
        let (group, id) = (GroupId::CONTROL.next(), ReplicaId::new(41));
        let bytes = *b"EKVREPL1\0\0\0\0\0\0\0\x29\0\0\0\0\0\0\0\x02\xfc\xb5\x64\x61";
        assert_eq!(encode(group, id), bytes);
        assert_eq!((decode(group, &bytes), decode(group.next(), &bytes)), (Some(id), None));
        for at in 0..bytes.len() {
            let mut damaged = bytes;
            damaged[at] ^= 1;
            assert_eq!((decode(group, &damaged), decode(group, &bytes[..at])), (None, None), "byte {at}");
        }
    }
}
