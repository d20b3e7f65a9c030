//! Finds the backups of a repository. Nothing here needs a KEK, so nothing here is authenticated yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_kek::Kek;
use elastickv_types::{ClusterId, KekLabel, Timestamp};
use futures_util::future::try_join;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::backup::wrap_key;
use crate::documents::{FORMAT, SignedSummary};
use crate::storage::ObjectStorage;
use crate::{
    BackupError, BackupHeader, BackupStorage, ErrorKind, Location, RecoveredKey, RecoveryKeyName, Result,
    StorageReply, StorageRequest, Summary, Verb, WrappedBackupKey,
};

pub(crate) const HEADER: &str = "header.json";
pub(crate) const KEYS: &str = "keys";
pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const SUMMARIES: &str = "summaries";
/// Without a summary, any object here marks a backup as unfinished.
pub(crate) const CHECKPOINTS: &str = "checkpoints";
const MAX_KEYS: usize = 64;
const KEY_ATTEMPTS: usize = 2;
/// The writer deletes a summary after it has written the next one, so a reader can miss both.
const SUMMARY_ATTEMPTS: usize = 8;
pub(crate) const CONCURRENT_READS: usize = 16;
const ID_TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

#[derive(Clone, derive_more::Debug, derive_more::Display)]
#[debug("Repository({name})")]
#[display("{name}")]
pub struct Repository {
    storage: Arc<dyn BackupStorage>,
    name: String,
}

/// The documents of a backup that are not encrypted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Description {
    pub header: BackupHeader,
    pub header_checksum: [u8; 32],
    pub(crate) keys: Vec<WrappedBackupKey>,
    pub recovery_keys: Vec<RecoveryKeyName>,
    /// `None` until the full copy is complete.
    pub(crate) signed: Option<SignedSummary>,
}

#[derive(Clone, Debug)]
pub struct Listed {
    pub id: String,
    pub description: Result<Description>,
    /// The backup has no description because it is just beginning, or because its deletion has begun. This is no damage.
    pub is_fragment: bool,
}

/// The state of the data that a restore brings back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Moment {
    Newest,
    Timestamp(Timestamp),
    /// A wall time in Unix milliseconds.
    Time(u64),
}

fn date(unix_ms: u64) -> jiff::Timestamp {
    jiff::Timestamp::from_millisecond(unix_ms.try_into().unwrap_or(i64::MAX)).unwrap_or(jiff::Timestamp::MAX)
}

/// A time in the format of RFC 3339.
pub fn time_text(unix_ms: u64) -> String {
    format!("{:.3}", date(unix_ms))
}

/// Ids sort by the time of their full copies.
pub(crate) fn id_prefix(unix_ms: u64) -> String {
    date(unix_ms).strftime(ID_TIME).to_string()
}

fn is_id(name: &str) -> bool {
    let shape = name.chars().map(|char| if char.is_ascii_hexdigit() { '0' } else { char });
    shape.eq("00000000T000000.000Z-00000000".chars())
}

/// One line of JSON, and one line with its SHA-256.
pub(crate) fn document(content: &impl Serialize) -> (Bytes, [u8; 32]) {
    let json = serde_json::to_string(content).expect("documents have only strings as keys");
    let checksum: [u8; 32] = Sha256::digest(&json).into();
    (format!("{json}\n{}\n", hex::encode(checksum)).into(), checksum)
}

impl Description {
    pub fn summary(&self) -> Option<Summary> {
        self.signed.as_ref().map(|signed| signed.summary)
    }

    /// `None` if the backup is not encrypted.
    pub fn kek(&self) -> Option<&KekLabel> {
        self.keys.first().map(|key| &key.kek)
    }

    /// Adds a wrapped key that is not in the target. It is tried first.
    pub fn add_key(&mut self, key: WrappedBackupKey) {
        self.keys.insert(0, key);
    }

    /// Wraps a recovered key with a KEK, so that the nodes can pass it to each other, and store it.
    pub async fn wrap_recovered(&self, key: &RecoveredKey, kek: &Kek) -> Result<WrappedBackupKey> {
        wrap_key(&self.header, &key.unwrap(&self.header)?, kek).await
    }

