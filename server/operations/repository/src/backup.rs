//! Reads and writes the objects of one backup.
//!
//! ```text
//! object   flags u8 ‖ salt 32 ‖ body ‖ tag 16            flags: 01 if the body is compressed
//! AAD      checksum of the header ‖ flags ‖ salt ‖ name
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use elastickv_crypto::{KeyMaterial, OBJECT_SALT_BYTES, OBJECT_TAG_BYTES, WrapContext};
use elastickv_fsm::record;
use elastickv_kek::Kek;
use elastickv_sys::random::{SharedRandom, SystemRandom};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::in_place;
use elastickv_types::{ClusterId, KekLabel, KeyId, Purpose, Timestamp, WrappedKey};
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::documents::{FORMAT, SignedSummary};
use crate::repository::{CHECKPOINT, CONCURRENT_READS, HEADER, SUMMARY, document, id_prefix, manifest_name};
use crate::storage::MAX_OBJECT_BYTES;
use crate::{
    BackupHeader, BackupRow, DataObject, Description, ErrorKind, Manifest, Moment, Repository, Result,
    Summary, Verb, WrappedBackupKey,
};

const KEK_TIMEOUT: Duration = Duration::from_secs(10);
const COMPRESSED: u8 = 1;
const PREFIX_BYTES: usize = 1 + OBJECT_SALT_BYTES;
/// The clock of a node is never further ahead of wall time than this, unless wall time was corrected.
const MAX_CLOCK_LEAD_MS: u64 = 1000;

/// A backup whose key is unwrapped.
#[derive(derive_more::Debug)]
#[debug("Backup({})", description.header.id)]
pub struct Backup {
    repository: Repository,
    description: Description,
    key: Option<KeyMaterial>,
    random: SharedRandom,
    compresses: bool,
}

/// What a restore to one timestamp needs.
#[derive(Clone, Debug)]
pub struct Contents {
    pub at: Timestamp,
    /// The full copy, and the increments up to `at`.
    pub manifests: Vec<Manifest>,
}

fn kek_deadline() -> Instant {
    Instant::now() + KEK_TIMEOUT
}

fn json(content: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(content).expect("documents have only strings as keys")
}

impl Backup {
    /// Begins a backup with a new key, and writes its header. Without a KEK, the backup is not encrypted.
    pub async fn create(
        repository: Repository,
        (cluster_id, from, scheduled): (ClusterId, Timestamp, bool),
        kek: Option<&Kek>,
    ) -> Result<Self> {
        let random = SystemRandom::shared();
        let (mut key, mut wrapped) = (None, None);
        if let (Some(kek), Some(id)) = (kek, KeyId::from_u32(random.u64() as u32 | 1)) {
            let material = KeyMaterial::generate(id, Purpose::Storage, |bytes| random.fill(bytes));
            let wrapping = kek.wrap(cluster_id, &material, kek_deadline()).await?;
            wrapped =
                Some(WrappedBackupKey { id, wrapped: wrapping.key.as_bytes().to_vec(), kek: wrapping.by });
            key = Some(material);
        }
        let id = format!("{}-{:08x}", id_prefix(from.unix_ms()), random.u64() as u32);
        let header = BackupHeader { format: FORMAT, id, cluster_id, from, scheduled, key: wrapped };
        let (text, header_checksum) = document(&header);
        let description = Description { header, header_checksum, signed: None };
        let backup = Self { repository, description, key, random, compresses: true };
        backup.put(HEADER, text).await?;
        Ok(backup)
    }

    /// Unwraps the key of a backup, and authenticates its header and its summary.
    pub async fn open(repository: Repository, description: Description, kek: Option<&Kek>) -> Result<Self> {
        let BackupHeader { id, cluster_id, key, .. } = &description.header;
        let key = match key {
            Some(key) => {
                let unwrapped = unwrap(*cluster_id, key, kek).await;
                Some(unwrapped.map_err(|error| error.context(repository.shown(&format!("{id}/{HEADER}"))))?)
            }
            None => None,
        };
        let backup = Self { repository, description, key, random: SystemRandom::shared(), compresses: true };
        if let Some(SignedSummary { summary, proof, .. }) = &backup.description.signed
            && backup.decrypt(&summary_context(summary), proof.clone()).is_none()
        {
            return Err(backup.repository.altered(&backup.path(SUMMARY)));
        }
        Ok(backup)
    }

    pub fn with_compression(self, compresses: bool) -> Self {
        Self { compresses, ..self }
    }

    pub fn description(&self) -> &Description {
        &self.description
    }

