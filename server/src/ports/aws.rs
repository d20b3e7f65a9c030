//! The listeners for DynamoDB and SQS clients. Their services also run without a listener, because this node may have
//! to execute requests for other nodes.

use std::sync::Arc;

use elastickv_aws::{Handler, Port, Statistics};
use elastickv_dynamodb::DynamodbService;
use elastickv_sqs::{SqsService, SqsSettings};
use elastickv_sys::task::JoinHandle;
use elastickv_tls::ReloadingCertificates;
use tokio::net::TcpListener;

use crate::node::Node;
use crate::ports::{self, CLOSE_TIMEOUT};

#[derive(Debug)]
pub struct AwsServer {
    pub dynamodb: Arc<DynamodbService>,
    pub sqs: Arc<SqsService>,
    acceptors: Vec<JoinHandle<()>>,
}

impl AwsServer {
    pub fn start(node: &Node) -> Self {
        let port = |statistics: Arc<dyn Statistics>| {
            Port::new(node.store.clone(), node.clock.clone(), node.random.clone(), statistics)
        };
        let settings =
            SqsSettings { uses_tls: node.config.tls.is_some(), measurements: node.metrics.queues.clone() };
        Self {
            dynamodb: DynamodbService::start(port(node.metrics.dynamodb.clone()), node.config.gc_retention),
            sqs: SqsService::start(port(node.metrics.sqs.clone()), settings),
            acceptors: Vec::new(),
        }
    }

    pub fn listen(
        mut self,
        node: &Node,
        [dynamodb, sqs]: [Option<Arc<TcpListener>>; 2],
        max_clients: usize,
    ) -> Self {
        self.acceptors
            .extend(dynamodb.map(|socket| accept(node, socket, max_clients, self.dynamodb.clone())));
        self.acceptors.extend(sqs.map(|socket| accept(node, socket, max_clients, self.sqs.clone())));
        self
    }

    /// Closes the ports, and then each connection after its running request.
    pub async fn stop(self) {
        self.acceptors.iter().for_each(JoinHandle::abort);
        let closed = async {
            tokio::join!(self.dynamodb.port().close_connections(), self.sqs.port().close_connections())
        };
        drop(tokio::time::timeout(CLOSE_TIMEOUT, closed).await);
    }
}

fn accept(
    node: &Node,
    socket: Arc<TcpListener>,
    max_clients: usize,
    protocol: Arc<impl Handler>,
) -> JoinHandle<()> {
    ports::accept(node, socket, ReloadingCertificates::http_config, max_clients, move |stream, info| {
        elastickv_aws::serve(protocol.clone(), Box::new(stream), info.address)
    })
}