    fn covers(&self, moment: Moment) -> bool {
        self.summary().is_some_and(|summary| moment.is_within(self.header.from, summary.until))
    }
}

impl Listed {
    /// The error, if this is the backup of another build. It may be intact, and must stay as it is.
    pub fn other_format(&self) -> Option<&BackupError> {
        self.description.as_ref().err().filter(|error| error.kind == ErrorKind::BackupFormat)
    }
}

impl Moment {
    pub fn is_within(self, from: Timestamp, until: Timestamp) -> bool {
        match self {
            Self::Newest => true,
            Self::Timestamp(at) => (from..=until).contains(&at),
            Self::Time(unix_ms) => (from.unix_ms()..=until.unix_ms()).contains(&unix_ms),
        }
    }

    fn unix_ms(self) -> Option<u64> {
        match self {
            Self::Newest => None,
            Self::Timestamp(at) => Some(at.unix_ms()),
            Self::Time(unix_ms) => Some(unix_ms),
        }
    }
}

impl Repository {
    pub fn new(storage: Arc<dyn BackupStorage>, name: String) -> Self {
        Self { storage, name }
    }

    pub fn open(location: &Location) -> Result<Self> {
        Ok(Self::new(Arc::new(ObjectStorage(location.connect()?)), location.to_string()))
    }

    /// Executes a request of another machine. It reaches no other file than the objects of backups.
    pub async fn serve(
        &self,
        StorageRequest { verb, name, data }: StorageRequest,
        may_write: bool,
    ) -> Result<StorageReply> {
        let is_in_backup = name.split_once('/').is_some_and(|(id, _)| is_id(id));
        let is_allowed = match verb {
            Verb::List => is_in_backup || name.is_empty(),
            Verb::Get | Verb::GetRange { .. } => is_in_backup,
            Verb::Create | Verb::Delete => is_in_backup && may_write,
        };
        if !is_allowed {
            return Err(
                ErrorKind::TargetDenied.with(format!("the cluster must not access {}", self.shown(&name)))
            );
        }
        let mut reply = self.execute(verb, name, data).await?;
        reply.names.retain(|name| is_in_backup || is_id(name));
        Ok(reply)
    }

    /// The full name of an object, for messages.
    pub(crate) fn shown(&self, name: &str) -> String {
        let (base, _options) = self.name.split_once('?').unwrap_or((&self.name, ""));
        format!("{}/{name}", base.trim_end_matches('/'))
    }

