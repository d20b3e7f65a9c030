//! Finds the backups of a repository. Nothing here needs a KEK, so nothing here is authenticated yet.

use std::sync::Arc;

use bytes::Bytes;
use elastickv_types::{ClusterId, Timestamp};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::documents::{FORMAT, SignedSummary};
use crate::storage::ObjectStorage;
use crate::{
    BackupError, BackupHeader, BackupStorage, ErrorKind, Location, Result, StorageReply, StorageRequest,
    Summary, Verb,
};

pub(crate) const HEADER: &str = "header.json";
pub(crate) const SUMMARY: &str = "summary.json";
/// Without a summary, this object marks a backup as unfinished.
pub(crate) const CHECKPOINT: &str = "checkpoint";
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
    /// `None` until the full copy is complete.
    pub(crate) signed: Option<SignedSummary>,
}

#[derive(Clone, Debug)]
pub struct Listed {
    pub id: String,
    pub description: Result<Description>,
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

pub(crate) fn manifest_name(number: u64) -> String {
    format!("manifests/{number:08}")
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

    fn covers(&self, moment: Moment) -> bool {
        let from = self.header.from;
        self.summary().is_some_and(|Summary { until, .. }| match moment {
            Moment::Newest => true,
            Moment::Timestamp(at) => (from..=until).contains(&at),
            Moment::Time(unix_ms) => (from.unix_ms()..=until.unix_ms()).contains(&unix_ms),
        })
    }
}

impl Moment {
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
            Verb::Get => is_in_backup,
            Verb::Put | Verb::Delete => is_in_backup && may_write,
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
            Verb::Get => "read",
            Verb::Put => "write",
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

    pub(crate) async fn names(&self, directory: String) -> Result<Vec<String>> {
        Ok(self.execute(Verb::List, directory, Bytes::new()).await?.names)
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
            let text = format!("{} has format {format}, but this build supports {FORMAT}", self.shown(name));
            return Err(ErrorKind::BackupFormat.with(text));
        }
        Ok(Some((serde_json::from_slice(json).map_err(|_| self.altered(name))?, checksum)))
    }

    /// Reads the header only. The result has no summary.
    pub async fn header(&self, id: &str) -> Result<Description> {
        let name = format!("{id}/{HEADER}");
        let (header, header_checksum): (BackupHeader, _) =
            self.read_document(&name).await?.ok_or_else(|| self.missing(&name))?;
        if header.id != id {
            return Err(self.altered(&name));
        }
        Ok(Description { header, header_checksum, signed: None })
    }

    pub async fn describe(&self, id: &str) -> Result<Description> {
        let (description, name) = (self.header(id).await?, format!("{id}/{SUMMARY}"));
        let signed: Option<SignedSummary> = self.read_document(&name).await?.map(|(signed, _)| signed);
        if signed.as_ref().is_some_and(|signed| signed.id != id) {
            return Err(self.altered(&name));
        }
        if signed.is_none() && self.has_lost_summary(id).await? {
            return Err(self.missing(&name));
        }
        Ok(Description { signed, ..description })
    }

    /// Such a backup must not look unfinished, because a restore would then use an older one. The order of the reads
    /// follows [`Backup::commit`](crate::Backup::commit).
    async fn has_lost_summary(&self, id: &str) -> Result<bool> {
        Ok(!self.names(format!("{id}/manifests")).await?.is_empty()
            && self.get(&format!("{id}/{CHECKPOINT}")).await?.is_none()
            && self.get(&format!("{id}/{SUMMARY}")).await?.is_none())
    }

    /// All backups, oldest first. Fails if they belong to several clusters.
    pub async fn list(&self) -> Result<Vec<Listed>> {
        let mut ids = self.names(String::new()).await?;
        ids.retain(|name| is_id(name));
        ids.sort();
        let describe = |id: String| async move {
            match self.describe(&id).await {
                Err(error) if error.is_transient() || error.kind == ErrorKind::TargetDenied => Err(error),
                description => Ok(Listed { id, description }),
            }
        };
        let all: Vec<Listed> =
            stream::iter(ids).map(describe).buffered(CONCURRENT_READS).try_collect().await?;
        if let Some(first) = all.iter().find_map(|listed| listed.description.as_ref().ok()) {
            self.check_cluster(&all, first.header.cluster_id)?;
        }
        Ok(all)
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
        if let Some(error) = all.iter().filter(may_cover).find_map(|listed| listed.description.as_ref().err())
        {
            return Err(error.clone());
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
                let id = id.map(|id| format!(" with the id {id}")).unwrap_or_default();
                ErrorKind::TargetMissing.with(format!("{self} contains no complete backup{id}"))
            }
        }
    }

    /// After an interruption, the rest of the backup looks unfinished or damaged, and a second call deletes it.
    pub async fn delete(&self, id: &str) -> Result<()> {
        // A full target may refuse this mark.
        drop(self.execute(Verb::Put, format!("{id}/{CHECKPOINT}"), Bytes::new()).await);
        for name in [SUMMARY, "manifests/", "data/", ""] {
            self.execute(Verb::Delete, format!("{id}/{name}"), Bytes::new()).await?;
        }
        Ok(())
    }
}
