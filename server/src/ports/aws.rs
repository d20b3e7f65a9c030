//! The listeners for DynamoDB, SQS and S3 clients. Their services also run without a listener, because this node may
//! have to execute requests for other nodes.

use std::sync::Arc;
use std::time::Duration;

use elastickv_aws::{HttpHandler, Port, PortStatistics, Protection};
use elastickv_dynamodb::DynamodbService;
use elastickv_s3::{S3Service, S3Settings};
use elastickv_sqs::{SqsService, SqsSettings};
use elastickv_sys::task::JoinHandle;
use futures_util::future::join_all;
use tokio::net::TcpListener;

use crate::config::ClientProtocol;
use crate::node::Node;
use crate::ports;

#[derive(Debug)]
pub struct AwsServer {
    pub dynamodb: Arc<DynamodbService>,
    pub sqs: Arc<SqsService>,
    pub s3: Arc<S3Service>,
    acceptors: Vec<JoinHandle<()>>,
}

impl AwsServer {
    pub fn start(node: &Node) -> Self {
        let port = |service, statistics: Arc<dyn PortStatistics>| {
            let protection = Protection::new(node.store.clone(), service, node.config.dev_dir.is_some());
            Port::new(node.store.clone(), node.clock.clone(), node.random.clone(), statistics, protection)
        };
        let uses_tls = node.config.tls.is_some();
        let sqs = SqsSettings { uses_tls, measurements: node.metrics.queues.clone() };
        let s3 = S3Settings {
            domain: node.config.s3_domain.clone(),
            is_public_by_default: node.config.is_public_by_default(),
            uses_tls,
            gc_retention: node.config.gc_retention,
            statistics: node.metrics.buckets.clone(),
        };
        let dynamodb =
            DynamodbService::start(port("dynamodb", node.metrics.dynamodb.clone()), node.config.gc_retention);
        let sqs = SqsService::start(port("sqs", node.metrics.sqs.clone()), sqs);
        let s3 = S3Service::start(port("s3", node.metrics.s3.clone()), s3, sqs.clone());
        Self { dynamodb, sqs, s3, acceptors: Vec::new() }
    }

    pub fn listen(
        mut self,
        node: &Node,
        [dynamodb, sqs, s3]: [Option<Arc<TcpListener>>; 3],
        max_clients: usize,
    ) -> Self {
        self.acceptors.extend(dynamodb.map(|socket| {
            accept(node, socket, ClientProtocol::Dynamodb, max_clients, self.dynamodb.clone())
        }));
        self.acceptors.extend(
            sqs.map(|socket| accept(node, socket, ClientProtocol::Sqs, max_clients, self.sqs.clone())),
        );
        self.acceptors
            .extend(s3.map(|socket| accept(node, socket, ClientProtocol::S3, max_clients, self.s3.clone())));
        self
    }

    fn ports(&self) -> [&Arc<Port>; 3] {
        [self.dynamodb.port(), self.sqs.port(), self.s3.port()]
    }

    pub fn end_keep_alive(&self) {
        self.ports().into_iter().for_each(|port| port.end_keep_alive());
    }

    /// Closes the ports, and then each connection after its running request.
    pub(crate) async fn stop(self, timeout: Duration) {
        self.acceptors.iter().for_each(JoinHandle::abort);
        let closed = join_all(self.ports().map(|port| port.close_connections()));
        drop(tokio::time::timeout(timeout, closed).await);
    }
}

fn accept(
    node: &Node,
    socket: Arc<TcpListener>,
    protocol: ClientProtocol,
    max_clients: usize,
    handler: Arc<impl HttpHandler>,
) -> JoinHandle<()> {
    ports::accept(node, socket, protocol, max_clients, move |stream, info| {
        elastickv_aws::serve(handler.clone(), Box::new(stream), info.address)
    })
}
