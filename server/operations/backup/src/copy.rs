//! Writes a full copy or an increment. All groups work in parallel, and each writes one object at a time.
//!
//! The copy tracks keys, not groups, because ranges can move meanwhile. It is complete when no keys remain. Its objects
//! become a part of the backup only then, with their manifest. A full copy also saves its unfinished manifest as a
//! *checkpoint*, from which a later attempt continues.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{KeyState, PlacementSettings};
use elastickv_mvcc::Selection;
use elastickv_repository::{
    Backup, ClockLead, Description, Digest, ErrorKind, Listed, Manifest, Placement, Repository, Result,
    Summary,
};
use elastickv_store::{HoldId, ReadAt, Requester};
use elastickv_types::{GroupId, KekLabel, SpanSet, Timestamp};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::export::{ExportRequest, ExportRows, ReadClockLeads, clock_leads};
use crate::jobs::{CopyProgress, JobOutcome};
use crate::retry::{Retries, retry, unavailable};
use crate::service::Backups;
use crate::state::{GrowingBackup, KnownBackup};
use crate::target::{BackupRef, BackupTarget, JobId};

const OBJECT_BYTES: u64 = 4 << 20;
const MIN_OBJECT_BYTES: u64 = 64 << 10;
const EXPORT_TIMEOUT: Duration = Duration::from_secs(180);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The data since the last checkpoint must be this many times larger than that checkpoint.
const CHECKPOINT_FACTOR: u64 = 20;
/// How long a backup by hand may fail without progress.
const MANUAL_PATIENCE: Duration = Duration::from_secs(20);

/// How one copy runs.
#[derive(Clone, Copy)]
pub(crate) struct CopyOptions<'a> {
    pub progress: &'a CopyProgress,
    pub rate: Option<NonZeroU64>,
    /// How long the copy may fail without progress.
    pub patience: Duration,
}

/// A manifest that is not complete.
struct DraftManifest {
    manifest: Manifest,
    /// The keys that no group has exported yet.
    remaining: SpanSet,
}

impl Backups {
    /// The KEK that wraps the DEKs. `None` until the cluster has DEKs.
    pub(crate) fn cluster_kek(&self) -> Option<KekLabel> {
        let control = self.store().groups().control().handle().applied().state.control?;
        let (_, active) = control.keys.iter().find(|(_, key)| key.state == KeyState::Active)?;
        Some(active.wrapping.as_ref()?.kek().clone())
    }

    /// A timestamp at or above all acknowledged writes.
    pub(crate) async fn cluster_timestamp(&self) -> Result<Timestamp> {
        self.store().kv().begin(Requester::INTERNAL, ReadAt::Newest).await.map_err(unavailable)
    }

    /// Starts a backup by hand. It continues an unfinished one in the same target.
    pub fn create(self: &Arc<Self>, id: JobId, target: BackupTarget, rate: Option<NonZeroU64>) -> Result<()> {
        let backups = self.clone();
        let its_target = target.clone();
        self.start_job(id, Some(&target), |job| async move {
            let options = CopyOptions { progress: &job.progress, rate, patience: MANUAL_PATIENCE };
            let created = backups.create_now(id, &its_target, options).await?;
            // The backup is complete even if the cluster cannot remember it.
            if let Err(error) = backups.save(|state| state.remember(created.clone())).await {
                tracing::warn!(%error, "cannot record a backup; `backup list` will not show it");
            }
            Ok(Some(JobOutcome::Created(created)))
        })
    }

    async fn create_now(
        self: &Arc<Self>,
        job: JobId,
        target: &BackupTarget,
        options: CopyOptions<'_>,
    ) -> Result<KnownBackup> {
        let (repository, unfinished) = self.prepare_target(target, false).await?;
        let now = retry(options.patience, || self.cluster_timestamp()).await?;
        // If the state cannot be decoded, a new backup by hand must still work.
        let is_own = |found: &&Description| {
            self.state().is_ok_and(|state| state.begun_by_hand.contains(&found.header_checksum))
                && found.header.key.is_some() == self.cluster_kek().is_some()
        };
        if let Some(found) = unfinished.last().filter(is_own) {
            match self.complete_by_hand(job, self.growing_backup(target, found), now, options).await {
                Err(error) if matches!(error.kind, ErrorKind::VersionsCollected | ErrorKind::KekMismatch) => {
                    // This backup cannot be completed, so a new one replaces it.
                }
                resumed => return resumed,
            }
        }
        let growing = self.begin_backup(target, &repository, &unfinished, false).await?;
        // On a full disk, a backup must work even if it could not be resumed.
        drop(self.save(|state| state.remember_header(growing.reference.header_checksum)).await);
        self.complete_by_hand(job, growing, now, options).await
    }