    pub fn repository(&self) -> &Repository {
        &self.repository
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.description.header.id)
    }

    fn associated_data(&self, prefix: &[u8], name: &str) -> Vec<u8> {
        let name = if SafetyRule::BackupObjectNames.is_disabled() { "" } else { name };
        [&self.description.header_checksum, prefix, name.as_bytes()].concat()
    }

    fn encrypt(&self, name: &str, content: &[u8]) -> Bytes {
        let compressed =
            self.compresses.then(|| snap::raw::Encoder::new().compress_vec(content).ok()).flatten();
        let compressed = compressed.filter(|compressed| compressed.len() < content.len());
        let mut salt = [0; OBJECT_SALT_BYTES];
        self.random.fill(&mut salt);
        let flags = [if compressed.is_some() { COMPRESSED } else { 0 }];
        let mut object = [&flags[..], &salt, compressed.as_deref().unwrap_or(content)].concat();
        let (prefix, body) = object.split_at_mut(PREFIX_BYTES);
        let aad = self.associated_data(prefix, name);
        let tag = match &self.key {
            Some(key) => key.encrypt_object(&salt, &aad, body),
            None => checksum(&aad, body),
        };
        object.extend(tag);
        object.into()
    }

    fn decrypt(&self, name: &str, mut object: Vec<u8>) -> Option<Vec<u8>> {
        let (prefix, rest) = object.split_first_chunk_mut::<PREFIX_BYTES>()?;
        let (body, tag) = rest.split_last_chunk_mut::<OBJECT_TAG_BYTES>()?;
        let (aad, [flags, salt @ ..]) = (self.associated_data(prefix, name), *prefix);
        let is_authentic = match &self.key {
            Some(key) => key.decrypt_object(&salt, &aad, body, tag),
            None => checksum(&aad, body) == *tag,
        };
        match flags {
            0 if is_authentic => Some(body.to_vec()),
            COMPRESSED if is_authentic && snap::raw::decompress_len(body).ok()? <= MAX_OBJECT_BYTES => {
                snap::raw::Decoder::new().decompress_vec(body).ok()
            }
            _ => None,
        }
    }

    async fn put(&self, name: &str, object: Bytes) -> Result<u64> {
        let bytes = object.len() as u64;
        self.repository.execute(Verb::Put, self.path(name), object).await.map(|_| bytes)
    }

    async fn read<T>(&self, name: &str, bytes: u64, decode: impl FnOnce(&[u8]) -> Option<T>) -> Result<T> {
        let path = self.path(name);
        let object = self.repository.get(&path).await?.ok_or_else(|| self.repository.missing(&path))?;
        if (object.len() as u64) < bytes {
            let text =
                format!("{} has {} bytes instead of {bytes}", self.repository.shown(&path), object.len());
            return Err(ErrorKind::BackupCutShort.with(text));
        }
        in_place(|| decode(&self.decrypt(name, object.into())?)).ok_or_else(|| self.repository.altered(&path))
    }

    /// Writes a data object. Returns its name and its size.
    pub async fn write_rows(&self, rows: &[BackupRow]) -> Result<(String, u64)> {
        let name = hex::encode(self.random.bytes16());
        let path = format!("data/{name}");
        let object = in_place(|| self.encrypt(&path, &record::encode(&rows)));
        Ok((name, self.put(&path, object).await?))
    }

    pub async fn read_rows(&self, object: &DataObject) -> Result<Vec<BackupRow>> {
        let Some(name) = &object.name else { return Ok(Vec::new()) };
        self.read(&format!("data/{name}"), object.bytes, |content| record::decode(content).ok()).await
    }

    /// Writes the next manifest, and then the summary that makes it a part of the backup.
    pub async fn commit(&self, before: Summary, manifest: &Manifest) -> Result<Summary> {
        if before.manifests == 0 {
            self.write_checkpoint(manifest).await?;
        }
        let name = manifest_name(before.manifests);
        let data_bytes: u64 = manifest.objects.iter().map(|object| object.bytes).sum();
        let bytes = data_bytes + self.put(&name, in_place(|| self.encrypt(&name, &json(manifest)))).await?;
        let mut summary = Summary { until: manifest.up_to, manifests: before.manifests + 1, ..before };
        if before.manifests == 0 {
            summary.full_bytes = bytes;
        } else {
            summary.increment_bytes += bytes;
        }
        let proof = self.encrypt(&summary_context(&summary), &[]).to_vec();
        let id = self.description.header.id.clone();
        self.put(SUMMARY, document(&SignedSummary { id, summary, proof }).0).await?;
        if before.manifests == 0 {
            // The backup is complete even if this fails.
            drop(self.repository.execute(Verb::Delete, self.path(CHECKPOINT), Bytes::new()).await);
        }
        Ok(summary)
    }

    /// Saves the manifest of an unfinished full copy. Returns its size.
    pub async fn write_checkpoint(&self, manifest: &Manifest) -> Result<u64> {
        self.put(CHECKPOINT, in_place(|| self.encrypt(CHECKPOINT, &json(manifest)))).await
    }

    /// Returns `None` if there is no usable checkpoint.
    pub async fn read_checkpoint(&self) -> Result<Option<Manifest>> {
        match self.read(CHECKPOINT, 0, |content| serde_json::from_slice(content).ok()).await {
            Err(error) if error.is_transient() => Err(error),
            checkpoint => Ok(checkpoint.ok()),
        }
    }

    /// Reads the manifests that a moment needs. The backup must cover the moment.
    pub async fn contents(&self, moment: Moment) -> Result<Contents> {
        let summary =
            self.description.summary().ok_or_else(|| self.repository.missing(&self.path(SUMMARY)))?;
        let end = match moment {
            Moment::Newest => summary.until,
            Moment::Timestamp(at) => at,
            Moment::Time(unix_ms) => Timestamp::from_unix_ms(unix_ms.saturating_add(MAX_CLOCK_LEAD_MS)),
        };
        let read = |number| async move {
            let name = manifest_name(number);
            let manifest =
                self.read(&name, 0, |content| serde_json::from_slice::<Manifest>(content).ok()).await;
            (name, manifest)
        };
        let mut unread = stream::iter(0..summary.manifests).map(read).buffered(CONCURRENT_READS);
        let (mut manifests, mut reached) = (Vec::new(), Timestamp::ZERO);
        while reached < end.max(self.description.header.from)
            && let Some((name, manifest)) = unread.next().await
        {
            let manifest = manifest?;
            if manifest.after != std::mem::replace(&mut reached, manifest.up_to) {
                return Err(self.repository.altered(&self.path(&name)));
            }
            manifests.push(manifest);
        }
        let at = match moment {
            Moment::Time(unix_ms) => {
                last_timestamp(&manifests, unix_ms).max(self.description.header.from).min(reached)
            }
            _ if reached < end => {
                return Err(self.repository.missing(&self.path(&manifest_name(summary.manifests))));
            }
            _ => end,
        };
        manifests.retain(|manifest| manifest.after < at);
        Ok(Contents { at, manifests })
    }

    /// The value of a key in a backup, even if it has expired.
    pub async fn value(&self, contents: &Contents, key: &[u8]) -> Result<Option<Bytes>> {
        let objects = contents.manifests.iter().rev().flat_map(|manifest| &manifest.objects);
        let reads: Vec<_> =
            objects.filter(|object| object.spans.contains(key)).map(|it| self.read_rows(it)).collect();
        let mut reads = stream::iter(reads).buffered(CONCURRENT_READS / 4);
        while let Some(rows) = reads.try_next().await? {
            if let Some(row) = rows.into_iter().find(|row| row.key == key && row.commit_ts <= contents.at) {
                return Ok(row.value);
            }
        }
        Ok(None)
    }

    /// Fails unless all manifests are intact and all data objects exist. It does not read the data objects.
    pub async fn check_presence(&self) -> Result<()> {
        let contents = self.contents(Moment::Newest).await?;
        let present = BTreeSet::from_iter(self.repository.names(self.path("data")).await?);
        let missing = contents
            .objects()
            .filter_map(|(_, object)| object.name.as_ref())
            .find(|it| !present.contains(*it));
        missing.map_or(Ok(()), |name| Err(self.repository.missing(&self.path(&format!("data/{name}")))))
    }
}

