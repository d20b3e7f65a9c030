//! Detects members that do not answer.
//!
//! A member can fail, or a link can be cut, while the connection stays open. A call would then wait until its timeout.
//! To avoid that, the node tests its links in the background, and asks the other replicas about a slow leader.

use std::time::Duration;

use elastickv_consensus::CommitState;
use elastickv_sys::periodic;
use elastickv_types::{FullNodeId, GroupId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::Router;
use super::leaders::LeaderCheck;
use super::procedure::{Call, Procedure};
use crate::error::StoreError;

const LINK_TEST_INTERVAL: Duration = Duration::from_secs(1);
const LEADER_SEARCH_INTERVAL: Duration = Duration::from_secs(2);

/// Asks a member which node leads a group.
pub(super) struct FindLeader;

impl Procedure for FindLeader {
    const NAME: &'static str = "group.leader";
    type Request = GroupId;
    type Response = Option<FullNodeId>;

    async fn execute(
        &self,
        Call { router, .. }: Call<'_>,
        id: &GroupId,
    ) -> Result<Self::Response, StoreError> {
        Ok(router.leaders().known_leader(*id))
    }
}

/// Calls one member after the other, so that a cut link is known before a request needs it.
pub(super) async fn test_links(router: Router) {
    let control = router.groups().control().handle();
    for turn in 0_usize.. {
        periodic::sleep(LINK_TEST_INTERVAL).await;
        let members = control.status().membership.members;
        if let Some(&node) = members.keys().nth(turn % members.len().max(1))
            && !router.leaders().unreachable.lock().contains(&node)
            && !answers(&router, node, control.config().election_timeout).await
        {
            suspect_link(&router, node);
        }
    }
}

/// While the control group shows no commit, finds the groups that have no leader with a quorum. Their voters may all
/// answer this node, but not each other.
pub(super) async fn search_leaders(router: Router) {
    let control = router.groups().control().handle();
    loop {
        periodic::sleep(LEADER_SEARCH_INTERVAL).await;
        let is_in_doubt =
            matches!(control.commit_status().state, CommitState::Overdue | CommitState::NoWorkingLeader);
        let mut groups = Vec::new();
        if is_in_doubt {
            groups.extend(router.groups().catalog().groups_in_use().chain([GroupId::CONTROL]));
        }
        let limit = control.config().election_timeout;
        let led = join_all(groups.iter().map(|group| has_leader(&router, *group, limit))).await;
        let leaderless = groups.into_iter().zip(led).filter_map(|(group, is_led)| (!is_led).then_some(group));
        *router.leaders().leaderless.lock() = leaderless.collect();
    }
}

/// A follower still names a leader that has lost its quorum, but that leader does not name itself. A leader that does
/// not answer this node counts only if another voter follows it.
async fn has_leader(router: &Router, group: GroupId, limit: Duration) -> bool {
    let voters = router.voters_of(group);
    let answers =
        join_all(voters.iter().map(|voter| router.call_member(&FindLeader, *voter, &group, limit))).await;
    let denies = |leader| {
        voters.iter().zip(&answers).any(|(voter, answer)| *voter == leader && matches!(answer, Ok(None)))
    };
    let named =
        voters.iter().zip(&answers).filter_map(|(voter, answer)| Some((*voter, (*answer.as_ref().ok()?)?)));
    named
        .filter(|(voter, leader)| *voter != router.me() || voter == leader)
        .any(|(_, leader)| !denies(leader))
}

/// Tests the link to a member again, if it has failed recently.
pub(super) async fn is_still_unreachable(router: &Router, node: FullNodeId) -> bool {
    let limit = router.groups().control().handle().config().election_timeout / 2;
    let is_suspect = router.leaders().unreachable.lock().contains(&node);
    is_suspect && !answers(router, node, limit).await
}

/// Avoids a member until it answers again.
pub(super) fn suspect_link(router: &Router, node: FullNodeId) {
    if !router.leaders().unreachable.lock().insert(node) {
        return;
    }
    let its_router = router.clone();
    router.supervisor().start("link test", async move {
        let router = its_router;
        let limit = router.groups().control().handle().config().election_timeout;
        while !answers(&router, node, limit).await && router.member(node).is_some() {
            sleep(limit / 4).await;
        }
        router.leaders().unreachable.lock().remove(&node);
    });
}

/// Waits until a node that was asked as the leader counts as lost. It may have failed without closing its
/// connections.
pub(super) async fn leader_lost(
    router: &Router,
    id: GroupId,
    leader: FullNodeId,
    is_lost: impl Fn(LeaderCheck) -> bool,
) {
    let control = router.groups().control().handle();
    if id == GroupId::CONTROL {
        return control.wait_for_leader_change(leader).await;
    }
    // After a regular transfer of the leadership, the answer arrives during the first pause.
    let pause = control.config().election_timeout;
    loop {
        sleep(pause).await;
        let last = router.leaders().checks.lock().entry((id, leader)).or_default().clone();
        let mut last = last.lock().await;
        if last.is_none_or(|(at, _)| at.elapsed() > pause / 2) {
            let check = check_leader(router, id, leader).await;
            *last = Some((Instant::now(), check));
        }
        if last.is_some_and(|(_, check)| is_lost(check)) {
            return;
        }
    }
}

/// Whether a member answers a trivial call in time.
async fn answers(router: &Router, node: FullNodeId, limit: Duration) -> bool {
    let answer = router.call_member(&FindLeader, node, &GroupId::CONTROL, limit).await;
    if matches!(answer, Ok(Some(_))) && node != router.me() {
        *router.leaders().control_leader_heard.lock() = Some(Instant::now());
    }
    answer.is_ok()
}

/// Asks all replicas of a group for its leader, and records what they say.
async fn check_leader(router: &Router, id: GroupId, leader: FullNodeId) -> LeaderCheck {
    let limit = router.groups().control().handle().config().election_timeout / 2;
    let ask = |node| router.call_member(&FindLeader, node, &id, limit);
    let others = router.leaders().other_replicas(id).into_iter().filter(|node| *node != leader);
    let (own, others) = tokio::join!(ask(leader), join_all(others.map(ask)));
    if own.is_err() {
        suspect_link(router, leader);
    }
    let mut named = others.into_iter().flatten().chain([router.leaders().known_leader(id)]).flatten();
    let successor = named.find(|named| *named != leader);
    if successor.is_some() {
        router.leaders().note_wrong_leader(id, leader, successor);
    }
    LeaderCheck { is_replaced: successor.is_some(), is_silent: own.is_err() }
}
