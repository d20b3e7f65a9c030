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
use elastickv_fsm::PlacementSettings;
use elastickv_repository::{
    Backup, ClockLead, Description, Digest, DraftManifest, ErrorKind, Listed, Manifest, Placement,
    Repository, Result, Summary,
};
use elastickv_store::{HoldId, NameHasher, ReadAt, Requester};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::key_spaces::NAME_SECRET;
use elastickv_types::{ClockStep, GroupId, SpanSet, Timestamp};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::export::{ExportRequest, ExportRows, ReadClockJumps, clock_jumps};
use crate::increment::{CopyPart, RestoredKeys};
use crate::jobs::{CopyProgress, JobOutcome};
use crate::retry::{Retries, retry, unavailable};
use crate::service::Backups;
use crate::state::{GrowingBackup, KnownBackup};
use crate::target::{BackupRef, BackupTarget, JobId};

pub(crate) const OBJECT_BYTES: u64 = 4 << 20;
/// The rows of an object are in memory this many times: decoded, encoded and encrypted.
pub(crate) const COPIES_IN_MEMORY: usize = 3;
pub(crate) const MIN_OBJECT_BYTES: u64 = 64 << 10;
const EXPORT_TIMEOUT: Duration = Duration::from_mins(3);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The data since the last checkpoint must be this many times larger than that checkpoint.
const CHECKPOINT_FACTOR: u64 = 20;
/// How long a backup by hand may fail without progress.
const MANUAL_TIMEOUT: Duration = Duration::from_secs(20);

/// How one copy runs.
#[derive(Clone, Copy)]
pub(crate) struct CopyOptions<'a> {
    pub progress: &'a CopyProgress,
    pub rate: Option<NonZeroU64>,
    /// How long the copy may fail without progress.
    pub retry_timeout: Duration,
}

/// The rate limit pauses between steps, so a step should take about one second.
pub(crate) fn step_bytes(rate: Option<NonZeroU64>) -> u64 {
    rate.map_or(OBJECT_BYTES, |rate| rate.get().clamp(MIN_OBJECT_BYTES, OBJECT_BYTES))
}

impl Backups {
    /// A timestamp at or above all acknowledged writes.
    pub(crate) async fn cluster_timestamp(&self) -> Result<Timestamp> {
        self.store().kv().begin(Requester::INTERNAL, ReadAt::Newest).await.map_err(unavailable)
    }

