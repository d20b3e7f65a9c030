//! The steps of an erasure, and its receipt (ADR 116).

use std::sync::Arc;
use std::time::Duration;

use elastickv_backup::{BackupFinding, BackupState, ContainerKind, WantedRows};
use elastickv_fsm::{
    ControlState, Deletion, Erasure, ErasureStage, KeyGoal, MAX_ERASURES, Purge, UnixMillis, UpkeepChange,
};
use elastickv_lifecycle::Obstacle;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{ErrorReason, NodeName, Timestamp, millis};
use tokio::time::Instant;
use tonic::Code;

use super::{GoalProgress, GoalStep, KeyDriver};
use crate::erasure::{DeletionError, ErasedResource, FindRemains, MAX_COPIES, PurgeFiles, SearchedReplicas};
use crate::error_response::ErrorResponse;
use crate::lifecycle::save_upkeep;
use crate::protocols::DataService;

/// An erasure waits for those that began up to this much later, so that they share one rewrite.
const MAX_SHARING_DELAY_MS: u64 = 3_600_000;
/// The pause after a search for old versions is this many times as long as the search.
const PAUSE_FACTOR: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// Stored responses and the chunks of S3 outlive a deletion by minutes, and only then become garbage.
const CLEANUP_TIME: Duration = Duration::from_secs(30 * 60);

/// What an erasure would do now.
#[derive(Debug)]
pub(crate) struct ErasurePlan {
    pub exists: bool,
    pub copies: Vec<String>,
}

/// The checks that a receipt repeats each time.
#[derive(Debug)]
pub(crate) struct ErasureEvidence {
    pub members: Vec<(NodeName, SearchedReplicas)>,
    pub backups: Vec<BackupFinding>,
    /// Those at the request, and the current ones.
    pub copies: Vec<String>,
}

fn refusal(text: impl Into<String>) -> ErrorResponse {
    ErrorResponse::precondition(ErrorReason::ErasureRefused, text.into())
}

fn parse(resource: &str) -> Result<ErasedResource, ErrorResponse> {
    resource.parse().map_err(|text: String| ErrorResponse::bad_request(ErrorReason::BadResource, text))
}

impl From<DeletionError> for ErrorResponse {
    fn from(error: DeletionError) -> Self {
        match error {
            DeletionError::Refused(text) => refusal(text),
            DeletionError::Failed(text) => Self::new(Code::Unavailable, ErrorReason::NotReady, text),
        }
    }
}

impl KeyDriver {
    fn protocols(&self) -> Result<&DataService, ErrorResponse> {
        self.protocols.as_ref().ok_or_else(|| refusal("the leader does not serve the protocols"))
    }

    /// A restore can bring the rows back, and keeps garbage collection waiting.
    fn check_no_restore(&self) -> Result<(), ErrorResponse> {
        if BackupState::of(&self.node.store)?.is_restoring() || self.backups.is_recovering() {
            return Err(refusal("a restore or a recovery is running, and may bring the data back"));
        }
        Ok(())
    }

    pub(crate) async fn last_erasure(&self, resource: &str) -> Result<Option<Erasure>, ErrorResponse> {
        parse(resource)?;
        Ok(self.cluster_view().await?.control.goals.erasure_of(resource).cloned())
    }

    pub(crate) async fn resource_exists(&self, resource: &str) -> Result<bool, ErrorResponse> {
        Ok(self.protocols()?.exists(&parse(resource)?).await?)
    }

    /// The preview and the request use the same checks.
    pub(crate) async fn plan_erasure(&self, resource: &str) -> Result<ErasurePlan, ErrorResponse> {
        let resource = parse(resource)?;
        let control = self.node.control_state();
        if !control.is_encryption_complete() {
            return Err(refusal("an erasure needs a fully encrypted cluster; run `encryption enable`"));
        }
        self.check_no_restore()?;
        let protocols = self.protocols()?;
        protocols.check_erasable(&resource).await?;
        Ok(ErasurePlan {
            exists: protocols.exists(&resource).await?,
            copies: protocols.copies(&resource).await?,
        })
    }

