//! A thief who has copies of the disks, and tries keys on every byte of them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use aes_gcm::aead::{Aead, Payload};
use aes_gcm::{Aes256Gcm, KeyInit};
use anyhow::{Context, Result};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use elastickv_crypto::WrapContext;
use elastickv_offline::EncryptedDir;
use elastickv_sys::files::SystemFiles;
use elastickv_tests::cluster::kek;
use elastickv_types::{KeyId, Purpose};
use memchr::memmem;
use serde_json::Value;

use crate::artifacts::setup::Trial;

const NONCE_BYTES: usize = 12;
/// The thief decrypts up to the next envelope of the same key, within these limits.
const MIN_DECRYPTED_BYTES: usize = 2 << 10;
const MAX_DECRYPTED_BYTES: usize = 1 << 20;

/// The files of all nodes at one time. The encryption of whole files is removed, even if the thief could not do that.
pub struct Loot {
    files: Vec<(PathBuf, Vec<u8>)>,
    wrapped_keys: Vec<(WrapContext, Vec<u8>)>,
}

/// DEKs by their ids.
pub type Deks = BTreeMap<u32, Vec<u8>>;

impl Loot {
    /// `kek` must open the files.
    pub fn take(trial: &Trial, kek: &Path) -> Result<Self> {
        trial.nodes.iter().try_for_each(|node| node.suspend())?;
        let copied = trial.shell("rm -rf disks && cp -a trial/nodes disks");
        trial.nodes.iter().try_for_each(|node| node.resume())?;
        copied?;
        fs::copy(kek, trial.path("disks/kek"))?;
        let mut loot = Self { files: Vec::new(), wrapped_keys: Vec::new() };
        for node in &trial.nodes {
            let dir = trial.path("disks").join(node.config().name).join("data");
            let found = EncryptedDir::find(SystemFiles::shared(), &dir)?.context("no encrypted files")?;
            let sidecar: Value = serde_json::from_slice(&fs::read(dir.join("encryption/keys.json"))?)?;
            for (id, entry) in sidecar["keys"].as_object().context("no keys")? {
                let Some(wrapped) = entry["wrapped"].as_str() else { continue };
                let key = KeyId::from_u32(id.parse()?).context("no key id")?;
                let purpose = if entry["purpose"] == "raft" { Purpose::Raft } else { Purpose::Storage };
                let context = WrapContext { cluster: found.cluster, key, purpose };
                loot.wrapped_keys.push((context, BASE64_STANDARD.decode(wrapped)?));
            }
            loot.files.extend(kek::contents(&dir)?);
        }
        Ok(loot)
    }

    /// The DEKs in the sidecars that the KEK unwraps.
    pub fn deks(&self, kek: &Path) -> Result<Deks> {
        let cipher = Aes256Gcm::new_from_slice(&fs::read(kek)?)?;
        let unwrap = |(context, wrapped): &(WrapContext, Vec<u8>)| {
            let (nonce, msg) = wrapped.split_first_chunk::<NONCE_BYTES>()?;
            Some((
                context.key.get(),
                cipher.decrypt(nonce.into(), Payload { msg, aad: &context.aad() }).ok()?,
            ))
        };
        Ok(self.wrapped_keys.iter().filter_map(unwrap).collect())
    }

    /// The files that have a wrapped DEK of an earlier theft, in any encoding.
    pub fn files_with_wrapped_keys_of(&self, earlier: &Self) -> Vec<&PathBuf> {
        let encodings = earlier.wrapped_keys.iter().flat_map(|(_, key)| {
            [key.clone(), hex::encode(key).into_bytes(), BASE64_STANDARD.encode(key).into_bytes()]
        });
        let search = aho_corasick::AhoCorasick::new(encodings).expect("the patterns are short");
        self.files.iter().filter(|(_, content)| search.is_match(content)).map(|(path, _)| path).collect()
    }

    /// The files in which a key or a value has the text.
    pub fn files_with(&self, text: &str, deks: &Deks) -> Vec<&PathBuf> {
        let has_text = |content: &[u8]| memmem::find(content, text.as_bytes()).is_some();
        let is_found =
            |content: &[u8]| has_text(content) || decrypt_envelopes(content, deks).any(|it| has_text(&it));
        self.files.iter().filter(|(_, content)| is_found(content)).map(|(path, _)| path).collect()
    }
}

/// GCM encrypts and decrypts with the same key stream, so the thief needs neither the length nor the associated data.
fn decrypt_envelopes<'a>(content: &'a [u8], deks: &'a Deks) -> impl Iterator<Item = Vec<u8>> + 'a {
    deks.iter().flat_map(move |(id, dek)| {
        let starts = Vec::from_iter(memmem::find_iter(content, &id.to_be_bytes()));
        let ends = Vec::from_iter(starts.iter().copied().skip(1).chain([content.len()]));
        starts.into_iter().zip(ends).filter_map(move |(start, end)| {
            let (nonce, rest) = content[start + size_of::<u32>()..].split_first_chunk::<NONCE_BYTES>()?;
            let length = (end - start).clamp(MIN_DECRYPTED_BYTES, MAX_DECRYPTED_BYTES).min(rest.len());
            Aes256Gcm::new_from_slice(dek).ok()?.encrypt(nonce.into(), &rest[..length]).ok()
        })
    })
}
