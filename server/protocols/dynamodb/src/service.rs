//! The interface of this crate to the server.

use std::sync::Arc;
use std::time::Duration;

use elastickv_aws::Port;

use crate::executor::RunOperation;
use crate::maintenance;

/// The state that the DynamoDB connections of a node share.
#[derive(derive_more::Debug)]
#[debug("DynamodbService")]
pub struct DynamodbService {
    pub(crate) port: Arc<Port>,
    pub(crate) executor: Arc<RunOperation>,
}

impl DynamodbService {
    /// Every node must start this service, even without a listener, because a leader executes the operations of all
    /// nodes. `gc_retention` limits point-in-time recovery.
    pub fn start(port: Arc<Port>, gc_retention: Duration) -> Arc<Self> {
        let executor = RunOperation::start(&port, gc_retention);
        maintenance::start(executor.clone());
        Arc::new(Self { port, executor })
    }
}