    pub(super) async fn new_erasure(
        &self,
        control: &ControlState,
        goal: &KeyGoal,
        resource: String,
    ) -> Result<Erasure, ErrorResponse> {
        if control.goals.erasures_of(goal).filter(|other| other.resource != resource).count() >= MAX_ERASURES
        {
            return Err(refusal(format!("the goal has {MAX_ERASURES} erasures; wait until it has ended")));
        }
        let ErasurePlan { exists, mut copies } = self.plan_erasure(&resource).await?;
        let earlier = control.goals.erasure_of(&resource);
        // These copies were known from a definition that is now deleted.
        if matches!(parse(&resource)?.container(), Some((ContainerKind::Queue | ContainerKind::Bucket, _))) {
            add_copies(&mut copies, earlier.iter().flat_map(|earlier| earlier.copies.clone()));
            copies.truncate(MAX_COPIES + 1);
        }
        Ok(Erasure {
            origin: goal.origin.clone(),
            requested: goal.requested,
            has_existed: exists || earlier.is_some_and(|earlier| earlier.has_existed),
            copies,
            stage: ErasureStage::Requested,
            resource,
        })
    }

    /// Saves the next stage, unless an operator has repeated the request meanwhile.
    async fn set_stage(&self, before: &Erasure, stage: ErasureStage) -> Result<(), Obstacle> {
        let _changing = self.changing.lock().await;
        if self.cluster_view().await?.control.goals.erasure_of(&before.resource) == Some(before) {
            save_upkeep(&self.node, UpkeepChange::Erasure(Box::new(Erasure { stage, ..before.clone() })))
                .await?;
        }
        Ok(())
    }

    /// A refusal ends only this erasure, because a lock can last for years.
    pub(super) async fn delete_resource(&self, erasure: &Erasure) -> Result<(), Obstacle> {
        self.check_no_restore()?;
        let stage = match self.protocols()?.delete(&parse(&erasure.resource)?).await {
            Ok(deletion) => ErasureStage::Deleted(deletion),
            Err(DeletionError::Refused(text)) => ErasureStage::Refused(text),
            Err(DeletionError::Failed(text)) => return Err(Obstacle::transient(text)),
        };
        self.set_stage(erasure, stage).await
    }

    /// Takes one step. The DEKs of all purged erasures must be retired.
    pub(super) async fn advance_erasures(
        &self,
        control: &ControlState,
        goal: &KeyGoal,
        progress: &mut GoalProgress,
    ) -> Result<(), Obstacle> {
        let mut deleted = Vec::new();
        let mut purged = Vec::new();
        for erasure in control.goals.erasures_of(goal) {
            match &erasure.stage {
                ErasureStage::Deleted(deletion) => deleted.push((erasure, deletion)),
                ErasureStage::Purged(deletion, purge) => {
                    purged.push((erasure, deletion.clone(), purge.clone()))
                }
                _ => {}
            }
        }
        if purged.is_empty() {
            return self.purge(deleted, progress).await;
        }
        self.enter(GoalStep::ErasingFiles, progress);
        self.erase_wrappings(control.control_index.unwrap_or_default()).await?;
        let kek = self.node.store.kek().ok_or_else(|| Obstacle::transient("the leader has no KEK"))?;
        for (erasure, deletion, purge) in purged {
            let at = self.node.wall_time();
            self.set_stage(erasure, ErasureStage::Erased { deletion, purge, kek: kek.clone(), at }).await?;
        }
        Ok(())
    }