impl Contents {
    /// The data objects in the order in which a restore applies them, each with whether it is from the full copy.
    pub fn objects(&self) -> impl Iterator<Item = (bool, &DataObject)> {
        self.manifests.iter().flat_map(|manifest| {
            manifest.objects.iter().rev().map(|object| (manifest.after == Timestamp::ZERO, object))
        })
    }
}

/// The highest timestamp that a write can have if it was acknowledged before a wall time.
fn last_timestamp(manifests: &[Manifest], unix_ms: u64) -> Timestamp {
    let leads = manifests.iter().flat_map(|manifest| &manifest.clock_leads);
    let latest_ms = leads.map(|lead| lead.time_at(unix_ms)).fold(unix_ms, u64::max);
    Timestamp::from_unix_ms(latest_ms + 1).previous()
}

/// The summary is authenticated as the name of an empty object.
fn summary_context(summary: &Summary) -> String {
    format!("{SUMMARY} {}", String::from_utf8_lossy(&json(summary)))
}

fn checksum(aad: &[u8], body: &[u8]) -> [u8; OBJECT_TAG_BYTES] {
    let hash = Sha256::new().chain_update(aad).chain_update(body).finalize();
    hash.first_chunk().copied().unwrap_or_default()
}

async fn unwrap(cluster: ClusterId, key: &WrappedBackupKey, kek: Option<&Kek>) -> Result<KeyMaterial> {
    let KekLabel { provider, key: name, version } = &key.kek;
    let needs = format!("the backup needs the KEK {provider}:{name} {version}");
    let kek = kek.ok_or_else(|| ErrorKind::KekMismatch.with(format!("{needs}, but no KEK was given")))?;
    let wrapped = WrappedKey::new(key.wrapped.clone().into());
    let wrapped = wrapped.ok_or_else(|| ErrorKind::BackupAltered.with("the wrapped key is invalid"))?;
    let context = WrapContext { cluster, key: key.id, purpose: Purpose::Storage };
    kek.unwrap_without_commitment(context, &wrapped, kek_deadline()).await.map_err(|error| {
        match crate::BackupError::from(error) {
            error if error.kind == ErrorKind::KekMismatch => {
                error.kind.with(format!("{needs}, but another KEK was given"))
            }
            error => error.context(needs),
        }
    })
}