    /// A backup that was resumed gets an increment, so that it has all writes up to `now`.
    async fn complete_by_hand(
        self: &Arc<Self>,
        job: JobId,
        mut growing: GrowingBackup,
        now: Timestamp,
        options: CopyOptions<'_>,
    ) -> Result<KnownBackup> {
        let hold = HoldId::from_bytes(job);
        let from = growing.known.from;
        let copy = async {
            growing.known.summary = self.extend(&growing, from, options).await?;
            if from < now {
                growing.known.summary = self.extend(&growing, now, options).await?;
            }
            Ok(growing.known)
        };
        tokio::select! {
            known = copy => known,
            never = self.store().kv().keep_readable(hold, || Some(from)) => match never {},
        }
    }

    /// Fails if the target has backups of another cluster. Returns the unfinished backups of one kind.
    pub(crate) async fn prepare_target(
        &self,
        target: &BackupTarget,
        is_scheduled: bool,
    ) -> Result<(Repository, Vec<Description>)> {
        if let BackupTarget::Shared(url) = target {
            BackupTarget::location(url)?.create()?;
        }
        let repository = self.repository(target)?;
        let listed = repository.list().await?;
        repository.check_cluster(&listed, self.cluster_id()?)?;
        let intact = listed.into_iter().filter_map(|Listed { description, .. }| description.ok());
        let unfinished =
            intact.filter(|found| found.summary().is_none() && found.header.scheduled == is_scheduled);
        Ok((repository, unfinished.collect()))
    }

    /// Deletes the `unfinished` backups, and writes the header of a new one that all members can use.
    pub(crate) async fn begin_backup(
        self: &Arc<Self>,
        target: &BackupTarget,
        repository: &Repository,
        unfinished: &[Description],
        is_scheduled: bool,
    ) -> Result<GrowingBackup> {
        for old in unfinished {
            repository.delete(&old.header.id).await?;
        }
        let kek = match (self.cluster_kek(), &self.parts.kek) {
            (Some(_), None) => return Err(self.here(ErrorKind::KekRefused.with("the node has no KEK"))),
            (Some(_), Some(kek)) => Some(kek),
            (None, _) => None,
        };
        let cluster = self.cluster_id()?;
        let from = retry(MANUAL_PATIENCE, || self.cluster_timestamp()).await?;
        let backup = Backup::create(repository.clone(), (cluster, from, is_scheduled), kek).await?;
        let growing = self.growing_backup(target, backup.description());
        // Another cluster may have begun at the same time.
        let checked = async {
            repository.list().await?;
            self.probe_members(&growing.reference).await
        };
        if let Err(error) = checked.await {
            drop(repository.delete(&growing.known.id).await);
            return Err(error);
        }
        Ok(growing)
    }

    fn growing_backup(&self, target: &BackupTarget, description: &Description) -> GrowingBackup {
        let header = &description.header;
        let known = KnownBackup {
            target: target.to_string(),
            id: header.id.clone(),
            from: header.from,
            summary: Summary::default(),
            kek: header.key.as_ref().map(|key| key.kek.clone()),
            is_scheduled: header.scheduled,
        };
        GrowingBackup {
            known,
            reference: BackupRef::new(target, description),
            next: None,
            cluster_kek: self.cluster_kek(),
        }
    }

    /// Writes the next manifest of a backup, with the data up to a timestamp.
    pub(crate) async fn extend(
        self: &Arc<Self>,
        growing: &GrowingBackup,
        up_to: Timestamp,
        options: CopyOptions<'_>,
    ) -> Result<Summary> {
        let before = growing.known.summary;
        let is_full_copy = before.manifests == 0;
        let patience = options.patience;
        let backup = retry(patience, || self.open(&growing.reference)).await?;
        // If the target was emptied, further increments would only look like a backup.
        retry(patience, || backup.repository().header(&growing.known.id)).await?;
        let selection = if is_full_copy {
            Selection::Values { at: up_to, unexpired_at: up_to }
        } else {
            Selection::Changes { after: before.until, up_to }
        };
        let checkpoint =
            if is_full_copy { retry(patience, || backup.read_checkpoint()).await? } else { None };
        let manifest = checkpoint.unwrap_or(Manifest { after: before.until, up_to, ..Manifest::default() });
        let finished = manifest.objects.iter().flat_map(|object| object.spans.iter().cloned()).collect();
        let draft = Mutex::new(DraftManifest { manifest, remaining: SpanSet::all().without(&finished) });
        let copied = tokio::select! {
            copied = self.copy(Some(&growing.reference), selection, &draft, options) => copied,
            never = write_checkpoints(&backup, &draft, options.progress), if is_full_copy => match never {},
        };
        let mut manifest = draft.into_inner().manifest;
        if let Err(error) = copied {
            if is_full_copy && !manifest.objects.is_empty() {
                drop(backup.write_checkpoint(&manifest).await);
            }
            return Err(error);
        }
        manifest.objects.retain(|object| !object.spans.is_empty());
        manifest.placement = self.store().groups().catalog().placement.map(placement);
        manifest.clock_leads = self.clock_leads(if is_full_copy { up_to } else { before.until }).await;
        retry(patience, || backup.commit(before, &manifest)).await
    }

