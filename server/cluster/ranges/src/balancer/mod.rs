//! The balancer works on the leader of the control group.
//!
//! In each round, it surveys the members, continues the work that the catalog records, and starts the actions of the
//! planner. All work is recorded in the catalog before it starts. So a new leader continues where the old one stopped.

mod activities;
mod assessment;
mod assignment;
mod lost_groups;
mod manual;
mod moves;
mod observer;
mod planning;
mod recovery;
mod replicas;
mod status;
mod survey;
mod tasks;

use std::collections::BTreeSet;
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use elastickv_consensus::{GroupError, GroupHandle};
use elastickv_fsm::{Catalog, CatalogCommand, Command, CommandAnswer, RangeChange};
use elastickv_store::{Store, StoreError};
use elastickv_types::{GroupId, Term};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::RangesError;
use crate::mover::Mover;
use crate::report::{LocalNode, Reporter};
use crate::statistics::{ClusterLoad, RangeStatistics};
use activities::ProgressTable;
use observer::Observer;
use planning::Holds;
use tasks::Tasks;

pub use activities::{Activity, ActivityKind};
pub use assessment::{Assessment, DamagedGroup, DoubtfulTransaction, LostWrites};
pub use manual::{DEFAULT_SETTINGS, MoveTarget};
pub use status::{GroupPlacement, NodePlacement, PlacementStatus, ReplicaPlacement, UsageTotals};
pub use survey::{NodeState, Survey};

const HEARTBEATS_PER_IDLE_ROUND: u32 = 6;

#[derive(Debug)]
pub struct Balancer {
    parts: Arc<BalancerParts>,
    leader: Mutex<Option<Arc<ControlLeader>>>,
}

/// What outlives a term.
#[derive(Debug)]
struct BalancerParts {
    store: Store,
    reporter: Arc<Reporter>,
    /// Starts the next round early.
    wake: Notify,
    finished_tasks: AtomicU64,
    failed_tasks: AtomicU64,
}

/// The balancer during one term in which this node leads the control group.
#[derive(derive_more::Debug)]
#[debug("ControlLeader(term {term})")]
pub struct ControlLeader {
    parts: Arc<BalancerParts>,
    term: Term,
    observer: Observer,
    tasks: Mutex<Tasks>,
    holds: Mutex<Holds>,
    progress: Mutex<ProgressTable>,
    /// Locked during a recovery. No move begins meanwhile.
    recovery: tokio::sync::RwLock<()>,
}

#[derive(Clone, Debug)]
pub struct BalancerMetrics {
    pub finished_tasks: u64,
    pub failed_tasks: u64,
    /// The keys in the measured ranges that this node leads. Asking for the metrics keeps the measurement running.
    pub led_keys: u64,
}

impl Balancer {
    /// Until the next call or the end of the term, the leaders and the replicas of these groups move only for a repair or
    /// a drain. Does nothing unless this node leads the control group.
    pub async fn keep_in_place(&self, groups: BTreeSet<GroupId>) {
        if let Ok(leader) = self.leader().await {
            leader.holds.lock().restoring = groups;
        }
    }

    /// Registers the procedures of this crate, and starts its tasks. Every node must call this.
    pub fn start(store: &Store, node: Arc<dyn LocalNode>) -> Arc<Self> {
        let (mover, statistics) = (Mover::register(store), RangeStatistics::start(store));
        let reporter = Arc::new(Reporter { node, mover, statistics });
        store.register(reporter.clone());
        store.register(Arc::new(replicas::MembershipSteps));
        store.register(Arc::new(assessment::Inspect(reporter.node.clone())));
        store.register(Arc::new(recovery::ForceMembership));
        store.register(Arc::new(recovery::ReplaceLostVote));
        store.register(Arc::new(assignment::ReadOwnership));
        let (wake, finished_tasks, failed_tasks) = Default::default();
        let parts = BalancerParts { store: store.clone(), reporter, wake, finished_tasks, failed_tasks };
        let balancer = Arc::new(Self { parts: Arc::new(parts), leader: Mutex::default() });
        let running = balancer.clone();
        balancer.parts.control().while_leading("balancer", move || running.clone().run());
        balancer
    }

