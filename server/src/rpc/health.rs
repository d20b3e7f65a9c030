//! `grpc.health.v1`: the service "ready" and the default service (empty name) report `SERVING` while the node is ready.
//! The service "leader" reports `SERVING` while the node is the leader.

use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::periodic;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};

use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the health service and starts the task that updates it.
pub fn service(node: Arc<Node>) -> HealthServer<impl Health> {
    let (reporter, service) = tonic_health::server::health_reporter();
    node.store.supervisor().clone().start("health", async move {
        let status = |on: bool| if on { ServingStatus::Serving } else { ServingStatus::NotServing };
        loop {
            let ready = status(node.reasons().is_empty());
            reporter.set_service_status("", ready).await;
            reporter.set_service_status("ready", ready).await;
            reporter.set_service_status("leader", status(node.control_group().is_leader())).await;
            periodic::sleep(POLL_INTERVAL).await;
        }
    });
    service
}
