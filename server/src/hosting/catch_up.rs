//! After a start, a node is ready only when its replicas have caught up with their leaders (ADR 94).

use std::time::Duration;

use elastickv_fsm::ReplicaState;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::GroupId;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::Hosting;
use super::catalog::CommittedIndex;

/// A replica has caught up if it reaches the commit index of its leader within this time.
const MAX_LAG: Duration = Duration::from_secs(1);
/// How long a group without a quorum delays a node whose replica is still opening. That replica may complete the quorum.
const OPENING_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Hosting {
    pub(crate) async fn wait_until_caught_up(&self) {
        // The control group comes first, because its catalog lists the other replicas.
        self.wait_for_replica(GroupId::CONTROL).await;
        join_all(self.select(|group, _| Some(group)).into_iter().map(|group| self.wait_for_replica(group)))
            .await;
    }

    pub fn catching_up(&self) -> Option<GroupId> {
        self.catching_up.lock().first().copied()
    }

    async fn wait_for_replica(&self, group: GroupId) {
        self.catching_up.lock().insert(group);
        let began = Instant::now();
        while self.is_behind(group, began).await {
            sleep(RETRY_DELAY).await;
        }
        self.catching_up.lock().remove(&group);
    }

    async fn is_behind(&self, group: GroupId, began: Instant) -> bool {
        let control = self.control.handle();
        let committed = || {
            self.store.call_group(&CommittedIndex, group, &(), control.config().longest_election_timeout())
        };
        if self.opening().contains(&group) {
            return began.elapsed() < OPENING_TIMEOUT || committed().await.is_ok();
        }
        let is_active = self
            .store
            .groups()
            .catalog()
            .replica(group, control.me())
            .is_some_and(|own| own.state == ReplicaState::Active);
        let is_needed =
            (is_active || group == GroupId::CONTROL) && !SafetyRule::CatchUpBeforeReady.is_disabled();
        let Some(replica) = self.replica(group).filter(|_| is_needed) else { return false };
        match committed().await {
            Ok(index) => timeout(MAX_LAG, replica.handle().wait_applied(index)).await.is_err(),
            // The node can still serve all other data groups.
            Err(_) => group == GroupId::CONTROL || replica.handle().has_quorum(),
        }
    }
}
