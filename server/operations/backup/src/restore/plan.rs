//! Finds the backup and the keys of a restore, and counts what it would change. Nothing here changes a value.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::PlacementSettings;
use elastickv_ranges::ControlLeader;
use elastickv_repository::{
    Contents, DataObject, ErrorKind, Moment, Placement, RecoveredKey, Result, time_text,
};
use elastickv_store::{Consistency, RangeScan, Requester};
use elastickv_types::key_spaces::USERS;
use elastickv_types::{NodeName, Span, SpanSet, Timestamp};
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::select::{RestoreScope, SelectedRows};
use super::source::RestoreSource;
use super::transfer::RowTransfer;
use crate::export::ReadClockJumps;
use crate::jobs::CopyProgress;
use crate::retry::{retry, unavailable};
use crate::service::Backups;
use crate::state::{BackupState, ComparedKeys, KeyChanges, RestoreOutcome, RestorePhase, RunningRestore};
use crate::target::{BackupTarget, JobId};

/// The name under which the scope of a restore is encrypted.
pub(super) const SCOPE: &str = "scope of a restore";
/// The plan for all data counts the keys only up to this size, because the restore reads the full copy again.
const MAX_COUNTED_BYTES: u64 = 256 << 20;
/// A cluster with fewer rows counts as new. Its keys are spread over the nodes before the data arrives.
const MAX_ROWS_OF_NEW_CLUSTER: usize = 100;
/// How long a step of the planning may fail before the restore is refused.
const PLAN_TIMEOUT: Duration = Duration::from_secs(30);
/// Only the leaders download for a plan. If they keep changing, the plan ends without its counts.
const MAX_DOWNLOAD_RESTARTS: u32 = 2;
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct RestoreRequest {
    pub target: BackupTarget,
    /// The backup to use. By default, it is the newest one that covers `moment`.
    pub backup_id: Option<String>,
    pub moment: Moment,
    pub scope: RestoreScope,
    pub rate: Option<NonZeroU64>,
    pub allows_unencrypted: bool,
    pub is_dry_run: bool,
    pub skips_counts: bool,
    /// The job of an earlier dry run. The restore then need not read the backup again.
    pub plan: Option<JobId>,
    /// The keys that the client has decrypted with a recovery key, by the ids of their backups.
    pub recovered_keys: Vec<(String, RecoveredKey)>,
}

pub(super) fn check_idle(state: &BackupState) -> Result<()> {
    if state.is_restoring() {
        return Err(ErrorKind::RestoreRefused.with("another restore is running; wait for it, or cancel it"));
    }
    Ok(())
}

fn refused<T>(text: impl ToString) -> Result<T> {
    Err(ErrorKind::RestoreRefused.with(text))
}

impl Backups {
    /// Also returns the effects on definitions and users.
    pub(super) async fn plan_restore(
        self: &Arc<Self>,
        job: JobId,
        request: &RestoreRequest,
        progress: &CopyProgress,
    ) -> Result<(RunningRestore, Vec<String>)> {
        check_idle(&self.state()?)?;
        let is_recovery = matches!(request.scope, RestoreScope::LostRanges(_));
        if self.is_recovering() && !is_recovery {
            return refused("a recovery has not ended; run `elastickv-admin cluster recover` first");
        }
        let leader = self.parts.balancer.leader().await.map_err(unavailable)?;
        let plan = request.plan.unwrap_or(job);
        let source = self.open_source(plan, &self.choose_backup(request).await?, request.moment).await?;
        if matches!(request.target, BackupTarget::Shared(_)) {
            self.probe_members(&source.reference).await?;
        }
        let (scope, unowned) = if is_recovery {
            self.lost_keys(&leader, &source).await?
        } else {
            (request.scope.clone(), SpanSet::default())
        };
        let id = self.store().groups().control().clock().now();
        let SelectedRows { selection, replaces_secret } =
            self.select(&scope, &source, id, Timestamp::MAX).await?;
        if replaces_secret && let Some(silent) = self.silent_member().await {
            return refused(format!(
                "a restore from another cluster needs all members, but {silent} does not answer"
            ));
        }
        let rate = request.rate;
        let transfer = RowTransfer {
            backups: self,
            source: &source,
            scope: &scope,
            selection: &selection,
            progress,
            rate,
        };
        let mut changes = None;
        let mut new_group = None;
        if request.is_dry_run {
            if !request.skips_counts {
                changes = tokio::select! {
                    counted = self.count_changes(&transfer) => counted?,
                    () = progress.wait_for_restarts(MAX_DOWNLOAD_RESTARTS) => None,
                };
            }
        } else if !unowned.is_empty() {
            new_group = Some((leader.create_group_for_lost_keys().await.map_err(unavailable)?, unowned));
        } else if matches!(scope, RestoreScope::All) {
            retry(PLAN_TIMEOUT, || self.prepare_new_cluster(&leader, &source.cache.contents)).await?;
        }
        let backup_id = source.reference.id.clone();
        let restore = RunningRestore {
            job,
            id,
            outcome: RestoreOutcome {
                backup_id,
                at: source.at(),
                commit_ts: None,
                bytes: transfer.bytes(),
                groups: 0,
                changes,
            },
            spans: selection.replaced,
            rate,
            is_recovery,
            replaces_secret,
            new_group,
            groups: BTreeSet::new(),
            phase: RestorePhase::Writing,
            plan,
            scope: source.backup.cipher().encrypt_record(SCOPE, &scope),
            origin: matches!(scope, RestoreScope::All)
                .then_some(source.backup.description().header.cluster_id),
            written: ComparedKeys::default(),
            blocked_at: None,
            source: source.reference,
        };
        Ok((restore, selection.effects))
    }

