//! What all work of this crate shares: the node, its calls to other groups, and the changes of the replicated state.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::mem::DropGuard;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use elastickv_access::OpenEntry;
use elastickv_fsm::{CatalogCommand, Command, CommandAnswer, record};
use elastickv_kek::Kek;
use elastickv_ranges::Balancer;
use elastickv_repository::{Backup, BackupError, Location, RecoveryKey, Repository, Result};
use elastickv_store::{Procedure, Store};
use elastickv_sys::files::SharedFiles;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::Worker;
use elastickv_types::{ClusterId, GroupId, LogIndex, NodeName, Timestamp};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::formats::RowFormats;
use crate::jobs::FollowedJobs;
use crate::restore::{Downloads, PlanCache};
use crate::retry::{FIRST_RETRY_PAUSE, group_unavailable, unavailable};
use crate::state::BackupState;
use crate::target::{BackupRef, JobId};

type OpenRepository = dyn Fn(&Location) -> Result<Repository> + Send + Sync;

#[derive(derive_more::Debug)]
#[debug("BackupParts")]
pub struct BackupParts {
    pub store: Store,
    pub balancer: Arc<Balancer>,
    pub node: NodeName,
    pub cluster_id: Box<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    /// `None` on a node without encryption.
    pub kek: Box<dyn Fn() -> Option<Kek> + Send + Sync>,
    /// The recovery keys in the settings of this node.
    pub recovery_keys: Box<dyn Fn() -> Vec<RecoveryKey> + Send + Sync>,
    pub compresses: bool,
    pub formats: Box<dyn RowFormats>,
    pub open_repository: Box<OpenRepository>,
    pub files: SharedFiles,
    /// A restore keeps its download here.
    pub data_dir: PathBuf,
}

#[derive(derive_more::Debug)]
#[debug("Backups")]
pub struct Backups {
    pub(crate) parts: BackupParts,
    /// The backups that this node has used last. Opening a backup may need a KMS.
    pub(crate) opened: Mutex<VecDeque<(BackupRef, Arc<Backup>)>>,
    pub(crate) jobs: Arc<FollowedJobs>,
    pub(crate) downloads: Downloads,
    pub(crate) plan_cache: Mutex<Option<Arc<PlanCache>>>,
    /// Plans run one at a time, because each replaces the downloads of the previous one.
    pub(crate) planning: tokio::sync::Mutex<()>,
    /// The effects of the last restore contain names, so they are not in the state.
    pub(crate) last_effects: Mutex<(JobId, Vec<String>)>,
    /// The entries of the journal for the expired backups that this leader is deleting, by id.
    pub(crate) deletions: Mutex<BTreeMap<String, OpenEntry>>,
    /// Locked during a change of the state.
    saving: tokio::sync::Mutex<()>,
    /// Gets a signal after each change of the state by this node.
    pub(crate) changes: watch::Sender<()>,
}

impl Backups {
    pub(crate) fn new(parts: BackupParts) -> Self {
        Self {
            parts,
            opened: Mutex::default(),
            jobs: Arc::default(),
            downloads: Downloads::default(),
            plan_cache: Mutex::default(),
            planning: tokio::sync::Mutex::default(),
            last_effects: Mutex::default(),
            deletions: Mutex::default(),
            saving: tokio::sync::Mutex::default(),
            changes: watch::Sender::default(),
        }
    }

    pub(crate) fn store(&self) -> &Store {
        &self.parts.store
    }

    pub(crate) fn kek(&self) -> Option<Kek> {
        (self.parts.kek)()
    }

    pub(crate) fn worker(&self, name: &'static str) -> Worker {
        self.store().groups().control().handle().worker(name)
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.store().groups().control().clock().wall_time()
    }

    /// Rounds up, because a timestamp can lie within a millisecond.
    pub(crate) fn time_between(now: Timestamp, due: Timestamp) -> Duration {
        Duration::from_millis((due.unix_ms() + 1).saturating_sub(now.unix_ms()))
    }

    pub(crate) fn cluster_id(&self) -> Result<ClusterId> {
        (self.parts.cluster_id)().ok_or_else(|| unavailable("this node belongs to no cluster"))
    }