    pub async fn cluster_load(&self) -> ClusterLoad {
        self.parts.reporter.statistics.cluster_load(&self.parts.store).await
    }

    /// Fails unless this node leads the control group.
    pub async fn leader(&self) -> Result<Arc<ControlLeader>, RangesError> {
        let term = self.parts.control().wait_until_ready_to_lead().await?;
        let mut current = self.leader.lock();
        current.take_if(|leader| leader.term < term);
        Ok(current.get_or_insert_with(|| ControlLeader::new(self.parts.clone(), term)).clone())
    }

    pub fn metrics(&self) -> BalancerMetrics {
        BalancerMetrics {
            finished_tasks: self.parts.finished_tasks.load(Ordering::Relaxed),
            failed_tasks: self.parts.failed_tasks.load(Ordering::Relaxed),
            led_keys: self.parts.reporter.statistics.ranges().iter().map(|range| range.keys).sum(),
        }
    }

    async fn run(self: Arc<Self>) {
        let BalancerParts { store, wake, .. } = &*self.parts;
        let heartbeat = self.parts.control().config().heartbeat;
        let worker = self.parts.control().worker("balancer");
        let mut pause = heartbeat;
        let _forget_term = DropGuard::new((), |()| drop(self.leader.lock().take()));
        while !store.is_stopping() {
            // A change is usually followed by another one, so the rounds slow down gradually.
            pause = match tokio::time::timeout(pause, wake.notified()).await {
                Ok(()) => heartbeat,
                Err(_) => (pause + heartbeat / 2).min(heartbeat * HEARTBEATS_PER_IDLE_ROUND),
            };
            let catalog = store.groups().catalog();
            if catalog.placement.is_some() || !catalog.groups.is_empty() {
                worker.record_round(self.round().await);
            }
        }
    }

    async fn round(&self) -> Result<(), RangesError> {
        let leader = self.leader().await?;
        leader.during_term(leader.round()).await
    }
}

impl BalancerParts {
    fn control(&self) -> &GroupHandle {
        self.store.groups().control().handle()
    }
}

impl ControlLeader {
    fn new(parts: Arc<BalancerParts>, term: Term) -> Arc<Self> {
        Arc::new(Self {
            observer: Observer::new(parts.clone()),
            parts,
            term,
            tasks: Default::default(),
            holds: Default::default(),
            progress: Default::default(),
            recovery: Default::default(),
        })
    }

    /// The catalog as this node has applied it.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.parts.store.groups().catalog()
    }

    /// Describes the cluster. All answers of members are newer than this call.
    pub async fn survey(&self) -> Result<Arc<Survey>, RangesError> {
        self.observer.survey().await
    }

    /// Like [`Self::survey`], but also waits for the members that have not answered recently.
    pub async fn complete_survey(&self) -> Result<Survey, RangesError> {
        self.observer.collect(self.call_timeout()).await
    }

    fn heartbeat(&self) -> Duration {
        self.parts.control().config().heartbeat
    }

    fn call_timeout(&self) -> Duration {
        self.parts.control().config().longest_election_timeout()
    }

    async fn round(self: &Arc<Self>) -> Result<(), RangesError> {
        let survey = self.survey().await?;
        self.track_progress(&survey);
        self.conclude_abandoned_moves(&survey);
        self.continue_replica_changes(&survey);
        self.give_up_lost_groups(&survey);
        self.start_planned_actions(&survey).await;
        Ok(())
    }

    /// Cancels `work` when the term ends.
    async fn during_term<T>(
        &self,
        work: impl Future<Output = Result<T, RangesError>>,
    ) -> Result<T, RangesError> {
        let term_ended = async {
            while self.parts.store.leading_term() == Some(self.term) {
                tokio::time::sleep(self.heartbeat()).await;
            }
        };
        tokio::select! {
            result = work => result,
            () = term_ended => Err(GroupError::NotLeader { leader: self.parts.control().leader() }.into()),
        }
    }

    async fn propose(&self, command: CatalogCommand) -> Result<RangeChange, RangesError> {
        match self.parts.store.groups().control().propose(&Command::Catalog(command)).await? {
            CommandAnswer::Ranges(answer) => Ok(answer?),
            _ => Err(StoreError::outcome_unknown().into()),
        }
    }
}
