//! Reads and writes the objects of one backup.
//!
//! No object is ever replaced. The name of each manifest has a random *token*, and the token of its predecessor. If two
//! writers extend one backup, neither destroys the other's objects, and a reader never mixes their histories.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_kek::Kek;
use elastickv_sys::backoff::Backoff;
use elastickv_sys::random::SystemRandom;
use elastickv_sys::task::in_place;
use elastickv_types::{ClusterId, KekLabel, Purpose, SpanSet, Timestamp, WrappedKey};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::cipher::{key_check, new_key};
use crate::documents::{FORMAT, KeyIdentity, SignedSummary};
use crate::manifest::{blocks, samples};
use crate::repository::{
    CHECKPOINTS, CONCURRENT_READS, HEADER, KEYS, MANIFESTS, SUMMARIES, document, id_prefix,
};
use crate::wall_time::{self, MAX_CLOCK_LEAD_MS};
use crate::{
    BackupError, BackupHeader, BackupRow, Block, Contents, DataObject, Description, Digest, DraftManifest,
    ErrorKind, Extent, Manifest, Moment, NewestRows, ObjectCipher, RecoveredKey, RecoveryKey, Repository,
    Result, Summary, Verb, WrappedBackupKey,
};

const KEK_TIMEOUT: Duration = Duration::from_secs(10);
/// With their backoff, the retries outlast an outage of at least 11 seconds.
const READ_RETRIES: u32 = 7;
const CONCURRENT_EXTENTS: usize = 4;

/// A backup whose key is unwrapped.
#[derive(derive_more::Debug)]
#[debug("Backup({})", description.header.id)]
pub struct Backup {
    repository: Repository,
    description: Description,
    cipher: ObjectCipher,
}

fn kek_deadline() -> Instant {
    Instant::now() + KEK_TIMEOUT
}

fn new_token() -> u64 {
    SystemRandom::shared().u64()
}

/// Such names sort by their number.
fn numbered_name(number: u64, token: u64) -> String {
    format!("{number:08}-{token:016x}")
}

fn data_name(object: &[u8]) -> String {
    format!("data/{}", hex::encode(object))
}

impl Summary {
    pub(crate) fn file_name(&self) -> String {
        format!("{}.json", numbered_name(self.manifests, self.token))
    }

    /// The summary is authenticated as the name of an empty object.
    fn proof_name(&self) -> String {
        format!("summary {}", serde_json::to_string(self).expect("a summary has only numbers"))
    }
}

impl Backup {
    /// The approximate memory of [`Self::verify`].
    pub const VERIFY_MEMORY: usize = CONCURRENT_EXTENTS * (8 << 20);

    /// Begins a backup with a new key, and writes its header. Without a KEK, the backup is not encrypted.
    pub async fn create(
        repository: Repository,
        (cluster_id, from, scheduled): (ClusterId, Timestamp, bool),
        kek: Option<&Kek>,
    ) -> Result<Self> {
        let id = format!("{}-{:08x}", id_prefix(from.unix_ms()), new_token() as u32);
        let mut header = BackupHeader { format: FORMAT, id, cluster_id, from, scheduled, key: None };
        let mut key = None;
        let mut keys = Vec::new();
        if let Some(kek) = kek {
            let (key_id, material) = new_key();
            keys.push(wrap_key(&header, &material, kek).await?);
            header.key = Some(KeyIdentity { id: key_id, check: key_check(&material) });
            key = Some(material);
        }
        let (text, header_checksum) = document(&header);
        let description =
            Description { header, header_checksum, keys, recovery_keys: Vec::new(), signed: None };
        let backup = Self { repository, description, cipher: ObjectCipher::new(key, header_checksum) };
        backup.put(HEADER, text).await?;
        for key in &backup.description.keys {
            backup.put(&format!("{KEYS}/{:016x}.json", new_token()), document(key).0).await?;
        }
        Ok(backup)
    }

    /// Unwraps the key of a backup, and authenticates its header and its summary.
    pub async fn open(repository: Repository, description: Description, kek: Option<&Kek>) -> Result<Self> {
        let key = unwrap_any(&repository, &description, kek).await?;
        Self::with_key(repository, description, key)
    }

    /// Like [`Self::open`], without a KEK.
    pub fn open_recovered(
        repository: Repository,
        description: Description,
        key: &RecoveredKey,
    ) -> Result<Self> {
        let key = key.unwrap(&description.header)?;
        Self::with_key(repository, description, Some(key))
    }