    /// Names this node in an error, because the nodes may have different credentials, files and KEKs.
    pub(crate) fn here(&self, error: BackupError) -> BackupError {
        error.context(format!("on {}", self.parts.node))
    }

    /// Calls the leader of a group. The errors of the store are transient, unless the procedure says otherwise.
    pub(crate) async fn call<T, P: Procedure<Response = Result<T>>>(
        &self,
        procedure: &P,
        group: GroupId,
        request: &P::Request,
        time_limit: Duration,
    ) -> Result<T> {
        let control = self.store().groups().control().handle();
        let given_up =
            control.wait_for_state(|state| state.catalog.hosted_groups().all(|hosted| hosted != group));
        tokio::select! {
            biased;
            answer = self.store().call_group(procedure, group, request, time_limit) => {
                answer.map_err(|error| group_unavailable(group, error))?
            }
            Ok(()) = given_up => Err(group_unavailable(group, "it has no replicas")),
        }
    }

    pub(crate) fn state(&self) -> Result<BackupState> {
        BackupState::of(self.store())
    }

    /// Changes the state. This node must lead the control group.
    pub(crate) async fn update<T>(&self, change: impl FnOnce(&mut BackupState) -> Result<T>) -> Result<T> {
        let _saving = self.saving.lock().await;
        let (index, before) = self.newest_state().await?;
        let mut before = before?;
        // The observation is saved only with another change. Until then, each call repeats it.
        if !SafetyRule::ObservedRetention.is_disabled()
            && let Some(period) = self.store().groups().control().clock().observed_period()
        {
            before.observe(period);
        }
        let mut state = before.clone();
        let output = change(&mut state)?;
        if state != before {
            self.propose_state(index, &state).await?;
        }
        Ok(output)
    }

    /// Replaces the state with an empty one if it cannot be decoded. Returns whether it has done so.
    pub(crate) async fn discard_undecodable_state(&self) -> Result<bool> {
        let _saving = self.saving.lock().await;
        let (index, Err(_)) = self.newest_state().await? else { return Ok(false) };
        self.propose_state(index, &BackupState::default()).await?;
        tracing::warn!("discarded a backup state that could not be decoded");
        Ok(true)
    }

    /// Like [`BackupState::with_index`], but includes all acknowledged changes.
    pub(crate) async fn newest_state(&self) -> Result<(Option<LogIndex>, Result<BackupState>)> {
        self.store().groups().control().handle().wait_for_acknowledged_writes().await.map_err(unavailable)?;
        Ok(BackupState::with_index(self.store()))
    }

    /// Fails unless `expected` is still the index of the last change.
    async fn propose_state(&self, expected: Option<LogIndex>, state: &BackupState) -> Result<()> {
        // The proposal may take effect even if it fails, or if the caller is cancelled.
        let _announce = DropGuard::new((), |()| self.changes.send_replace(()));
        let command =
            Command::Catalog(CatalogCommand::SaveBackups { expected, state: record::encode(state) });
        match self.store().groups().control().propose(&command).await.map_err(unavailable)? {
            CommandAnswer::Ranges(answer) => answer.map(drop).map_err(unavailable),
            _ => Err(unavailable("the state of backups was not saved")),
        }
    }

    /// Like [`Self::update`], for a change that cannot fail.
    pub(crate) async fn save(&self, change: impl FnOnce(&mut BackupState)) -> Result<()> {
        self.update(|state| {
            change(state);
            Ok(())
        })
        .await
    }

    /// Waits until this node has changed the state so that `condition` holds. An undecodable state also ends the wait.
    pub(crate) async fn wait_for_state(&self, condition: impl Fn(BackupState) -> bool) {
        // The result locks the channel, and a cancelled `update` sends on it. So it must not reach a `select!`.
        drop(self.changes.subscribe().wait_for(|()| self.state().map_or(true, &condition)).await);
    }

    /// Waits until this node leads the control group and has its current state.
    pub(crate) async fn wait_until_ready(&self) {
        while self.store().groups().control().wait_for_leadership().await.is_err() {
            tokio::time::sleep(FIRST_RETRY_PAUSE).await;
        }
    }
}
