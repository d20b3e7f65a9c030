//! The KEK of a test cluster: a file next to the data directories.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use elastickv_crypto::{WrapContext, WrappingKey};
use elastickv_offline::EncryptedDir;
use elastickv_offline::leak::{CanarySearch, DecryptedFiles};
use elastickv_sys::dir_tree;
use elastickv_sys::files::{SharedFiles, SystemFiles};

use super::config::argument;

pub(super) const FILE: &str = "kek.bin";
const BYTES: usize = 32;

/// Create a new KEK. Fails if the file exists.
pub fn create(path: &Path) -> Result<()> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = opened.with_context(|| format!("cannot create {}", path.display()))?;
    Ok(file.write_all(&rand::random::<[u8; BYTES]>())?)
}

/// The flags of a server that uses this KEK.
pub fn arguments(path: &Path) -> Vec<OsString> {
    vec!["--encryption-enabled".into(), argument("kek", uri(path))]
}

pub fn uri(path: &Path) -> String {
    format!("file:{}", path.display())
}

/// A file system that reads and writes the files of a stopped node, whether they are encrypted or not.
pub fn files_of(data_dir: &Path) -> Result<SharedFiles> {
    EncryptedDir::find(SystemFiles::shared(), data_dir)?.map_or(Ok(SystemFiles::shared()), |dir| unlock(&dir))
}

/// The files below a directory, as someone with the KEK sees them. A segment is followed by its decrypted records.
pub fn contents(dir: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let entries = dir_tree::list(dir).map_err(|failed| failed.error)?;
    let encrypted = CanarySearch::encrypted_dirs(dir)?.into_iter();
    let unlocked: Vec<_> =
        encrypted.map(|dir| Ok((dir.path.clone(), unlock(&dir)?))).collect::<Result<_>>()?;
    let decrypted = DecryptedFiles::new(&unlocked, &entries);
    let read = |path: &Path| {
        let mut content = Vec::new();
        decrypted.open(path)?.read_to_end(&mut content)?;
        if content.is_empty() || path.extension().is_some_and(|extension| extension == "log") {
            content = [std::fs::read(path)?, content].concat();
        }
        std::io::Result::Ok(content)
    };
    let mut contents = Vec::new();
    for entry in &entries {
        match read(&entry.path) {
            // A running node has removed it.
            Err(_) if !entry.path.exists() => {}
            content => contents.push((entry.path.clone(), content?)),
        }
    }
    Ok(contents)
}

/// Tries each file of the size of a KEK that is next to the directory, or next to its parent.
pub fn unlock(dir: &EncryptedDir) -> Result<SharedFiles> {
    let mut unwrapped = Vec::new();
    for parent in dir.path.ancestors().skip(1).take(2) {
        for entry in std::fs::read_dir(parent)?.flatten() {
            if !entry.metadata().is_ok_and(|file| file.is_file() && file.len() == BYTES as u64) {
                continue;
            }
            let kek = WrappingKey::load(|key| std::fs::File::open(entry.path())?.read_exact(key))?;
            for (key, entry) in dir.wrapped_keys() {
                let context = WrapContext { cluster: dir.cluster, key, purpose: entry.purpose };
                unwrapped.extend(kek.unwrap(context, &entry.wrapped));
            }
        }
    }
    dir.unlock(&unwrapped).with_context(|| format!("no KEK next to {} opens its files", dir.path.display()))
}
