//! Reads and creates files with secrets or other sensitive content.
//!
//! Before a file is read, its type, owner and mode are checked. A file is created or replaced atomically.

use std::fs::{self, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{Access, CWD, OFlags, RenameFlags};

use crate::random::SystemRandom;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileType {
    File,
    Directory,
    Pipe,
    Device,
    Socket,
    Other,
}

impl FileType {
    pub(crate) fn of(found: fs::FileType) -> Self {
        match () {
            () if found.is_file() => FileType::File,
            () if found.is_dir() => FileType::Directory,
            () if found.is_fifo() => FileType::Pipe,
            () if found.is_block_device() || found.is_char_device() => FileType::Device,
            () if found.is_socket() => FileType::Socket,
            () => FileType::Other,
        }
    }
}

/// Properties of an open file. They come from the file handle, because the path may now refer to another file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileMetadata {
    pub kind: FileType,
    /// The permission bits.
    pub mode: u32,
    pub owner: u32,
    pub len: u64,
}

/// A file that is open but not checked yet.
#[derive(Debug)]
pub struct UncheckedFile(fs::File);

impl UncheckedFile {
    /// Opens a file for reading. Never blocks, not even on a pipe or a device.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::NONBLOCK | OFlags::NOCTTY;
        let flags = i32::try_from(flags.bits()).map_err(io::Error::other)?;
        Ok(Self(OpenOptions::new().read(true).custom_flags(flags).open(path)?))
    }

    pub fn metadata(&self) -> io::Result<FileMetadata> {
        let found = self.0.metadata()?;
        let kind = FileType::of(found.file_type());
        Ok(FileMetadata { kind, mode: found.mode() & 0o7777, owner: found.uid(), len: found.len() })
    }

    /// Reads from the start until `bytes` is full or the file ends. Returns the number of bytes read.
    pub fn read(&self, bytes: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while let Some(rest) = bytes.get_mut(done..).filter(|rest| !rest.is_empty()) {
            match self.0.read_at(rest, done as u64) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }
}

/// The user id with which this process accesses files.
pub fn effective_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// The owner of a file. This works even if the file is not readable.
pub fn owner_of(path: &Path) -> io::Result<u32> {
    Ok(fs::metadata(path)?.uid())
}

/// Makes a directory and its contents accessible only to the owner. Returns the previous mode if it was changed.
pub fn restrict_directory(dir: &Path) -> io::Result<Option<u32>> {
    let mode = fs::metadata(dir)?.mode() & 0o7777;
    if mode & GROUP_AND_OTHERS == 0 {
        return Ok(None);
    }
    fs::set_permissions(dir, Permissions::from_mode(mode & 0o700))?;
    Ok(Some(mode))
}

/// What other users may do with a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OthersAccess {
    /// No access, because the file contains a secret.
    Nothing,
    /// Other users may read the file, but they must not be able to change it.
    Read,
    /// Like `Read`, but the file may belong to any user. The caller has decided to trust this file.
    ReadAnyOwner,
}

const GROUP_AND_OTHERS: u32 = 0o077;
/// If root owns a secret file, these mode bits are forbidden. The group may read the file, because orchestrators use
/// the group to pass secrets to non-root processes.
const FORBIDDEN_FOR_ROOT_FILES: u32 = 0o027;
const WRITABLE_BY_OTHERS: u32 = 0o022;
const WRITABLE_BY_OWNER: u32 = 0o200;
const ROOT: u32 = 0;

/// Reads a small file. Fails if another user could have modified the file. For a secret, this function also fails if
/// another user could have read it. Symbolic links are followed, because orchestrators mount secrets through links. The
/// check applies to the target of the link.
pub fn read(path: &Path, others: OthersAccess, limit: u64) -> io::Result<Vec<u8>> {
    let file = UncheckedFile::open(path)?;
    let metadata = file.metadata()?;
    check_access(metadata, others, effective_user())
        .map_err(|why| io::Error::new(io::ErrorKind::PermissionDenied, why))?;
    if metadata.len > limit {
        let text = format!("it is {} bytes long, more than the {limit} allowed", metadata.len);
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut bytes = vec![0; usize::try_from(metadata.len).map_err(io::Error::other)?];
    let len = file.read(&mut bytes)?;
    bytes.truncate(len);
    Ok(bytes)
}

fn check_access(metadata: FileMetadata, others: OthersAccess, user: u32) -> Result<(), String> {
    if metadata.kind != FileType::File {
        return Err("it is not a regular file".to_owned());
    }
    if metadata.owner != user && metadata.owner != ROOT && others != OthersAccess::ReadAnyOwner {
        return Err(format!("it belongs to user {}, but this process runs as user {user}", metadata.owner));
    }
    match others {
        OthersAccess::Nothing if metadata.owner == ROOT && metadata.mode & FORBIDDEN_FOR_ROOT_FILES == 0 => {
            Ok(())
        }
        OthersAccess::Nothing if metadata.mode & GROUP_AND_OTHERS != 0 => {
            Err(format!("its mode is {:04o}; only its owner may have access (chmod 600)", metadata.mode))
        }
        OthersAccess::Read | OthersAccess::ReadAnyOwner if metadata.mode & WRITABLE_BY_OTHERS != 0 => Err(
            format!("its mode is {:04o}; only its owner may have write access (chmod go-w)", metadata.mode),
        ),
        _ => Ok(()),
    }
}

/// Creates a file that only its owner can access. Fails if the path exists. After a crash, the file is either complete
/// or missing. A crash may also leave a temporary file with a random name.
pub fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    create_for(path, OthersAccess::Nothing, bytes)
}

