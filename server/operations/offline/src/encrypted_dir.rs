//! Opens the encrypted files of a data directory. The caller unwraps the keys, because that may need a KMS.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_crypto::KeyMaterial;
use elastickv_datadir::{EncryptedFiles, WrappedFileKeys, read_identity};
use elastickv_keyring::{DurableSidecar, FileKeys, KeyHints, SidecarFile, SidecarKey, SidecarOwner};
use elastickv_sys::files::SharedFiles;
use elastickv_sys::random::SystemRandom;
use elastickv_types::{ClusterId, KeyId, StoreId};

#[derive(Clone, Debug)]
pub struct EncryptedDir {
    pub path: PathBuf,
    pub cluster: ClusterId,
    pub(crate) hints: KeyHints,
    /// `None` if both the sidecar and the hints are lost.
    wrapped: Option<WrappedFileKeys>,
    store: StoreId,
    files: SharedFiles,
}

impl EncryptedDir {
    /// Returns `None` unless `dir` is a data directory with encrypted files. Takes no lock.
    pub fn find(files: SharedFiles, dir: &Path) -> io::Result<Option<Self>> {
        elastickv_datadir::check_format(&*files, dir).map_err(io::Error::other)?;
        let Ok(Some(identity)) = read_identity(&*files, dir) else { return Ok(None) };
        let Some((cluster, _)) = identity.cluster else { return Ok(None) };
        let hints = match KeyHints::read(&*files, dir)? {
            None if !identity.has_encrypted_files => return Ok(None),
            hints => hints.unwrap_or_default(),
        };
        let owner = SidecarOwner { node: identity.node, cluster: Some(cluster) };
        let sidecar = SidecarFile::of(files.clone(), dir, owner).load().ok().flatten();
        let wrapped = WrappedFileKeys::of(&hints, sidecar.as_ref().map(DurableSidecar::sidecar));
        Ok(Some(Self { path: dir.to_owned(), cluster, hints, wrapped, store: identity.store, files }))
    }

    pub fn wrapped_keys(&self) -> BTreeMap<KeyId, SidecarKey> {
        self.wrapped.as_ref().map_or_default(|wrapped| wrapped.keys.clone())
    }

    /// Returns a file system that decrypts, or `None` if the newest key is missing.
    pub fn unlock(&self, unwrapped: &[KeyMaterial]) -> Option<SharedFiles> {
        let keys = Arc::new(FileKeys::default());
        self.wrapped.as_ref()?.load(unwrapped, &keys).ok()?;
        Some(EncryptedFiles::shared(self.files.clone(), &self.path, self.store, keys, SystemRandom::shared()))
    }
}