    /// The leads of all clocks that have lasted beyond a timestamp.
    async fn clock_leads(&self, after: Timestamp) -> Vec<ClockLead> {
        let others =
            self.store().call_members::<ReadClockLeads>(&()).await.into_iter().flat_map(|(_, leads)| leads);
        let all = BTreeSet::from_iter(others.chain(clock_leads(self.store().groups().control())));
        all.into_iter().filter(|lead| lead.at_ms + 2 * lead.by_ms >= after.unix_ms()).collect()
    }

    /// The digest of the values at a timestamp, without those that have expired at `unexpired_at`.
    pub async fn digest(
        self: &Arc<Self>,
        id: JobId,
        at: Timestamp,
        unexpired_at: Timestamp,
    ) -> Result<Digest> {
        if at > self.cluster_timestamp().await? {
            return Err(ErrorKind::OutsideWindow.with(format!("the timestamp {at} is in the future")));
        }
        let draft = Mutex::new(DraftManifest { manifest: Manifest::default(), remaining: SpanSet::all() });
        let options =
            CopyOptions { progress: &CopyProgress::default(), rate: None, patience: MANUAL_PATIENCE };
        tokio::select! {
            read = self.copy(None, Selection::Values { at, unexpired_at }, &draft, options) => read?,
            never = self.store().kv().keep_readable(HoldId::from_bytes(id), || Some(at)) => match never {},
        }
        Ok(draft.into_inner().manifest.digest)
    }

    /// Each round asks the groups that the catalog names. Keys that have moved meanwhile remain for the next round.
    async fn copy(
        self: &Arc<Self>,
        backup: Option<&BackupRef>,
        selection: Selection,
        draft: &Mutex<DraftManifest>,
        options: CopyOptions<'_>,
    ) -> Result<()> {
        let mut retries = Retries::new(options.patience);
        // The rate limit pauses between objects, so an object should take about one second.
        let object_bytes =
            options.rate.map_or(OBJECT_BYTES, |rate| rate.get().clamp(MIN_OBJECT_BYTES, OBJECT_BYTES));
        loop {
            let remaining = draft.lock().remaining.clone();
            let keys_by_group = self.store().groups().catalog().keys_by_group(&remaining);
            let copies = keys_by_group.into_iter().map(|(group, spans)| {
                let request = ExportRequest {
                    backup: backup.cloned(),
                    selection,
                    spans,
                    from: Bytes::new(),
                    object_bytes: object_bytes as usize,
                };
                self.copy_group(group, request, draft, options)
            });
            let errors = join_all(copies).await.into_iter().filter_map(Result::err);
            // A permanent error takes precedence, because it ends the retries.
            let Some(error) = errors.min_by_key(|error| error.is_transient()) else { return Ok(()) };
            if draft.lock().remaining != remaining {
                retries = Retries::new(options.patience);
            }
            retries.after(error).await?;
        }
    }

    async fn copy_group(
        self: &Arc<Self>,
        group: GroupId,
        mut request: ExportRequest,
        draft: &Mutex<DraftManifest>,
        options: CopyOptions<'_>,
    ) -> Result<()> {
        loop {
            let exported = self.call(&ExportRows(self.clone()), group, &request, EXPORT_TIMEOUT).await?;
            let bytes = exported.object.bytes;
            {
                let DraftManifest { manifest, remaining } = &mut *draft.lock();
                *remaining = remaining.without(&exported.finished);
                manifest.digest = manifest.digest.plus(exported.digest);
                if request.backup.is_some() {
                    manifest.objects.push(exported.object);
                }
            }
            options.progress.add(bytes, options.rate).await;
            let Some(next) = exported.next else { return Ok(()) };
            request.spans = request.spans.without(&exported.finished);
            request.from = next;
        }
    }
}

/// A checkpoint only saves work after an interruption, so its errors are ignored.
async fn write_checkpoints(
    backup: &Backup,
    draft: &Mutex<DraftManifest>,
    progress: &CopyProgress,
) -> Infallible {
    let mut due_bytes = 1;
    loop {
        sleep(CHECKPOINT_INTERVAL).await;
        let done = progress.done.load(Ordering::Relaxed);
        if done >= due_bytes {
            let manifest = draft.lock().manifest.clone();
            due_bytes = done + CHECKPOINT_FACTOR * backup.write_checkpoint(&manifest).await.unwrap_or(1);
        }
    }
}

fn placement(PlacementSettings { replicas, range_bytes, dead_after_ms, .. }: PlacementSettings) -> Placement {
    Placement { replicas, range_bytes, dead_after_ms }
}
