//! The interface of this crate to the server.

use std::sync::Arc;

use elastickv_aws::Port;
use parking_lot::Mutex;

use crate::calls::Calls;
use crate::maintenance;
use crate::polling::Polls;
use crate::storage::Depth;

#[derive(Debug)]
pub struct SqsSettings {
    /// Decides the scheme of the URLs of queues.
    pub uses_tls: bool,
    /// Gets the result of each sweep. It is empty on all nodes but one.
    pub measurements: Arc<Mutex<Vec<QueueMeasurement>>>,
}

#[derive(Clone, Debug)]
pub struct QueueMeasurement {
    /// Metrics use the id, because the name of a queue is user data.
    pub id: String,
    /// Another queue uses this one as its dead-letter queue.
    pub has_dead_letters: bool,
    pub depth: Depth,
}

/// The state that the SQS connections of a node share.
#[derive(derive_more::Debug)]
#[debug("SqsService")]
pub struct SqsService {
    pub(crate) port: Arc<Port>,
    pub(crate) settings: SqsSettings,
    pub(crate) calls: Arc<Calls>,
    pub(crate) polls: Polls,
}

impl SqsService {
    /// Every node must start this service, even without a listener, because a leader executes the commands of all nodes.
    pub fn start(port: Arc<Port>, settings: SqsSettings) -> Arc<Self> {
        let calls = Calls::start(port.store.clone());
        let service = Arc::new(Self { port, settings, calls, polls: Polls::default() });
        maintenance::start(service.clone());
        service
    }
}
