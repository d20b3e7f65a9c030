//! The steps of an erasure, and its receipt (ADR 116).

mod replicas;
mod resource;

use std::time::Duration;

use elastickv_backup::{BackupFinding, BackupState, ContainerKind, WantedRows};
use elastickv_fsm::{
    ControlState, Deletion, Erasure, ErasureStage, KeyGoal, MAX_ERASURES, Purge, UnixMillis, UpkeepChange,
};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{NodeName, Span, Timestamp, millis};
use tokio::time::Instant;

use self::replicas::{FindRemains, PurgeFiles, SearchedReplicas};
pub use self::resource::{DeletionError, ErasableData, ErasedResource};
use crate::driver::GoalProgress;
use crate::{GoalStep, KeyChangeError, KeyDriver, Obstacle};

/// If the resource has data after this many deletions, clients still write to it.
const MAX_ATTEMPTS: usize = 5;
const MAX_COPIES: usize = 32;
/// The pause after a search for old versions is this many times as long as the search.
const PAUSE_FACTOR: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// Stored responses and the chunks of S3 outlive a deletion by minutes, and only then become garbage.
const CLEANUP_TIME: Duration = Duration::from_secs(30 * 60);

/// What an erasure would do now.
#[derive(Debug)]
pub struct ErasurePlan {
    pub exists: bool,
    pub copies: Vec<String>,
}

/// The checks that a receipt repeats each time.
#[derive(Debug)]
pub struct ErasureEvidence {
    pub members: Vec<(NodeName, SearchedReplicas)>,
    pub backups: Vec<BackupFinding>,
    /// Those at the request, and the current ones.
    pub copies: Vec<String>,
}

fn refusal(text: impl Into<String>) -> KeyChangeError {
    DeletionError::Refused(text.into()).into()
}

impl KeyDriver {
    fn protocols(&self) -> Result<&dyn ErasableData, KeyChangeError> {
        self.protocols.as_deref().ok_or_else(|| refusal("the leader does not serve the protocols"))
    }

    /// A restore can bring the rows back, and keeps garbage collection waiting.
    fn check_no_restore(&self) -> Result<(), KeyChangeError> {
        if BackupState::of(&self.store)?.is_restoring() || self.backups.is_recovering() {
            return Err(refusal("a restore or a recovery is running, and may bring the data back"));
        }
        Ok(())
    }

    pub async fn last_erasure(&self, resource: &str) -> Result<Option<Erasure>, KeyChangeError> {
        resource.parse::<ErasedResource>()?;
        Ok(self.cluster_view().await?.control.goals.erasure_of(resource).cloned())
    }

    pub async fn resource_exists(&self, resource: &str) -> Result<bool, KeyChangeError> {
        Ok(self.protocols()?.exists(&resource.parse()?).await?)
    }

    /// The preview and the request use the same checks.
    pub async fn plan_erasure(&self, resource: &str) -> Result<ErasurePlan, KeyChangeError> {
        let resource = resource.parse()?;
        let control = self.control_state();
        if !control.is_encryption_complete() {
            return Err(refusal("an erasure needs a fully encrypted cluster; run `encryption enable`"));
        }
        self.check_no_restore()?;
        let protocols = self.protocols()?;
        protocols.check_erasable(&resource).await?;
        Ok(ErasurePlan { exists: protocols.exists(&resource).await?, copies: self.copies(&resource).await? })
    }

