//! Lets a node give up the leadership of all its groups while it is unfit to lead (ADR 70).
//!
//! Any part of the node can report an obstacle with [`Hosting::set_obstacle`]. The balancer then gives the node no
//! work. For each group that the node leads, it asks the other voters for their obstacles. It transfers the leadership
//! only to a voter that is in a better state. So the leadership never moves back and forth between unfit nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{GroupHandle, LeaderTransferError};
use elastickv_fsm::ReplicaState;
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerError;
use elastickv_types::FullNodeId;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{HostedReplica, Hosting};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A voter that does not report its obstacles within this time is not chosen.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a node should not lead. The variants are ordered from the mildest to the most severe.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display, Serialize, Deserialize,
)]
pub enum LeadershipObstacle {
    #[display("its clock is far from the clocks of the voters")]
    WrongClock,
    #[display("its writer for Redis, DynamoDB, SQS or S3 has failed")]
    FailedWriter,
    #[display("its disk is slow")]
    SlowDisk,
    #[display("it cannot read some of its files")]
    FailingReads,
    #[display("its disk is full")]
    FullDisk,
    #[display("it does not know the cluster's time")]
    UnknownTime,
    #[display("it is draining")]
    Draining,
}

impl LeadershipObstacle {
    /// Whether the node starts no elections and declines transfers. Otherwise, such a leader is better than no leader.
    fn forbids_election(self) -> bool {
        match self {
            Self::WrongClock
            | Self::FailedWriter
            | Self::SlowDisk
            | Self::FailingReads
            | Self::FullDisk
            | Self::UnknownTime => false,
            Self::Draining => true,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Obstacles(pub watch::Sender<BTreeSet<LeadershipObstacle>>);

pub(super) fn is_electable(obstacles: &BTreeSet<LeadershipObstacle>) -> bool {
    !obstacles.iter().any(|obstacle| obstacle.forbids_election())
}

impl Procedure for Obstacles {
    const NAME: &'static str = "hosting.obstacle";
    type Request = ();
    type Response = Option<LeadershipObstacle>;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<Self::Response, StoreError> {
        Ok(self.0.borrow().last().copied())
    }
}

impl Hosting {
    /// Adds or removes an obstacle. It also applies to replicas that start later.
    pub fn set_obstacle(&self, obstacle: LeadershipObstacle, is_present: bool) {
        self.obstacles.0.send_if_modified(|all| {
            let has_changed = if is_present { all.insert(obstacle) } else { all.remove(&obstacle) };
            if has_changed {
                self.replicas().iter().for_each(|replica| replica.handle().set_electable(is_electable(all)));
            }
            has_changed
        });
    }

    /// The most severe obstacle of this node.
    pub fn obstacle(&self) -> Option<LeadershipObstacle> {
        self.obstacles.0.borrow().last().copied()
    }

    /// The most severe obstacle of a member.
    pub(crate) async fn obstacle_of(
        &self,
        node: FullNodeId,
    ) -> Result<Option<LeadershipObstacle>, StoreError> {
        self.store.call_member(&*self.obstacles, node, &(), ANSWER_TIMEOUT).await
    }

    pub(super) async fn follow_disk_problems(self: Arc<Self>) {
        loop {
            let is_slow = self.slow_sync().is_some() && !SafetyRule::SlowDiskStepDown.is_disabled();
            self.set_obstacle(LeadershipObstacle::SlowDisk, is_slow);
            let has_lost_keys =
                |hosted: &Arc<HostedReplica>| hosted.handle().replica().damaged_files().has_lost_keys;
            let cannot_read = self.read_problem().is_some() || self.replicas().iter().any(has_lost_keys);
            let steps_down = cannot_read && !SafetyRule::FailingReadsStepDown.is_disabled();
            self.set_obstacle(LeadershipObstacle::FailingReads, steps_down);

            periodic::sleep(CHECK_INTERVAL).await;
        }
    }

    /// The node stays ready, because it still serves the other protocols, and forwards to other leaders. `doctor` and
    /// the metrics show the failure as that of a worker.
    pub(super) async fn follow_writer_failures(self: Arc<Self>) {
        let mut failures = self.store.executors().writer_failures();
        while failures.wait_for(|all| !all.is_empty()).await.is_ok() {
            self.set_obstacle(LeadershipObstacle::FailedWriter, true);
            let worker = self.store.supervisor().worker("writers");
            let first_failure = || failures.borrow().values().next().copied();
            while let Some(failure) = first_failure() {
                worker.record_round::<()>(Err(WorkerError::permanent(failure)));
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            self.set_obstacle(LeadershipObstacle::FailedWriter, false);
        }
    }

    pub(super) async fn step_down_while_unfit(self: Arc<Self>) {
        let mut changes = self.obstacles.0.subscribe();
        while changes.wait_for(|all| !all.is_empty()).await.is_ok() {
            // If the others are as slow, they notice it a moment later. And the callers of a failed writer must get their
            // answers first. Otherwise, they would repeat the harmful request on the next leader.
            if matches!(
                self.obstacle(),
                Some(
                    LeadershipObstacle::SlowDisk
                        | LeadershipObstacle::FailingReads
                        | LeadershipObstacle::FailedWriter
                )
            ) {
                tokio::time::sleep(2 * CHECK_INTERVAL).await;
            }
            // A drain transfers the leaderships itself, because it reports the results.
            if let Some(own) = self.obstacle().filter(|own| *own != LeadershipObstacle::Draining) {
                let replicas = self.replicas();
                let led = replicas.iter().map(|replica| replica.handle()).filter(|group| group.is_leader());
                join_all(led.map(|group| self.step_down(group, own))).await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn step_down(&self, handle: &GroupHandle, own: LeadershipObstacle) {
        let group = handle.id().get();
        match handle.transfer_to_first(&self.successors(handle, own).await).await {
            Ok(to) => tracing::warn!(group, %to, "this node handed over the leadership, because {own}"),
            Err(LeaderTransferError::NoCandidate) => {}
            Err(error) => tracing::warn!(group, %error, "this node could not step down, although {own}"),
        }
    }

    /// The voters that are better leaders than this node. The best one comes first.
    async fn successors(&self, group: &GroupHandle, own: LeadershipObstacle) -> Vec<FullNodeId> {
        let progress = group.status().progress;
        let mut candidates = group.transfer_candidates();
        candidates
            .retain(|node| progress.iter().any(|member| member.id == *node && group.is_current(member)));
        let ask = |&node: &FullNodeId| async move {
            let obstacle = self.obstacle_of(node).await.ok()?;
            let is_harmless =
                obstacle == Some(LeadershipObstacle::SlowDisk) && self.is_stalled_beside(node).await;
            Some((node, obstacle.filter(|_| !is_harmless)))
        };
        let mut fitter: BTreeMap<_, _> =
            join_all(candidates.iter().map(ask)).await.into_iter().flatten().collect();
        fitter.retain(|_, obstacle| *obstacle != Some(own));
        // A commit needs space on a majority. Without it, a leader with space would accept puts until the other voters
        // have used up their reserves, and then even deletes would fail. Likewise, a successor that needs a slow disk for
        // its commits is no faster, and may not even get that vote in time.
        let is_minority = |voters: &BTreeSet<FullNodeId>| {
            voters.iter().filter(|voter| fitter.contains_key(voter)).count() <= voters.len() / 2
        };
        let needs_majority = matches!(own, LeadershipObstacle::FullDisk | LeadershipObstacle::SlowDisk);
        if needs_majority && group.status().membership.voters.iter().any(is_minority) {
            return Vec::new();
        }
        // The balancer would take the leadership away from a replica that is leaving.
        let catalog = self.store.groups().catalog();
        let is_leaving =
            |node| catalog.replica(group.id(), node).is_some_and(|it| it.state == ReplicaState::Leaving);
        candidates.retain(|node| fitter.get(node).is_some_and(|it| *it < Some(own)) && !is_leaving(*node));
        candidates.sort_by_key(|node| fitter.get(node).copied());
        candidates
    }
}
