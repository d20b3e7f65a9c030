//! A new cluster has no earlier build to return to, so its founders raise the cluster version themselves (ADR 74).

use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::SupportedVersions;
use elastickv_lifecycle::{GateProblem, Operations, RaiseVersionError};
use tokio::time::{Instant, sleep};

use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Afterwards, the cluster is no longer new, and only an operator raises its version.
const TIME_LIMIT: Duration = Duration::from_secs(60);

pub(super) async fn raise(node: Arc<Node>, operations: Arc<Operations>) {
    let newest = SupportedVersions::of_this_build().newest;
    let control = node.control_group();
    while control.member(node.me()).is_none() {
        sleep(POLL_INTERVAL).await;
    }
    // A node that was added to an existing cluster begins as a learner, even if it has the settings of a founder.
    if !control.status().membership.is_voter(node.me()) {
        return;
    }
    let began = Instant::now();
    while !node.store.groups().has_version(newest) && began.elapsed() < TIME_LIMIT {
        if !control.is_leader() {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        match operations.raise_version(newest).await {
            Ok(_) => return,
            // A founder runs an older build. Its upgrade must not end the possibility of a rollback.
            Err(RaiseVersionError::Blocked { blockers, .. })
                if blockers
                    .iter()
                    .any(|(_, problem)| matches!(problem, GateProblem::VersionUnsupported { .. })) =>
            {
                return;
            }
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}