    fn with_key(repository: Repository, description: Description, key: Option<KeyMaterial>) -> Result<Self> {
        let cipher = ObjectCipher::new(key, description.header_checksum);
        let backup = Self { repository, description, cipher };
        if let Some(SignedSummary { summary, proof, .. }) = &backup.description.signed
            && backup.cipher.decrypt(&summary.proof_name(), proof.clone()).is_none()
        {
            return Err(backup.altered(&format!("{SUMMARIES}/{}", summary.file_name())));
        }
        Ok(backup)
    }

    /// Wraps the key of a backup with the KEK `new`, and deletes its other wrapped forms. `all` can unwrap one of them.
    /// Returns whether it has written a key. An interruption leaves at least one form.
    pub async fn rewrap(
        repository: &Repository,
        description: &Description,
        (new, label): (&Kek, &KekLabel),
        all: &Kek,
    ) -> Result<bool> {
        let id = &description.header.id;
        let is_new = |key: &WrappedBackupKey| key.kek.identity() == label.identity();
        let is_needed = !description.keys.iter().any(is_new);
        if is_needed && let Some(key) = unwrap_any(repository, description, Some(all)).await? {
            let wrapped = wrap_key(&description.header, &key, new).await?;
            let name = format!("{id}/{KEYS}/{:016x}.json", new_token());
            repository.execute(Verb::Create, name.clone(), document(&wrapped).0).await?;
            if repository.get(&format!("{id}/{HEADER}")).await?.is_none() {
                // The backup has expired meanwhile.
                return repository.execute(Verb::Delete, name, Bytes::new()).await.map(|_| false);
            }
        }
        let (kept, old): (BTreeMap<_, _>, _) =
            repository.keys(id).await?.into_iter().partition(|(_, key)| is_new(key));
        unwrap_any(
            repository,
            &Description { keys: kept.into_values().collect(), ..description.clone() },
            Some(new),
        )
        .await?;
        for name in old.into_keys() {
            match repository.execute(Verb::Delete, name, Bytes::new()).await {
                // A target may forbid deletes. The old form is useless once its KEK is destroyed.
                Err(error) if error.kind != ErrorKind::TargetDenied => return Err(error),
                _ => {}
            }
        }
        Ok(is_needed)
    }

    /// Encrypts the key of the backup for each recovery key that lacks it. Does nothing if the backup is not encrypted.
    pub async fn add_recovery_keys(&mut self, wanted: &[RecoveryKey]) -> Result<()> {
        let Some(key) = self.cipher.key() else { return Ok(()) };
        let Description { header, recovery_keys, .. } = &mut self.description;
        for recovery_key in wanted {
            if !recovery_keys.contains(&recovery_key.name()) {
                self.repository.write_recovery_object(header, key, recovery_key).await?;
                recovery_keys.push(recovery_key.name());
            }
        }
        Ok(())
    }

    pub fn with_compression(mut self, compresses: bool) -> Self {
        self.cipher.compresses = compresses;
        self
    }

    pub fn description(&self) -> &Description {
        &self.description
    }

    pub fn repository(&self) -> &Repository {
        &self.repository
    }

