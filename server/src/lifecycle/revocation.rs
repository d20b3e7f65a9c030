//! Locks the data when the KMS says that the KEK is revoked (ADR 95).
//!
//! Keys and plaintext are in many caches and buffers. The node drops all of them by executing its program again. The
//! new start then waits for the KEK. For the data, this is the same as a crash.

use std::time::Duration;

use elastickv_crypto::WrapContext;
use elastickv_kek::KekError;
use elastickv_lifecycle::KEK_TIMEOUT;
use elastickv_sys::worker::WorkerError;
use elastickv_sys::{periodic, process};
use elastickv_types::Purpose;
use tokio::time::Instant;

use crate::exit::StopReason;
use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns only if the program cannot be executed again. The process must then end.
pub(crate) async fn lock_when_revoked(node: &Node) -> StopReason {
    let worker = node.store.supervisor().worker("check for a revoked KEK");
    let mut last_check = Instant::now();
    loop {
        periodic::sleep(POLL_INTERVAL).await;
        let limit = node.control_state().upkeep.policy.lock_within_ms.map(Duration::from_millis);
        if limit.is_none() {
            worker.end_round();
        }
        // The other half of the time is for the call.
        if limit.is_none_or(|limit| last_check.elapsed() < limit / 2) {
            continue;
        }
        last_check = Instant::now();
        let refusal = test_kek(node).await;
        worker.record_round(refusal.as_ref().map(WorkerError::permanent).map_or(Ok(()), Err));
        if let Some(error) = refusal.filter(KekError::is_revocation) {
            tracing::error!(%error, "the KEK is revoked: dropping all keys and cached data");
            let what = format!(
                "the KEK is revoked, and the program cannot restart itself: {}",
                process::execute_again()
            );
            return StopReason::fault("Fault", what, "start the node again");
        }
    }
}

async fn test_kek(node: &Node) -> Option<KekError> {
    let keys = node.keys.as_ref()?;
    let recorded = keys.store.recorded()?;
    let sidecar = Some(recorded.sidecar()).filter(|sidecar| sidecar.storage_cutover.is_some())?;
    let key = sidecar.active.get(Purpose::Storage);
    let entry = sidecar.keys.get(&key)?;
    let context = WrapContext { cluster: sidecar.cluster, key, purpose: Purpose::Storage };
    let keks = keys.keks();
    let refusal = keks.refusal(context, &entry.wrapped, &entry.kek).await?;
    // If the other KEK unwraps the key, the next start would succeed.
    keks.unwrap(context, &entry.wrapped, entry.commitment, KEK_TIMEOUT).await.is_err().then_some(refusal)
}