    pub(crate) async fn new_erasure(
        &self,
        control: &ControlState,
        goal: &KeyGoal,
        resource: String,
    ) -> Result<Erasure, KeyChangeError> {
        if control.goals.erasures_of(goal).filter(|other| other.resource != resource).count() >= MAX_ERASURES
        {
            return Err(refusal(format!("the goal has {MAX_ERASURES} erasures; wait until it has ended")));
        }
        let ErasurePlan { exists, mut copies } = self.plan_erasure(&resource).await?;
        let earlier = control.goals.erasure_of(&resource);
        // These copies were known from a definition that is now deleted.
        if matches!(
            resource.parse::<ErasedResource>()?.container(),
            Some((ContainerKind::Queue | ContainerKind::Bucket, _))
        ) {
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
    async fn set_stage(&self, before: &Erasure, stage: ErasureStage) -> Result<(), KeyChangeError> {
        let _changing = self.changing.lock().await;
        if self.cluster_view().await?.control.goals.erasure_of(&before.resource) == Some(before) {
            self.save(UpkeepChange::Erasure(Box::new(Erasure { stage, ..before.clone() }))).await?;
        }
        Ok(())
    }

    /// The copies in the cluster that its definitions show.
    async fn copies(&self, resource: &ErasedResource) -> Result<Vec<String>, KeyChangeError> {
        let Some((kind, name)) = resource.container() else { return Ok(self.boundaries(resource)) };
        let mut copies = self.protocols()?.copies(kind, name).await?;
        if copies.len() > MAX_COPIES {
            let more = copies.drain(MAX_COPIES..).count();
            copies.push(format!("{more} more"));
        }
        Ok(copies)
    }

    /// A range can begin at a key of a gRPC client. The keys of the other protocols have no names at such places.
    fn boundaries(&self, resource: &ErasedResource) -> Vec<String> {
        let ErasedResource::Prefix(prefix) = resource else { return Vec::new() };
        let catalog = self.store.groups().catalog();
        let is_inside = |start: &[u8]| start.starts_with(prefix.as_bytes()) && start.len() > prefix.len();
        let has_boundary = catalog.ranges().any(|range| is_inside(&range.span.start));
        let text = "the range boundaries, which had names of its keys; run `range merge`, and erase it again";
        Vec::from_iter(has_boundary.then(|| text.to_owned()))
    }

    /// A refusal ends only this erasure, because a lock can last for years.
    pub(crate) async fn delete_resource(&self, erasure: &Erasure) -> Result<(), KeyChangeError> {
        self.check_no_restore()?;
        let stage = match self.delete(self.protocols()?, &erasure.resource.parse()?).await {
            Ok(deletion) => ErasureStage::Deleted(deletion),
            Err(DeletionError::Refused(text)) => ErasureStage::Refused(text),
            Err(error) => return Err(error.into()),
        };
        self.set_stage(erasure, stage).await
    }

    async fn delete(
        &self,
        protocols: &dyn ErasableData,
        resource: &ErasedResource,
    ) -> Result<Deletion, DeletionError> {
        protocols.check_erasable(resource).await?;
        for _ in 0..MAX_ATTEMPTS {
            let spans = protocols.delete(resource).await?;
            let at = self.store.kv().timestamp_for(&[Span::ALL]).await?;
            if !protocols.exists(resource).await? {
                return Ok(Deletion { at, spans });
            }
        }
        Err(DeletionError::Refused("clients still write to it; stop them, or revoke their grants".to_owned()))
    }

    /// The DEKs of the erasures must be retired, and erased from all files.
    pub(crate) async fn end_erasures(&self, purged: &[&Erasure]) -> Result<(), Obstacle> {
        let kek = self.store.kek().ok_or_else(|| Obstacle::transient("the leader has no KEK"))?;
        for erasure in purged {
            if let ErasureStage::Purged(deletion, purge) = erasure.stage.clone() {
                let at = self.wall_time();
                self.set_stage(erasure, ErasureStage::Erased { deletion, purge, kek: kek.clone(), at })
                    .await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn purge(
        &self,
        deleted: &[(&Erasure, &Deletion)],
        progress: &mut GoalProgress,
    ) -> Result<(), Obstacle> {
        self.enter(GoalStep::CollectingGarbage, progress);
        self.check_no_restore()?;
        if !self.are_collected(deleted).await? {
            return Ok(());
        }
        self.enter(GoalStep::ErasingFiles, progress);
        self.call_all(&PurgeFiles(self.me.clone()), &(), "erased its old files").await?;
        // A member may have received an older snapshot between its search and its purge.
        if !self.are_collected(deleted).await? {
            return Ok(());
        }
        let view = self.cluster_view().await?;
        let purge =
            Purge { index: view.applied, keys: view.control.keys.unretired().map(|(key, _)| key).collect() };
        for (erasure, deletion) in deleted {
            self.set_stage(erasure, ErasureStage::Purged((*deletion).clone(), purge.clone())).await?;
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
            let usual = millis(2 * self.gc_retention + CLEANUP_TIME);
            if self.wall_time() > UnixMillis::new(deletion.at.unix_ms() + usual) {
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
        self.call_all(&FindRemains(self.me.clone()), deletion, "searched its replicas").await
    }

    /// Searches all members and backups again. `finished` is the end of the erasure.
    pub async fn erasure_evidence(
        &self,
        erasure: &Erasure,
        deletion: &Deletion,
        finished: UnixMillis,
    ) -> Result<ErasureEvidence, KeyChangeError> {
        self.check_no_restore()?;
        let members = self.search_members(deletion).await.map_err(|obstacle| refusal(obstacle.text))?;
        if let Some(remains) = first_remains(&members) {
            return Err(refusal(format!("{remains}; repeat the erasure with --again")));
        }
        let resource: ErasedResource = erasure.resource.parse()?;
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
        add_copies(&mut copies, self.copies(&resource).await?);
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
