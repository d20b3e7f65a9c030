//! A wrapping key in a file: 32 bytes, readable by one user only.
//!
//! The path is not trusted. The file is opened without blocking. All checks use the open file descriptor, so an
//! attacker cannot replace the file between the check and the read. Symbolic links are followed, because orchestrators
//! mount secrets through them. The checks apply to the target of the link. At most 33 bytes are read, which is enough
//! to detect a file that is too long.

use std::path::Path;

use elastickv_crypto::WrappingKey;
use elastickv_sys::private_files::{self, FileMetadata, FileType, UncheckedFile};
use elastickv_sys::random::{Random, SharedRandom};
use zeroize::Zeroizing;

use crate::error::InvalidKeyFile;
use crate::local::{LocalKek, is_all_zero};
use crate::{KekError, Result};

const GROUP_AND_OTHERS: u32 = 0o077;
/// The group read bit. systemd gives a user access to a credential file through an access control list (ACL). The ACL
/// sets this bit in the mode of the file.
const ACL_GROUP_READ: u32 = 0o040;
/// The environment variable that names systemd's credentials directory. The directory is private to the service's user.
const CREDENTIALS_VARIABLE: &str = "CREDENTIALS_DIRECTORY";
const ROOT: u32 = 0;

pub(crate) fn open(path: &Path, random: SharedRandom) -> Result<LocalKek> {
    let key = WrappingKey::load(|bytes| read(path, bytes))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    Ok(LocalKek::new(key, "file", &name, random))
}

fn read(path: &Path, key: &mut [u8; WrappingKey::BYTES]) -> Result<()> {
    let refused = |reason| KekError::File { path: path.to_owned(), reason };
    let io = |doing| move |error| KekError::io(doing, path, &error);
    let file = UncheckedFile::open(path).map_err(io("cannot open"))?;
    let metadata = file.metadata().map_err(io("cannot inspect"))?;
    check_metadata(metadata, private_files::effective_user(), is_credential(path)).map_err(refused)?;
    let mut found = Zeroizing::new([0; WrappingKey::BYTES + 1]);
    let len = file.read(found.as_mut_slice()).map_err(io("cannot read"))?;
    let bytes: &[u8; WrappingKey::BYTES] = found
        .get(..len)
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or_else(|| refused(InvalidKeyFile::Length { len: metadata.len.max(len as u64) }))?;
    if is_all_zero(bytes) {
        return Err(refused(InvalidKeyFile::Zero));
    }
    key.copy_from_slice(bytes);
    Ok(())
}

/// Whether systemd has provided the file.
pub fn is_credential(path: &Path) -> bool {
    let dir = std::env::var_os(CREDENTIALS_VARIABLE).filter(|dir| Path::new(dir).is_absolute());
    dir.is_some_and(|dir| path.parent() == Some(Path::new(&dir)))
}

/// Checks the type, owner, mode and length of the file.
pub(crate) fn check_metadata(
    metadata: FileMetadata,
    user: u32,
    credential: bool,
) -> Result<(), InvalidKeyFile> {
    match metadata.kind {
        FileType::File => {}
        FileType::Directory => return Err(InvalidKeyFile::Directory),
        FileType::Pipe => return Err(InvalidKeyFile::Pipe),
        FileType::Device => return Err(InvalidKeyFile::Device),
        FileType::Socket | FileType::Other => return Err(InvalidKeyFile::Kind),
    }
    if metadata.owner != user && metadata.owner != ROOT {
        return Err(InvalidKeyFile::Owner { owner: metadata.owner, expected: user });
    }
    let harmless = if credential && metadata.owner == ROOT { ACL_GROUP_READ } else { 0 };
    if metadata.mode & GROUP_AND_OTHERS & !harmless != 0 {
        return Err(InvalidKeyFile::Mode { mode: metadata.mode });
    }
    match metadata.len == WrappingKey::BYTES as u64 {
        true => Ok(()),
        false => Err(InvalidKeyFile::Length { len: metadata.len }),
    }
}

/// Writes a new key to a new file. Fails if the file already exists.
pub fn generate(path: &Path, random: &dyn Random) -> Result<()> {
    let mut key = Zeroizing::new([0; WrappingKey::BYTES]);
    random.fill(key.as_mut_slice());
    assert!(!is_all_zero(key.as_slice()), "the random source returned only zeros");
    private_files::create(path, key.as_slice()).map_err(|error| KekError::io("cannot create", path, &error))
}