    async fn purge(
        &self,
        mut deleted: Vec<(&Erasure, &Deletion)>,
        progress: &mut GoalProgress,
    ) -> Result<(), Obstacle> {
        let Some(first) = deleted.iter().map(|(_, deletion)| deletion.at).min() else { return Ok(()) };
        deleted.retain(|(_, deletion)| deletion.at <= first.saturating_add_ms(MAX_SHARING_DELAY_MS));
        // The latest deletion is the last one whose garbage disappears.
        deleted.sort_by_key(|(_, deletion)| std::cmp::Reverse(deletion.at));
        self.enter(GoalStep::CollectingGarbage, progress);
        self.check_no_restore()?;
        if !self.are_collected(&deleted).await? {
            return Ok(());
        }
        self.enter(GoalStep::ErasingFiles, progress);
        self.call_all(&PurgeFiles(Arc::downgrade(&self.node)), &(), "erased its old files").await?;
        // A member may have received an older snapshot between its search and its purge.
        if !self.are_collected(&deleted).await? {
            return Ok(());
        }
        let view = self.cluster_view().await?;
        let purge =
            Purge { index: view.applied, keys: view.control.keys.unretired().map(|(key, _)| key).collect() };
        for (erasure, deletion) in deleted {
            self.set_stage(erasure, ErasureStage::Purged(deletion.clone(), purge.clone())).await?;
        }
        Ok(())
    }

    /// Pauses before it returns false.
    async fn are_collected(&self, deleted: &[(&Erasure, &Deletion)]) -> Result<bool, Obstacle> {
        let began = Instant::now();
        for (_, deletion) in deleted {
            let members = self.search_members(deletion).await?;
            let Some(remains) = first_remains(&members) else { continue };
            tokio::time::sleep(MIN_PAUSE.max(began.elapsed() * PAUSE_FACTOR)).await;
            let usual = millis(2 * self.node.config.gc_retention + CLEANUP_TIME);
            if self.node.wall_time() > UnixMillis::new(deletion.at.unix_ms() + usual) {
                return Err(Obstacle::transient(format!(
                    "{remains}; a failing backup or an open transaction may stop its garbage collection"
                )));
            }
            return Ok(false);
        }
        Ok(true)
    }

    async fn search_members(
        &self,
        deletion: &Deletion,
    ) -> Result<Vec<(NodeName, SearchedReplicas)>, Obstacle> {
        self.call_all(&FindRemains(Arc::downgrade(&self.node)), deletion, "searched its replicas").await
    }

    /// Searches all members and backups again. `finished` is the end of the erasure.
    pub(crate) async fn erasure_evidence(
        &self,
        erasure: &Erasure,
        deletion: &Deletion,
        finished: UnixMillis,
    ) -> Result<ErasureEvidence, ErrorResponse> {
        self.check_no_restore()?;
        let members = self.search_members(deletion).await.map_err(|obstacle| refusal(obstacle.text))?;
        if let Some(remains) = first_remains(&members) {
            return Err(refusal(format!("{remains}; repeat the erasure with --again")));
        }
        let resource = parse(&erasure.resource)?;
        let wanted = WantedRows {
            container: resource.container(),
            spans: resource.fixed_keys(),
            requested_at: Timestamp::from_unix_ms(erasure.origin.at.get()),
            leftovers: &deletion.spans,
            written_until: deletion.at,
            removed_at: Timestamp::from_unix_ms(finished.get()),
        };
        let backups = self.backups.search(&wanted).await?;
        let mut copies = erasure.copies.clone();
        add_copies(&mut copies, self.protocols()?.copies(&resource).await?);
        self.check_no_restore()?;
        Ok(ErasureEvidence { members, backups, copies })
    }
}

fn first_remains(members: &[(NodeName, SearchedReplicas)]) -> Option<String> {
    let found = members.iter().find_map(|(name, searched)| Some((name, searched.remains_in?)));
    let (name, group) = found.filter(|_| !SafetyRule::EraseOldVersions.is_disabled())?;
    Some(format!("{name} still has old versions in group {group}"))
}

fn add_copies(copies: &mut Vec<String>, more: impl IntoIterator<Item = String>) {
    for copy in more {
        if !copies.contains(&copy) {
            copies.push(copy);
        }
    }
}
