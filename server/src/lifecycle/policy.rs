//! The leader of the control group follows the key policy while the cluster is healthy.

use std::sync::{Arc, Weak};
use std::time::Duration;

use elastickv_lifecycle::Operations;
use elastickv_lifecycle::policy::{PolicyStep, due_keys};
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_sys::backoff::Backoff;
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use futures_util::future::join_all;

use super::count_rows;
use crate::node::Node;

const INTERVAL: Duration = Duration::from_millis(500);
const COUNT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

struct CountRows(Weak<Node>);

impl Procedure for CountRows {
    const NAME: &'static str = "keys.count";
    type Request = ();
    type Response = Result<(), String>;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<Self::Response, StoreError> {
        let node = self.0.upgrade().ok_or(StoreError::Stopping)?;
        Ok(count_rows(&node, None, drop).await.map(drop).map_err(|error| error.to_string()))
    }
}

pub(super) fn start(node: &Arc<Node>, operations: &Arc<Operations>) {
    node.store.register(Arc::new(CountRows(Arc::downgrade(node))));
    let leader = node.clone();
    let operations = operations.clone();
    node.control_group().while_leading("key policy", move || follow(leader.clone(), operations.clone()));
}

async fn follow(node: Arc<Node>, operations: Arc<Operations>) {
    // The delays are long, because the checks of each attempt call the KMS on all members.
    let mut backoff = Backoff::new(2 * INTERVAL, Duration::from_secs(60));
    let mut has_failed = false;
    loop {
        if has_failed {
            periodic::sleep(backoff.next_delay()).await;
        } else {
            backoff.reset();
            periodic::sleep(INTERVAL).await;
        }
        let is_due = !due_keys(&node.control_state(), node.wall_time()).is_empty()
            && !SafetyRule::KeyPolicy.is_disabled();
        let obstacle = if is_due && node.hosting.time.refused_step_ms() != 0 {
            // A new DEK would get the time of the system clock, and could be due at once.
            has_failed = false;
            Some("the clocks differ from the cluster's time".to_owned())
        } else if !is_due || !is_healthy(&node) {
            has_failed = false;
            is_due.then(|| "the cluster is not known to be healthy".to_owned())
        } else {
            let obstacle = step(&node, &operations).await.err();
            has_failed = obstacle.is_some();
            obstacle
        };
        *node.policy_obstacle.lock() = obstacle;
    }
}

fn is_healthy(node: &Node) -> bool {
    node.current_health().is_some_and(|health| health.is_healthy())
}

async fn step(node: &Arc<Node>, operations: &Operations) -> Result<(), String> {
    if operations.follow_policy(node.wall_time()).await? == PolicyStep::Continue {
        return Ok(());
    }
    let procedure = &CountRows(Arc::downgrade(node));
    let counts = node.store.members().into_iter().map(|member| async move {
        let counted = node.store.call_member(procedure, member.id, &(), COUNT_TIMEOUT).await;
        counted
            .map_err(|error| error.to_string())
            .flatten()
            .map_err(|error| format!("{} has not counted its values: {error}", member.name))
    });
    join_all(counts).await.into_iter().collect()
}