    pub fn cipher(&self) -> &ObjectCipher {
        &self.cipher
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.description.header.id)
    }

    fn missing(&self, name: &str) -> BackupError {
        self.repository.missing(&self.path(name))
    }

    fn altered(&self, name: &str) -> BackupError {
        self.repository.altered(&self.path(name))
    }

    async fn put(&self, name: &str, object: Bytes) -> Result<u64> {
        let bytes = object.len() as u64;
        self.repository.execute(Verb::Create, self.path(name), object).await.map(|_| bytes)
    }

    async fn get(&self, name: &str, verb: Verb) -> Result<Bytes> {
        let reply = self.repository.execute(verb, self.path(name), Bytes::new()).await?;
        reply.data.ok_or_else(|| self.missing(name))
    }

    async fn names(&self, directory: &str) -> Result<Vec<String>> {
        self.repository.names(self.path(directory)).await
    }

    /// Deletes the summaries or checkpoints below a number. Readers ignore them, so callers may ignore an error.
    async fn delete_older(&self, directory: &str, number: u64) -> Result<()> {
        let first_kept = numbered_name(number, 0);
        for name in self.names(directory).await?.into_iter().filter(|name| *name < first_kept) {
            self.repository
                .execute(Verb::Delete, self.path(&format!("{directory}/{name}")), Bytes::new())
                .await?;
        }
        Ok(())
    }

    /// Writes sorted rows as one data object.
    pub async fn write_rows(&self, rows: &[BackupRow], is_full_copy: bool) -> Result<DataObject> {
        let name = Bytes::from_owner(SystemRandom::shared().bytes16());
        let path = data_name(&name);
        let mut object = DataObject { name, blocks: Vec::new(), samples: samples(rows) };
        let stored = in_place(|| {
            let mut encrypted = Vec::new();
            let mut offset = 0;
            for (span, rows) in blocks(rows, is_full_copy) {
                let block = self.cipher.encrypt_record(&format!("{path}@{offset}"), &rows);
                object.blocks.push(Block { bytes: block.len() as u64, span });
                offset += block.len();
                encrypted.push(block);
            }
            // A growing buffer would need up to three times the size of the object.
            encrypted.concat()
        });
        self.put(&path, stored.into()).await?;
        Ok(object)
    }

    pub async fn read_rows(&self, extent: &Extent) -> Result<Vec<BackupRow>> {
        self.read_blocks(extent).await.map_err(|error| with_earlier_time(error, extent.after))
    }

    async fn read_blocks(&self, extent: &Extent) -> Result<Vec<BackupRow>> {
        let path = data_name(&extent.object);
        let mut offset = extent.offset;
        let end = offset + extent.bytes();
        let mut stored = self.get(&path, Verb::GetRange { start: offset, end }).await?;
        if (stored.len() as u64) < extent.bytes() {
            let text =
                format!("{} is shorter than its manifest says", self.repository.shown(&self.path(&path)));
            return Err(ErrorKind::BackupCutShort.with(text));
        }
        in_place(|| {
            let mut rows = Vec::new();
            for &bytes in &extent.block_bytes {
                let block = stored.split_to(bytes as usize).to_vec();
                let decrypted: Option<Vec<_>> =
                    self.cipher.decrypt_record(&format!("{path}@{offset}"), block);
                rows.extend(decrypted.ok_or_else(|| self.altered(&path))?);
                offset += bytes;
            }
            Ok(rows)
        })
    }

    /// One failed request must not end a verification of many hours.
    async fn read_with_retries(&self, extent: &Extent) -> Result<Vec<BackupRow>> {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        for _ in 0..READ_RETRIES {
            match self.read_rows(extent).await {
                Err(error) if error.is_transient() => backoff.sleep().await,
                result => return result,
            }
        }
        self.read_rows(extent).await
    }

    /// Fails unless the backup in the target ends with `expected`.
    pub async fn check_end(&self, expected: Summary) -> Result<()> {
        self.get(HEADER, Verb::Get).await?;
        let names = self.names(SUMMARIES).await?;
        let own = expected.file_name();
        if names.iter().any(|name| *name != own && *name >= numbered_name(expected.manifests, 0)) {
            return Err(ErrorKind::BackupOfAnother.with(format!(
                "{} has writes that this cluster lacks; the cluster was copied, or its disks were rolled back",
                self.repository.shown(&self.description.header.id)
            )));
        }
        if expected.manifests > 0 && !names.contains(&own) {
            return Err(self.missing(&format!("{SUMMARIES}/{own}")));
        }
        Ok(())
    }

    /// Writes the next manifest. It becomes a part of the backup when the returned summary is published.
    pub async fn write_manifest(&self, before: Summary, manifest: &Manifest) -> Result<Summary> {
        let is_full_copy = before.manifests == 0;
        if is_full_copy {
            let draft = DraftManifest { manifest: manifest.clone(), remaining: SpanSet::default() };
            self.write_checkpoint(&draft).await?;
        }
        let token = new_token();
        let name = format!("{MANIFESTS}/{}-{:016x}", numbered_name(before.manifests, token), before.token);
        let data_bytes: u64 = manifest.objects.iter().map(DataObject::bytes).sum();
        let bytes =
            data_bytes + self.put(&name, in_place(|| self.cipher.encrypt_record(&name, manifest))).await?;
        let mut summary = Summary { until: manifest.up_to, manifests: before.manifests + 1, token, ..before };
        if is_full_copy {
            summary.full_bytes = bytes;
        } else {
            summary.increment_bytes += bytes;
        }
        Ok(summary)
    }

    /// Idempotent.
    pub async fn publish(&self, summary: Summary) -> Result<()> {
        let proof = self.cipher.encrypt(&summary.proof_name(), &[]).to_vec();
        let signed = SignedSummary { id: self.description.header.id.clone(), summary, proof };
        self.put(&format!("{SUMMARIES}/{}", summary.file_name()), document(&signed).0).await?;
        if summary.manifests == 1 {
            // With a checkpoint, the backup would look unfinished after the loss of its summary.
            self.repository
                .execute(Verb::Delete, self.path(&format!("{CHECKPOINTS}/")), Bytes::new())
                .await?;
        } else {
            drop(self.delete_older(SUMMARIES, summary.manifests).await);
        }
        Ok(())
    }

    /// Saves the manifest of an unfinished full copy. Returns its size.
    pub async fn write_checkpoint(&self, draft: &DraftManifest) -> Result<u64> {
        let number = draft.manifest.objects.len() as u64;
        let name = format!("{CHECKPOINTS}/{}", numbered_name(number, new_token()));
        let bytes = self.put(&name, in_place(|| self.cipher.encrypt_record(&name, draft))).await?;
        drop(self.delete_older(CHECKPOINTS, number).await);
        Ok(bytes)
    }

    /// Returns `None` if there is no usable checkpoint.
    pub async fn read_checkpoint(&self) -> Result<Option<DraftManifest>> {
        let Some(newest) = self.names(CHECKPOINTS).await?.pop() else { return Ok(None) };
        let name = format!("{CHECKPOINTS}/{newest}");
        let stored = self.repository.get(&self.path(&name)).await?;
        Ok(stored.and_then(|stored| in_place(|| self.cipher.decrypt_record(&name, stored.into()))))
    }

    /// The names of the manifests that lead to a summary, oldest first. A missing one has the known part of its name.
    async fn manifest_names(&self, summary: Summary) -> Result<Vec<String>> {
        let stored = self.names(MANIFESTS).await?;
        // The number in a summary without encryption may be forged.
        let count = summary.manifests.min(stored.len() as u64 + 1);
        let last_token = format!("{:016x}", summary.token);
        let mut token = if count == summary.manifests { last_token.as_str() } else { "" };
        let mut names = Vec::new();
        for number in (0..count).rev() {
            let prefix = format!("{number:08}-{token}");
            let found = stored.get(stored.partition_point(|name| *name < prefix));
            let found = found.filter(|name| name.starts_with(&prefix));
            // The times before a missing manifest stay restorable.
            token = found.and_then(|name| name.rsplit('-').next()).unwrap_or_default();
            names.push(format!("{MANIFESTS}/{}", found.unwrap_or(&prefix)));
        }
        names.reverse();
        Ok(names)
    }

    /// Reads the manifests that a moment needs. The backup must cover the moment.
    pub async fn contents(&self, moment: Moment) -> Result<Contents> {
        let summary = self.description.summary().ok_or_else(|| self.missing(SUMMARIES))?;
        let end = match moment {
            Moment::Newest => summary.until,
            Moment::Timestamp(at) => at,
            Moment::Time(unix_ms) => Timestamp::from_unix_ms(unix_ms.saturating_add(MAX_CLOCK_LEAD_MS)),
        };
        let read = |name: String| async move { (self.get(&name, Verb::Get).await, name) };
        let mut unread =
            stream::iter(self.manifest_names(summary).await?).map(read).buffered(CONCURRENT_READS);
        let mut manifests = Vec::new();
        let mut reached = Timestamp::ZERO;
        let needed = end.max(self.description.header.from);
        let may_matter = |manifests: &[Manifest]| match moment {
            Moment::Time(unix_ms) => wall_time::needs_next_manifest(manifests, unix_ms),
            Moment::Newest | Moment::Timestamp(_) => false,
        };
        while (reached < needed || may_matter(&manifests))
            && let Some((stored, name)) = unread.next().await
        {
            let manifest = stored.and_then(|stored| {
                let manifest: Option<Manifest> =
                    in_place(|| self.cipher.decrypt_record(&name, stored.into()));
                manifest.filter(|next| next.after == reached).ok_or_else(|| self.altered(&name))
            });
            let manifest = match manifest {
                Err(error) if error.is_damage() && reached >= needed => break,
                manifest => manifest.map_err(|error| with_earlier_time(error, reached))?,
            };
            reached = manifest.up_to;
            manifests.push(manifest);
        }
        let at = match moment {
            Moment::Time(unix_ms) => {
                wall_time::timestamp_of(&manifests, unix_ms)?.max(self.description.header.from).min(reached)
            }

            _ if reached < end => return Err(self.missing(&format!("{MANIFESTS}/{:08}", manifests.len()))),
            _ => end,
        };
        manifests.retain(|manifest| manifest.after < at);
        Ok(Contents { at, manifests })
    }

    /// The values of some keys, even if they have expired. They must fit into memory.
    pub async fn values(&self, contents: &Contents, spans: &SpanSet) -> Result<BTreeMap<Bytes, BackupRow>> {
        let read = |extent| async move { self.read_rows(&extent).await };
        let mut reads = stream::iter(contents.extents(spans)).map(read).buffered(CONCURRENT_READS);
        let mut newest = NewestRows::default();
        while let Some(rows) = reads.try_next().await? {
            newest.extend(
                rows.into_iter().filter(|row| row.commit_ts <= contents.at && spans.contains(&row.key)),
            );
        }
        Ok(newest.into_values())
    }

    /// Reads and authenticates all data objects, and returns the number of rows. `pace` gets the size of each object.
    pub async fn verify<F: Future<Output = ()>>(
        &self,
        contents: &Contents,
        mut pace: impl FnMut(u64) -> F,
    ) -> Result<u64> {
        let mut rows = 0;
        let mut digest = Digest::default();
        // No request is open during a pause, because it could time out.
        for extents in contents.extents(&SpanSet::all()).chunks(CONCURRENT_EXTENTS) {
            let reads = Vec::from_iter(extents.iter().map(|extent| self.read_with_retries(extent)));
            for (found, extent) in futures_util::future::try_join_all(reads).await?.into_iter().zip(extents) {
                rows += found.len() as u64;
                if extent.is_full_copy() {
                    digest = digest.plus(in_place(|| Digest::of(&found)));
                }
                pace(extent.bytes()).await;
            }
        }
        if contents.manifests.first().and_then(|full| full.digest) != Some(digest) {
            let id = &self.description.header.id;
            let text = format!("the values of backup {id} do not have the digest in its manifest");
            return Err(ErrorKind::BackupAltered.with(text));
        }
        Ok(rows)
    }
}

