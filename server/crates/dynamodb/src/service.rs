//! The interface of this crate to the server.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use elastickv_aws::{ClientStream, Port};
use elastickv_store::Store;
use elastickv_sys::clock::SharedClock;
use elastickv_sys::random::SharedRandom;
use futures_util::future::BoxFuture;

use crate::executor::RunOperation;
use crate::maintenance;

#[derive(Debug)]
pub struct DynamodbSettings {
    pub clock: SharedClock,
    pub random: SharedRandom,
    /// How long the store keeps old versions. This limits point-in-time recovery.
    pub gc_retention: Duration,
    pub statistics: Arc<dyn Statistics>,
}

/// Receives the events for the metrics of a node. A request is counted on the node of its connection.
pub trait Statistics: Debug + Send + Sync {
    fn connections_changed(&self, by: i64);
    fn request_finished(&self, request: FinishedRequest);
}

#[derive(Debug)]
pub struct FinishedRequest {
    /// The name of a supported operation, or "Unknown".
    pub operation: &'static str,
    /// "Ok", the name of the exception, "RequestTooLarge" or "IncompleteRequest".
    pub result: String,
    /// The time from the last byte of the request until the response is ready.
    pub took: Duration,
    /// The request is normally fast, so a long duration means that the cluster is busy.
    pub reflects_load: bool,
}

/// The state that the DynamoDB connections of a node share.
#[derive(derive_more::Debug)]
#[debug("DynamodbService")]
pub struct DynamodbService {
    pub(crate) store: Store,
    pub(crate) settings: DynamodbSettings,
    pub(crate) executor: Arc<RunOperation>,
    port: Arc<Port>,
}

impl DynamodbService {
    /// Every node must start this service, even without a listener, because a leader executes the operations of all
    /// nodes.
    pub fn start(store: Store, settings: DynamodbSettings) -> Arc<Self> {
        let executor = RunOperation::start(store.clone(), settings.random.clone(), settings.gc_retention);
        maintenance::start(executor.clone());
        let port = Port::new(store.clone(), settings.clock.clone(), settings.random.clone());
        Arc::new(Self { store, settings, executor, port })
    }

    /// Serves one client until its connection ends.
    pub fn serve(
        self: Arc<Self>,
        stream: Box<dyn ClientStream>,
        address: SocketAddr,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.settings.statistics.connections_changed(1);
            self.port.clone().serve(&*self, stream, address).await;
            self.settings.statistics.connections_changed(-1);
        })
    }

    /// Closes each connection after its current request, and waits for that.
    pub async fn close_connections(&self) {
        self.port.close_connections().await;
    }
}
