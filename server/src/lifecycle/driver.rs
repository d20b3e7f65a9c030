//! Gives the key driver access to this node.

use std::sync::Arc;

use elastickv_lifecycle::DriverHost;
use elastickv_lifecycle::exposure::MemberSecrets;
use elastickv_types::NodeName;
use futures_util::future::BoxFuture;

use super::{count_rows, exposure};
use crate::node::Node;

impl DriverHost for Node {
    fn count_rows(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { count_rows(self, None, drop).await.map(drop).map_err(|error| error.to_string()) })
    }

    fn member_secrets(self: Arc<Self>) -> BoxFuture<'static, Vec<(NodeName, Option<MemberSecrets>)>> {
        Box::pin(async move { exposure::ask_members(&self, self.config.request_timeout).await })
    }

    fn closed_replicas(&self) -> Vec<String> {
        self.closed_replicas(&self.hosting.replicas())
    }

    fn outlives_deletions(&self, key: &[u8]) -> bool {
        elastickv_s3::restore::is_counter(key) || elastickv_sqs::restore::is_watermark(key)
    }

    fn refuses_clock_step(&self) -> bool {
        self.hosting.time.refused_step_ms() != 0
    }

    fn is_known_healthy(&self) -> bool {
        self.current_health().is_some_and(|health| health.is_healthy())
    }
}
