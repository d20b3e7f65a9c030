//! Connects the `lifecycle` crate, which runs encryption operations, to the Raft groups and members of the cluster.

mod driver;
pub mod exposure;
mod facts;
mod groups;
mod members;
mod replicas;
mod required;
mod revocation;
mod sidecars;

use std::sync::Arc;

use elastickv_fsm::UnixMillis;
use elastickv_lifecycle::{Operations, OperationsParts};

use crate::node::Node;

pub(crate) use facts::{capability, capability_in, key_wraps, member_facts};
pub(crate) use replicas::{count_rows, last_row_count, rewrite_part};
pub(crate) use revocation::lock_when_revoked;
pub use sidecars::{file_key, sidecar_state};

/// Starts the task that runs encryption operations while this node is the leader. `started_ms` is the start time of the
/// process in Unix milliseconds.
pub fn start(node: &Arc<Node>, started_ms: u64) -> Arc<Operations> {
    let operations = Operations::new(OperationsParts {
        cluster: node.clone(),
        members: node.clone(),
        keks: node.keys.as_ref().map(|keys| keys.settings.keks.clone()),
        clock: node.clock.clone(),
        random: node.random.clone(),
        metrics: node.metrics.clone(),
        rotate_older_than: node.config.encryption.rotate_on_startup.then(|| UnixMillis::new(started_ms)),
    });
    node.store.supervisor().start("encryption operations", operations.clone().run());
    exposure::start(node);
    if node.config.encryption.required {
        node.store
            .supervisor()
            .start("required encryption", required::enable_encryption(node.clone(), operations.clone()));
    }
    operations
}
