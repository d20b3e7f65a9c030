//! `require-encryption`: the leader enables encryption by itself, and no node accepts a write before that.

use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{ActorName, ReasonText};
use elastickv_lifecycle::{KeyWork, Operations};
use elastickv_sys::periodic;
use elastickv_types::LogIndex;

use crate::node::Node;

const REASON: &str = "requested by require-encryption";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The preflight checks call the KEK on each member.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Ends when the cluster has begun its first rewrite. That job removes older plaintext, or confirms that there is none.
pub(crate) async fn enable_encryption(node: Arc<Node>, operations: Arc<Operations>) {
    loop {
        let is_encrypted = node.store.encrypts_new_data();
        node.serving_state.set_awaits_encryption(!is_encrypted);
        let control = node.control_group().applied().state.control.clone();
        if is_encrypted && control.is_some_and(|control| control.job.is_some()) {
            return;
        }
        let pause = take_next_step(&operations).await;
        periodic::sleep(pause).await;
    }
}

/// Returns the pause before the next step. Only the leader can take a step.
async fn take_next_step(operations: &Operations) -> Duration {
    let Ok(view) = operations.cluster_view().await else { return POLL_INTERVAL };
    let work = KeyWork {
        actor: ActorName::truncated("elastickv"),
        reason: ReasonText::truncated(REASON),
        rate: None,
        requested: LogIndex::default(),
        rewrite_pause: Duration::MAX,
        needs_all_members: false,
        is_outside_window: false,
    };
    if operations.encrypt(&view, &work).await.is_ok() { POLL_INTERVAL } else { RETRY_INTERVAL }
}