    /// The restore that follows the plan finds the download on the leaders.
    async fn count_changes(&self, transfer: &RowTransfer<'_>) -> Result<Option<KeyChanges>> {
        let limit = transfer.rate.map_or(MAX_COUNTED_BYTES, |rate| rate.get().min(MAX_COUNTED_BYTES));
        if matches!(transfer.scope, RestoreScope::LostRanges(_))
            || (!transfer.scope.is_partial() && transfer.bytes() > limit)
        {
            return Ok(None);
        }
        let groups = || self.store().groups().catalog().keys_by_group(&transfer.selection.replaced);
        transfer.download(groups()).await?;
        let compared = Mutex::default();
        retry(PLAN_TIMEOUT, || transfer.compare(groups(), None, &compared)).await?;
        let changes @ KeyChanges { added, changed, deleted, unchanged, .. } = compared.into_inner().changes;
        let has_definition = matches!(transfer.scope, RestoreScope::Container { .. });
        if added + changed + deleted + unchanged == 0 && transfer.scope.is_partial() && !has_definition {
            let at = time_text(transfer.source.at().unix_ms());
            return refused(format!(
                "the backup has no such keys at {at}; check the selection, or choose another time"
            ));
        }
        Ok(Some(changes))
    }

    /// Any cheap call shows whether a member answers.
    async fn silent_member(&self) -> Option<NodeName> {
        let members = self.store().members();
        let calls = members
            .iter()
            .map(|member| self.store().call_member(&ReadClockJumps, member.id, &(), MEMBER_TIMEOUT));
        let answers = join_all(calls).await;
        members.into_iter().zip(answers).find(|(_, answer)| answer.is_err()).map(|(member, _)| member.name)
    }

    /// Also returns those of the keys that no group owns.
    async fn lost_keys(
        &self,
        leader: &ControlLeader,
        source: &RestoreSource,
    ) -> Result<(RestoreScope, SpanSet)> {
        self.check_own(source.backup.repository(), source.backup.description())?;
        let unowned = leader.unowned_keys().await.map_err(unavailable)?;
        let lost = unowned.union(&leader.stale_keys().await.map_err(unavailable)?);
        if lost.is_empty() {
            return refused("no range waits for a backup");
        }
        Ok((RestoreScope::LostRanges(lost), unowned))
    }

    /// Gives a new cluster the placement settings of the backup, and a group for each share of the data.
    async fn prepare_new_cluster(&self, leader: &Arc<ControlLeader>, contents: &Contents) -> Result<()> {
        let span = Span { start: Bytes::new(), end: Bytes::from_static(USERS) };
        let scan = RangeScan { keys_only: true, limit: Some(MAX_ROWS_OF_NEW_CLUSTER), ..RangeScan::of(span) };
        let page = self
            .store()
            .kv()
            .scan(Requester::INTERNAL, &scan, Consistency::Linearizable)
            .await
            .map_err(unavailable)?;
        if page.found.pairs.len() == MAX_ROWS_OF_NEW_CLUSTER {
            return Ok(());
        }
        let placement = contents.manifests.last().and_then(|manifest| manifest.placement);
        if let Some(Placement { replicas, range_bytes, dead_after_ms }) = placement
            && leader.catalog().placement.is_none()
            && self.store().members().len() > replicas.into()
        {
            let election_timeout = self.store().groups().control().handle().config().election_timeout;
            let dead_after_ms = dead_after_ms.max(elastickv_types::millis(election_timeout));
            let settings = PlacementSettings { replicas, range_bytes, dead_after_ms, paused: false };
            leader.configure(settings, false).await.map_err(unavailable)?;
        }
        let mut samples =
            Vec::from_iter(contents.objects().flat_map(|object| object.samples.iter().cloned()));
        samples.sort();
        leader.spread(&samples, samples.len() as u64 * DataObject::SAMPLE_BYTES).await.map_err(unavailable)
    }
}
