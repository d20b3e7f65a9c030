//! `require-encryption`: the leader enables encryption by itself, and no node accepts a write before that.

use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{ActorName, JobChange, OperationKind, ReasonText};
use elastickv_lifecycle::{Gate, OperationRequestError, Operations, new_operation_id};
use elastickv_sys::periodic;
use elastickv_types::ByteRate;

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
        let pause = take_next_step(&node, &operations).await.unwrap_or(POLL_INTERVAL);
        periodic::sleep(pause).await;
    }
}

/// Returns the pause before the next step. Fails on a node that is not the leader.
async fn take_next_step(node: &Node, operations: &Operations) -> Result<Duration, OperationRequestError> {
    let control = operations.cluster_view().await?.control;
    let (kind, gate) = match (&control.running, control.stage.storage(), control.stage.raft()) {
        (Some(_), ..) => return Ok(POLL_INTERVAL),
        (None, None, _) => (OperationKind::EnableStorage, Gate::EnableStorage),
        (None, _, None) => (OperationKind::EnableRaft, Gate::EnableRaft),
        _ if control.job.is_some() => return Ok(POLL_INTERVAL),
        _ => {
            let job = new_operation_id(node.clock.unix_ms(), &*node.random);
            let origin = (ActorName::truncated("elastickv"), ReasonText::truncated(REASON));
            operations
                .change_job(job, origin, JobChange::StartRewrite { rate: ByteRate::from_u64(0) })
                .await?;
            return Ok(POLL_INTERVAL);
        }
    };
    // Without this check, a member that is not prepared would fill the history with refused operations.
    if !operations.check(gate).await.is_ok_and(|judgement| judgement.passed()) {
        return Ok(RETRY_INTERVAL);
    }
    operations.begin_automatically(kind, None, REASON).await?;
    Ok(POLL_INTERVAL)
}