/// Like [`create`], with read access for others if `others` allows it.
pub fn create_for(path: &Path, others: OthersAccess, bytes: &[u8]) -> io::Result<()> {
    let mode = match others {
        OthersAccess::Nothing => 0o600,
        OthersAccess::Read | OthersAccess::ReadAnyOwner => 0o644,
    };
    write_atomically(path, mode, bytes, RenameFlags::NOREPLACE)
}

/// Fails if a file seems to belong to another tool, or if this process cannot replace it. The error says why.
pub fn check_replaceable(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    let obstacle = if metadata.is_symlink() {
        "it is a symbolic link"
    } else if metadata.uid() != effective_user() {
        "it belongs to another user"
    } else if metadata.mode() & WRITABLE_BY_OWNER == 0 {
        "it is read-only"
    } else if rustix::fs::access(directory_of(path), Access::WRITE_OK).is_err() {
        "its directory is read-only"
    } else {
        return Ok(());
    };
    Err(io::Error::new(io::ErrorKind::PermissionDenied, obstacle))
}

/// Fails unless this process may create files in a directory. If it is missing, the process must be able to create it.
pub fn check_writable_directory(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let existing = dir.ancestors().find(|path| fs::symlink_metadata(path).is_ok()).unwrap_or(&dir);
    if !fs::metadata(existing)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok(rustix::fs::access(existing, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Replaces a file that passes [`check_replaceable`]. After a crash, the file has either its old or its new content.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    check_replaceable(path)?;
    write_atomically(path, fs::metadata(path)?.mode() & 0o777, bytes, RenameFlags::empty())
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.is_empty()).unwrap_or(Path::new("."))
}

fn write_atomically(path: &Path, mode: u32, bytes: &[u8], flags: RenameFlags) -> io::Result<()> {
    let temporary =
        path.with_added_extension(format!("{}.tmp", hex::encode(SystemRandom::shared().bytes16())));
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
    let created = file
        .write_all_at(bytes, 0)
        .and_then(|()| file.sync_all())
        .and_then(|()| Ok(rustix::fs::renameat_with(CWD, &temporary, CWD, path, flags)?));
    if created.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    created?;
    fs::File::open(directory_of(path))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_created_once_and_only_for_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        // Files with similar names must stay unchanged.
        let others = [dir.path().join("secret.tmp"), dir.path().join("other")];
        others.iter().for_each(|other| fs::write(other, b"another secret").unwrap());
        create(&path, b"one").unwrap();
        assert_eq!(create(&path, b"two").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        let file = UncheckedFile::open(&path).unwrap();
        let expected =
            FileMetadata { kind: FileType::File, mode: 0o600, owner: owner_of(&path).unwrap(), len: 3 };
        assert_eq!(expected.owner, effective_user());
        assert_eq!(file.metadata().unwrap(), expected);
        let mut bytes = [0; 5];
        assert_eq!((file.read(&mut bytes).unwrap(), &bytes), (3, b"one\0\0"));
        others.iter().for_each(|other| assert_eq!(fs::read(other).unwrap(), b"another secret"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn a_directory_is_made_private_unless_it_already_is() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o2755)).unwrap();
        assert_eq!(restrict_directory(dir.path()).unwrap(), Some(0o2755));
        assert_eq!(fs::metadata(dir.path()).unwrap().mode() & 0o777, 0o700);
        assert_eq!(restrict_directory(dir.path()).unwrap(), None);
    }

    #[test]
    fn files_that_others_can_access_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("public");
        create_for(&path, OthersAccess::Read, b"one").unwrap();
        assert_eq!(read(&path, OthersAccess::Read, 3).unwrap(), b"one");
        assert_eq!(read(&path, OthersAccess::Read, 2).unwrap_err().kind(), io::ErrorKind::InvalidData);
        let refused = read(&path, OthersAccess::Nothing, 3).unwrap_err().to_string();
        assert!(refused.contains("0644"), "{refused}");
        let metadata = FileMetadata { kind: FileType::File, mode: 0o664, owner: 7, len: 1 };
        let check = |mode, access, user| check_access(FileMetadata { mode, ..metadata }, access, user);
        assert!(check(0o664, OthersAccess::Read, 7).unwrap_err().contains("go-w"));
        assert!(check(0o600, OthersAccess::Read, 8).unwrap_err().contains("user 7"));
        assert!(check(0o600, OthersAccess::ReadAnyOwner, 8).is_ok());
        assert!(check(0o664, OthersAccess::ReadAnyOwner, 8).unwrap_err().contains("go-w"));
        // Kubernetes mounts secrets with root as the owner. A non-root process reads them through the group.
        for (owner, mode, accepted) in [
            (0, 0o600, true),
            (0, 0o440, true),
            (0, 0o640, true),
            (0, 0o660, false),
            (0, 0o644, false),
            (8, 0o600, true),
            (8, 0o640, false),
            (7, 0o600, false),
        ] {
            let secret = check_access(FileMetadata { mode, owner, ..metadata }, OthersAccess::Nothing, 8);
            assert_eq!(secret.is_ok(), accepted, "{mode:o} of {owner}: {secret:?}");
        }
        let pipe = FileMetadata { kind: FileType::Pipe, ..metadata };
        assert!(check_access(pipe, OthersAccess::Read, 7).is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_type_of_a_special_file_is_found_without_blocking() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        let mode = rustix::fs::Mode::from_raw_mode(0o600);
        rustix::fs::mknodat(CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).unwrap();
        let kind = |path: &Path| UncheckedFile::open(path).unwrap().metadata().unwrap().kind;
        assert_eq!(kind(&pipe), FileType::Pipe);
        assert_eq!(kind(dir.path()), FileType::Directory);
        assert_eq!(kind(Path::new("/dev/zero")), FileType::Device);
    }
}