/// Tells the operator what is left of a backup whose increment after a timestamp is damaged.
fn with_earlier_time(error: BackupError, after: Timestamp) -> BackupError {
    if !error.is_damage() || after == Timestamp::ZERO {
        return error;
    }
    // A restore of a wall time also reads the following increments, because the clocks of the groups may be ahead. So
    // the message gives the time in a form that `--at` does not accept.
    let time = crate::time_text(after.unix_ms());
    let second = time.split('.').next().unwrap_or_default().replace('T', ", ");
    error
        .kind
        .with(format!("{error}; a restore with --at {after} does not need it (the state of {second} UTC)"))
}

pub(crate) async fn wrap_key(
    header: &BackupHeader,
    key: &KeyMaterial,
    kek: &Kek,
) -> Result<WrappedBackupKey> {
    let wrapping = kek.wrap(header.cluster_id, key, kek_deadline()).await?;
    Ok(WrappedBackupKey {
        id: header.id.clone(),
        wrapped: wrapping.key.as_bytes().to_vec(),
        kek: wrapping.by,
    })
}

/// Any of the wrapped keys opens the backup.
async fn unwrap_any(
    repository: &Repository,
    description: &Description,
    kek: Option<&Kek>,
) -> Result<Option<KeyMaterial>> {
    let BackupHeader { id, cluster_id, key: Some(identity), .. } = &description.header else {
        return Ok(None);
    };
    let context = WrapContext { cluster: *cluster_id, key: identity.id, purpose: Purpose::Storage };
    let directory = format!("{id}/{KEYS}");
    let mut failure = repository.missing(&directory);
    for wrapped in &description.keys {
        failure = match unwrap(context, wrapped, kek).await {
            Ok(key) if key_check(&key) == identity.check => return Ok(Some(key)),
            Ok(_) => repository.altered(&directory),
            Err(_) if failure.is_transient() => failure,
            Err(error) => error.context(repository.shown(id)),
        };
    }
    Err(failure)
}

async fn unwrap(context: WrapContext, key: &WrappedBackupKey, kek: Option<&Kek>) -> Result<KeyMaterial> {
    let KekLabel { provider, key: name, version } = &key.kek;
    let needs = format!("the backup needs the KEK {provider}:{name} {version}");
    let kek = kek.ok_or_else(|| ErrorKind::KekMismatch.with(format!("{needs}, but no KEK was given")))?;
    let wrapped = WrappedKey::new(key.wrapped.clone().into());
    let wrapped = wrapped.ok_or_else(|| ErrorKind::BackupAltered.with("the wrapped key is invalid"))?;
    kek.unwrap_without_commitment(context, &wrapped, kek_deadline()).await.map_err(|error| {
        match BackupError::from(error) {
            error if error.kind == ErrorKind::KekMismatch => {
                error.kind.with(format!("{needs}, but another KEK was given"))
            }
            error => error.context(needs),
        }
    })
}
