//! The interface of this crate to the server.

use std::sync::Arc;

use bytes::Bytes;
use elastickv_aws::{ACCOUNT, Port, admits_events};
use elastickv_types::Timestamp;
use parking_lot::Mutex;

use crate::attributes::POLICY;
use crate::calls::{Calls, Mode};
use crate::error::{Code, Result};
use crate::maintenance;
use crate::message::Message;
use crate::polling::Polls;
use crate::storage::{Depth, GetQueue, Relay};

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

    /// Fails if the policy of a queue names the buckets that may send events, and this one is not among them.
    pub async fn check_sender(&self, queue: &str, bucket: &str) -> Result<()> {
        let definition = self.calls.run(GetQueue(self.calls.queue(queue).await?.id), Mode::Read).await?;
        let policy = definition.attributes.document(POLICY)?;
        if policy.is_some_and(|policy| !admits_events(&policy, bucket)) {
            return Err(Code::AccessDenied.with("The policy of the queue does not allow this bucket."));
        }
        Ok(())
    }

    /// Sends numbered messages of the server to a standard queue, which skips the numbers that it has got from `source`.
    /// The commit has a timestamp above `after`, and at or below the result.
    pub async fn relay(
        &self,
        queue: &str,
        source: Option<Bytes>,
        bodies: Vec<(u64, String)>,
        after: Timestamp,
    ) -> Result<Timestamp> {
        let bytes = bodies.iter().map(|(_, body)| body.len()).sum();
        self.port.store.quotas().admit(format_args!("queue:{queue}"), bytes)?;
        let message = |body| Message {
            id: self.port.random.bytes16(),
            body,
            sender: ACCOUNT.to_owned(),
            ..Message::default()
        };
        let messages = bodies.into_iter().map(|(number, body)| (number, message(body))).collect();
        let relay = Relay { queue: self.calls.queue(queue).await?.id, source, messages };
        let ((), at) = self.calls.commands.run_after(after, relay, Mode::IdempotentWrite).await?;
        Ok(at)
    }
}