    pub(crate) async fn execute(&self, verb: Verb, name: String, data: Bytes) -> Result<StorageReply> {
        let action = match verb {
            Verb::Get | Verb::GetRange { .. } => "read",
            Verb::Create => "write",
            Verb::List => "list",
            Verb::Delete => "delete",
        };
        let context = format!("cannot {action} {}", self.shown(&name));
        self.storage
            .execute(StorageRequest { verb, name, data })
            .await
            .map_err(|error| error.context(context))
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>> {
        Ok(self.execute(Verb::Get, name.to_owned(), Bytes::new()).await?.data)
    }

    /// Sorted, and without the files that other programs leave in directories.
    pub(crate) async fn names(&self, directory: String) -> Result<Vec<String>> {
        let mut names = self.execute(Verb::List, directory, Bytes::new()).await?.names;
        names.retain(|name| {
            name.get(..8).is_some_and(|start| start.bytes().all(|byte| byte.is_ascii_hexdigit()))
        });
        names.sort();
        Ok(names)
    }

    pub(crate) fn missing(&self, name: &str) -> BackupError {
        ErrorKind::BackupIncomplete.with(format!("{} is missing", self.shown(name)))
    }

    pub(crate) fn altered(&self, name: &str) -> BackupError {
        ErrorKind::BackupAltered.with(format!("{} was damaged, modified or replaced", self.shown(name)))
    }

    async fn read_document<T: DeserializeOwned>(&self, name: &str) -> Result<Option<(T, [u8; 32])>> {
        #[derive(Deserialize)]
        struct FormatField {
            format: u32,
        }
        let Some(text) = self.get(name).await? else { return Ok(None) };
        let json = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let checksum: [u8; 32] = Sha256::digest(json).into();
        if text != [json, b"\n", hex::encode(checksum).as_bytes(), b"\n"].concat() {
            return Err(self.altered(name));
        }
        if let Ok(FormatField { format }) = serde_json::from_slice(json)
            && format != FORMAT
        {
            let writer = if format < FORMAT { "0.1.0 or another earlier build" } else { "a later build" };
            return Err(ErrorKind::BackupFormat.with(format!(
                "{} was written by {writer}: it has format {format}, but this build reads only format {FORMAT}",
                self.shown(name)
            )));
        }
        Ok(Some((serde_json::from_slice(json).map_err(|_| self.altered(name))?, checksum)))
    }

    /// Reads the header and the wrapped keys. The result has no summary.
    pub async fn header(&self, id: &str) -> Result<Description> {
        let name = format!("{id}/{HEADER}");
        let (header, header_checksum): (BackupHeader, _) =
            self.read_document(&name).await?.ok_or_else(|| self.missing(&name))?;
        if header.id != id {
            return Err(self.altered(&name));
        }
        let (keys, recovery_keys) = match header.key {
            Some(_) => try_join(self.keys(id), self.recovery_keys(id)).await?,
            None => Default::default(),
        };
        Ok(Description {
            header,
            header_checksum,
            keys: keys.into_values().collect(),
            recovery_keys,
            signed: None,
        })
    }

    /// The wrapped keys of a backup, by the names of their objects.
    pub(crate) async fn keys(&self, id: &str) -> Result<BTreeMap<String, WrappedBackupKey>> {
        let mut keys = BTreeMap::new();
        // A rewrap can delete a key after the listing. It has then written another one.
        for _ in 0..KEY_ATTEMPTS {
            for name in self.names(format!("{id}/{KEYS}")).await?.into_iter().take(MAX_KEYS) {
                let name = format!("{id}/{KEYS}/{name}");
                let Some((key, _)) = self.read_document::<WrappedBackupKey>(&name).await? else { continue };
                if key.id != id {
                    return Err(self.altered(&name));
                }
                keys.insert(name, key);
            }
            if !keys.is_empty() {
                break;
            }
        }
        Ok(keys)
    }

    pub async fn describe(&self, id: &str) -> Result<Description> {
        // The summary is written last, so it is read first.
        let signed = self.summary(id).await?;
        let description = Description { signed, ..self.header(id).await? };
        if description.signed.is_some() && description.header.key.is_some() && description.keys.is_empty() {
            return Err(self.missing(&format!("{id}/{KEYS}")));
        }
        Ok(description)
    }

    /// `None` if the backup is unfinished. The loss of a summary is an error, because a restore would otherwise use an
    /// older backup.
    async fn summary(&self, id: &str) -> Result<Option<SignedSummary>> {
        let directory = format!("{id}/{SUMMARIES}");
        let mut failure = self.missing(&directory);
        for _ in 0..SUMMARY_ATTEMPTS {
            let Some(newest) = self.names(directory.clone()).await?.pop() else {
                if self.names(format!("{id}/{MANIFESTS}")).await?.is_empty()
                    || !self.names(format!("{id}/{CHECKPOINTS}")).await?.is_empty()
                {
                    return Ok(None);
                }
                continue;
            };
            let name = format!("{directory}/{newest}");
            match self.read_document::<SignedSummary>(&name).await? {
                Some((signed, _)) if signed.id == id && signed.summary.file_name() == newest => {
                    return Ok(Some(signed));
                }
                Some(_) => return Err(self.altered(&name)),
                None => failure = ErrorKind::TargetUnavailable.with(self.missing(&name)),
            }
        }
        Err(failure)
    }

    /// All backups, oldest first. Fails if they belong to several clusters.
    pub async fn list(&self) -> Result<Vec<Listed>> {
        let mut ids = self.names(String::new()).await?;
        ids.retain(|name| is_id(name));
        let all: Vec<Listed> =
            stream::iter(ids).map(|id| self.listed(id)).buffered(CONCURRENT_READS).try_collect().await?;
        if let Some(first) = all.iter().find_map(|listed| listed.description.as_ref().ok()) {
            self.check_cluster(&all, first.header.cluster_id)?;
        }
        Ok(all)
    }

    pub async fn listed(&self, id: String) -> Result<Listed> {
        let mut description = self.describe(&id).await;
        let lacks_object = description.as_ref().is_err_and(|error| error.kind == ErrorKind::BackupIncomplete);
        // The header is written before the data, and deleted after it.
        let is_fragment = lacks_object
            && matches!(self.summary(&id).await, Ok(None))
            && self.names(format!("{id}/data")).await?.is_empty();
        if lacks_object && !is_fragment {
            // The backup may have got its header after the first attempt.
            description = self.describe(&id).await;
        }
        match description {
            Err(error) if error.is_transient() || error.kind == ErrorKind::TargetDenied => Err(error),
            description => Ok(Listed { id, description, is_fragment }),
        }
    }

    /// Fails if one of the backups belongs to another cluster.
    pub fn check_cluster(&self, backups: &[Listed], cluster: ClusterId) -> Result<()> {
        let mut headers = backups.iter().filter_map(|listed| Some(&listed.description.as_ref().ok()?.header));
        let Some(BackupHeader { id, cluster_id, .. }) = headers.find(|header| header.cluster_id != cluster)
        else {
            return Ok(());
        };
        let text = format!("{} belongs to cluster {cluster_id}, not to cluster {cluster}", self.shown(id));
        Err(ErrorKind::BackupOfAnother.with(text))
    }

    /// The backup that covers a moment. It is never an older backup in place of a damaged newer one.
    pub async fn choose(&self, id: Option<&str>, moment: Moment) -> Result<Description> {
        let mut all = self.list().await?;
        all.retain(|listed| id.is_none_or(|id| listed.id == id));
        let intact = || all.iter().filter_map(|listed| listed.description.as_ref().ok());
        let rank = |found: &&Description| {
            found.summary().map(|summary| summary.until).filter(|_| moment == Moment::Newest)
        };
        let chosen = intact().filter(|found| found.covers(moment)).max_by_key(rank);
        let may_cover = |listed: &&Listed| {
            let is_newer = chosen.is_none_or(|chosen| listed.id > chosen.header.id);
            is_newer
                && moment.unix_ms().is_none_or(|unix_ms| listed.id < id_prefix(unix_ms.saturating_add(1)))
        };
        for Listed { id, description, .. } in all.iter().filter(may_cover) {
            // The remains of an unfinished backup cover no time. An interrupted deletion or a late write leaves them.
            if let Err(error) = description
                && !matches!(self.summary(id).await, Ok(None))
            {
                return Err(error.clone());
            }
        }
        chosen.cloned().ok_or_else(|| self.not_covered(intact(), id, moment))
    }

    fn not_covered<'a>(
        &self,
        backups: impl Iterator<Item = &'a Description>,
        id: Option<&str>,
        moment: Moment,
    ) -> BackupError {
        let windows =
            backups.filter_map(|found| Some((found.header.from.unix_ms(), found.summary()?.until.unix_ms())));
        let wanted = moment.unix_ms().unwrap_or_default();
        let ends = windows.flat_map(|(from, until)| [from, until]);
        match ends.min_by_key(|end| end.abs_diff(wanted)) {
            Some(nearest) => ErrorKind::OutsideWindow.with(format!(
                "no backup in {self} covers {}; the nearest time that can be restored is {}",
                time_text(wanted),
                time_text(nearest)
            )),
            None => {
                let id = id.map_or_default(|id| format!(" with the id {id}"));
                ErrorKind::TargetMissing.with(format!("{self} contains no complete backup{id}"))
            }
        }
    }

    /// After an interruption, the rest of the backup looks unfinished or damaged, and a second call deletes it.
    pub async fn delete(&self, id: &str) -> Result<()> {
        if !is_id(id) {
            return Err(ErrorKind::BadTarget.with("this is not the id of a backup"));
        }
        // A full target may refuse this mark.
        drop(self.execute(Verb::Create, format!("{id}/{CHECKPOINTS}/99999999-deleted"), Bytes::new()).await);
        for name in ["summaries/", "manifests/", "data/", ""] {
            self.execute(Verb::Delete, format!("{id}/{name}"), Bytes::new()).await?;
        }
        Ok(())
    }
}