    /// Starts a backup by hand. It continues an unfinished one in the same target.
    pub fn create(self: &Arc<Self>, id: JobId, target: BackupTarget, rate: Option<NonZeroU64>) -> Result<()> {
        let backups = self.clone();
        let its_target = target.clone();
        self.start_job(id, Some(&target), |job| async move {
            let options = CopyOptions { progress: &job.progress, rate, retry_timeout: MANUAL_TIMEOUT };
            let created = backups.create_now(id, &its_target, options).await?;
            backups.tell_journal("FinishBackup", &created.id, "Ok");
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
        let (repository, existing) = self.prepare_target(target).await?;
        let now = retry(options.retry_timeout, || self.cluster_timestamp()).await?;
        // If the state cannot be decoded, a new backup by hand must still work.
        let is_own = |found: &&Description| {
            self.state().is_ok_and(|state| state.begun_by_hand.contains(&found.header_checksum))
                && found.header.key.is_some() == self.store().kek().is_some()
        };
        if let Some(found) = existing.iter().rfind(|found| is_unfinished(found, false)).filter(is_own) {
            match self.complete_by_hand(job, self.growing_backup(target, found), now, options).await {
                Err(error) if matches!(error.kind, ErrorKind::VersionsCollected | ErrorKind::KekMismatch) => {
                    // This backup cannot be completed, so a new one replaces it.
                }
                resumed => return resumed,
            }
        }
        let growing = self.begin_backup(target, &repository, &existing, false).await?;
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
            growing.known.summary = self.write_full_copy(&growing, options).await?;
            self.publish(&growing, options).await?;
            if from < now {
                growing.known.summary =
                    self.write_increment(&growing, now, &RestoredKeys::None, options).await?;
                self.publish(&growing, options).await?;
            }
            Ok(growing.known)
        };
        tokio::select! {
            known = copy => known,
            never = self.store().kv().keep_readable(hold, || Some(from)) => match never {},
        }
    }

    /// Fails if the target has backups of another cluster. Returns those whose description is intact.
    pub(crate) async fn prepare_target(
        &self,
        target: &BackupTarget,
    ) -> Result<(Repository, Vec<Description>)> {
        if let BackupTarget::Shared(url) = target {
            BackupTarget::location(url)?.create()?;
        }
        self.read_target(target).await
    }

    /// The preview of a new backup at a URL. It writes nothing, so it cannot show that all nodes may write there.
    pub async fn check_target(&self, url: &str) -> Result<()> {
        let location = BackupTarget::location(url)?;
        if elastickv_sys::task::in_place(|| location.check_writable())? {
            self.read_target(&BackupTarget::Shared(url.to_owned())).await?;
        }
        Ok(())
    }

    async fn read_target(&self, target: &BackupTarget) -> Result<(Repository, Vec<Description>)> {
        let repository = self.repository(target)?;
        let listed = repository.list().await?;
        repository.check_cluster(&listed, self.cluster_id()?)?;
        if let Some(error) = listed.iter().find_map(Listed::other_format) {
            return Err(error.kind.with(format!("{error}; move that backup away, or use another target")));
        }
        let intact = listed.into_iter().filter_map(|Listed { description, .. }| description.ok());
        Ok((repository, intact.collect()))
    }

    /// Deletes the unfinished backups of the same kind, and writes the header of a new one that all members can use.
    pub(crate) async fn begin_backup(
        self: &Arc<Self>,
        target: &BackupTarget,
        repository: &Repository,
        existing: &[Description],
        is_scheduled: bool,
    ) -> Result<GrowingBackup> {
        for old in Vec::from_iter(existing.iter().filter(|found| is_unfinished(found, is_scheduled))) {
            // A former leader must not delete the backup that its successor is writing.
            self.store()
                .groups()
                .control()
                .handle()
                .wait_for_acknowledged_writes()
                .await
                .map_err(unavailable)?;
            repository.delete(&old.header.id).await?;
            drop(self.save(|state| state.forget_unfinished(&old.header.id)).await);
        }
        let kek = match (self.store().kek(), self.kek()) {
            (Some(_), None) => return Err(self.here(ErrorKind::KekRefused.with("the node has no KEK"))),
            (Some(_), Some(kek)) => Some(kek),
            (None, _) => None,
        };
        let cluster = self.cluster_id()?;
        let from = retry(MANUAL_TIMEOUT, || self.cluster_timestamp()).await?;
        let mut backup =
            Backup::create(repository.clone(), (cluster, from, is_scheduled), kek.as_ref()).await?;
        backup.add_recovery_keys(&(self.parts.recovery_keys)()).await?;
        let growing = self.growing_backup(target, backup.description());
        if self.has_leaked_kek(&growing) {
            return Err(
                self.here(ErrorKind::KekRefused.with("the setting kek names the KEK that has leaked"))
            );
        }
        // Another cluster may have begun at the same time.
        let checked = async {
            repository.list().await?;
            self.check_stored_elsewhere(&growing.reference).await?;
            self.probe_members(&growing.reference).await
        };
        if let Err(error) = checked.await {
            drop(repository.delete(&growing.known.id).await);
            return Err(error);
        }
        let others = existing.iter().filter(|found| is_unfinished(found, !is_scheduled));
        let unfinished = others.map(|found| KnownBackup::new(target, found)).chain([growing.known.clone()]);
        let unfinished = Vec::from_iter(unfinished);
        // On a full disk, a backup must work even if the cluster cannot list it.
        drop(self.save(|state| unfinished.into_iter().for_each(|it| state.remember_unfinished(it))).await);
        Ok(growing)
    }

    /// Each increment would contain the previous one. Addresses cannot tell, because a proxy may lie in between.
    async fn check_stored_elsewhere(&self, reference: &BackupRef) -> Result<()> {
        let BackupTarget::Shared(url) = &reference.target else { return Ok(()) };
        let location = BackupTarget::location(url)?;
        let Some((bucket, key)) = location.s3_header(&reference.id) else { return Ok(()) };
        let Some(secret) = self.current_value(NAME_SECRET).await? else { return Ok(()) };
        if self
            .current_value(&self.parts.formats.object_row(&NameHasher::new(&secret), bucket, &key))
            .await?
            .is_some()
        {
            return Err(ErrorKind::BadTarget
                .with("the target is a bucket of this cluster; a backup must be stored elsewhere"));
        }
        Ok(())
    }

    fn growing_backup(&self, target: &BackupTarget, description: &Description) -> GrowingBackup {
        GrowingBackup {
            known: KnownBackup::new(target, description),
            reference: BackupRef::new(target, description),
            is_published: true,
            deferred: None,
            cluster_kek: self.store().kek(),
        }
    }

    /// Fails if the target was emptied, or if another writer has extended the backup.
    async fn open_to_extend(&self, growing: &GrowingBackup) -> Result<Arc<Backup>> {
        let backup = self.open(&growing.reference).await?;
        if !SafetyRule::NewBackupAfterLoss.is_disabled() {
            backup.check_end(growing.known.summary).await?;
        }
        Ok(backup)
    }

    /// Writes the objects and the manifest. The caller must publish the summary.
    pub(crate) async fn write_full_copy(
        self: &Arc<Self>,
        growing: &GrowingBackup,
        options: CopyOptions<'_>,
    ) -> Result<Summary> {
        let at = growing.known.from;
        let backup = retry(options.retry_timeout, || self.open_to_extend(growing)).await?;
        let checkpoint = retry(options.retry_timeout, || backup.read_checkpoint()).await?;
        let manifest = Manifest { up_to: at, ..Manifest::default() };
        let draft = Mutex::new(checkpoint.unwrap_or(DraftManifest { manifest, remaining: SpanSet::all() }));
        let part = CopyPart::values(at, at);
        let copied = tokio::select! {
            copied = self.copy(Some(&growing.reference), &part, &draft, options) => copied,
            never = write_checkpoints(&backup, &draft, options.progress) => match never {},
        };
        let draft = draft.into_inner();
        if let Err(error) = copied {
            if !draft.manifest.objects.is_empty() {
                drop(backup.write_checkpoint(&draft).await);
            }
            return Err(error);
        }
        self.write_manifest(&backup, growing, draft.manifest, options).await
    }

    /// Like [`Self::write_full_copy`], for the changes up to a timestamp.
    pub(crate) async fn write_increment(
        self: &Arc<Self>,
        growing: &GrowingBackup,
        up_to: Timestamp,
        restored: &RestoredKeys,
        options: CopyOptions<'_>,
    ) -> Result<Summary> {
        let backup = retry(options.retry_timeout, || self.open_to_extend(growing)).await?;
        let mut manifest = Manifest { after: growing.known.summary.until, up_to, ..Manifest::default() };
        for part in restored.parts(growing, up_to) {
            let draft = Mutex::new(DraftManifest { manifest, remaining: part.spans.clone() });
            self.copy(Some(&growing.reference), &part, &draft, options).await?;
            manifest = draft.into_inner().manifest;
        }
        self.write_manifest(&backup, growing, manifest, options).await
    }

    async fn write_manifest(
        &self,
        backup: &Backup,
        growing: &GrowingBackup,
        mut manifest: Manifest,
        options: CopyOptions<'_>,
    ) -> Result<Summary> {
        manifest.placement = self.store().groups().catalog().placement.map(placement);
        manifest.settings = self.settings_for_manifest();
        (manifest.clock_leads, manifest.clock_steps) =
            self.clock_jumps(manifest.after.max(growing.known.from)).await;
        retry(options.retry_timeout, || backup.write_manifest(growing.known.summary, &manifest)).await
    }

    pub(crate) async fn publish(&self, growing: &GrowingBackup, options: CopyOptions<'_>) -> Result<()> {
        retry(options.retry_timeout, || async {
            self.open(&growing.reference).await?.publish(growing.known.summary).await
        })
        .await
    }

    /// The leads and the steps of all clocks that have lasted beyond a timestamp.
    async fn clock_jumps(&self, after: Timestamp) -> (Vec<ClockLead>, Vec<ClockStep>) {
        let others =
            self.store().call_members::<ReadClockJumps>(&()).await.into_iter().map(|(_, jumps)| jumps);
        let (mut leads, mut steps) = (BTreeSet::new(), BTreeSet::new());
        for (its_leads, its_steps) in others.chain([clock_jumps(self.store().groups().control())]) {
            leads.extend(its_leads.into_iter().filter(|lead| lead.at_ms + 2 * lead.by_ms >= after.unix_ms()));
            steps.extend(its_steps.into_iter().filter(|step| step.until_ms >= after.unix_ms()));
        }
        (leads.into_iter().collect(), steps.into_iter().collect())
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
        if self.state()?.was_restoring(at) {
            return Err(ErrorKind::OutsideWindow
                .with("a restore was running at that time, so a backup has an older state of its keys"));
        }
        let part = CopyPart::values(at, unexpired_at);
        let draft = Mutex::new(DraftManifest { manifest: Manifest::default(), remaining: SpanSet::all() });
        let options =
            CopyOptions { progress: &CopyProgress::default(), rate: None, retry_timeout: MANUAL_TIMEOUT };
        tokio::select! {
            read = self.copy(None, &part, &draft, options) => read?,
            never = self.store().kv().keep_readable(HoldId::from_bytes(id), || Some(at)) => match never {},
        }
        Ok(draft.into_inner().manifest.digest.unwrap_or_default())
    }

    /// Each round asks the groups that the catalog names. Keys that have moved meanwhile remain for the next round.
    async fn copy(
        self: &Arc<Self>,
        backup: Option<&BackupRef>,
        part: &CopyPart,
        draft: &Mutex<DraftManifest>,
        options: CopyOptions<'_>,
    ) -> Result<()> {
        let mut retries = Retries::new(options.retry_timeout);
        loop {
            let remaining = draft.lock().remaining.clone();
            let keys_by_group = self.store().groups().catalog().keys_by_group(&remaining);
            let copies = keys_by_group.into_iter().map(|(group, spans)| {
                let request = ExportRequest {
                    backup: backup.cloned(),
                    selection: part.selection,
                    up_to: part.up_to,
                    restore: part.restore,
                    spans,
                    from: Bytes::new(),
                    object_bytes: step_bytes(options.rate) as usize,
                };
                self.copy_group(group, request, draft, options)
            });
            let errors = join_all(copies).await.into_iter().filter_map(Result::err);
            // A permanent error takes precedence, because it ends the retries.
            let Some(error) = errors.min_by_key(|error| error.is_transient()) else { return Ok(()) };
            if draft.lock().remaining != remaining {
                retries = Retries::new(options.retry_timeout);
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
            let bytes = exported.object.as_ref().map_or(0, |object| object.bytes());
            {
                let DraftManifest { manifest, remaining } = &mut *draft.lock();
                *remaining = remaining.without(&exported.finished);
                manifest.digest =
                    exported.digest.map(|digest| digest.plus(manifest.digest.unwrap_or_default()));
                manifest.objects.extend(exported.object);
            }
            options.progress.add(bytes, options.rate).await;
            let Some(next) = exported.next else { return Ok(()) };
            request.spans = request.spans.without(&exported.finished);
            request.from = next;
        }
    }
}

fn is_unfinished(backup: &Description, is_scheduled: bool) -> bool {
    backup.summary().is_none() && backup.header.scheduled == is_scheduled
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
            let draft = draft.lock().clone();
            due_bytes = done + CHECKPOINT_FACTOR * backup.write_checkpoint(&draft).await.unwrap_or(1);
        }
    }
}

fn placement(PlacementSettings { replicas, range_bytes, dead_after_ms, .. }: PlacementSettings) -> Placement {
    Placement { replicas, range_bytes, dead_after_ms }
}
