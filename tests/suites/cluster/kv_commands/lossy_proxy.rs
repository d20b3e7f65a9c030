//! A proxy in front of a node that forwards all calls but drops the responses to some commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use elastickv_proto::v1::cluster_client::ClusterClient;
use elastickv_proto::v1::cluster_server::{Cluster, ClusterServer};
use elastickv_proto::v1::txn_client::TxnClient;
use elastickv_proto::v1::txn_server::{Txn, TxnServer};
use elastickv_proto::v1::*;
use elastickv_tests::client::Channel;
use elastickv_tests::cluster::Node;
use elastickv_tests::ports;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

type Answer<T> = Result<Response<T>, Status>;

pub struct LossyProxy {
    pub address: String,
    real: Channel,
    real_address: String,
    to_lose: AtomicUsize,
    lost: AtomicUsize,
}

impl LossyProxy {
    pub fn lost(&self) -> usize {
        self.lost.load(Ordering::SeqCst)
    }

    /// Drop the responses to the next `answers` commits.
    pub fn lose(&self, answers: usize) {
        self.to_lose.store(answers, Ordering::SeqCst);
    }
}

pub async fn start(node: &Node, answers: usize) -> Result<Arc<LossyProxy>> {
    let listen = ports::free()?;
    let proxy = Arc::new(LossyProxy {
        address: listen.to_string(),
        real: node.client().channel(),
        real_address: node.advertised.to_string(),
        to_lose: AtomicUsize::new(answers),
        lost: AtomicUsize::new(0),
    });
    let server = Server::builder()
        .add_service(TxnServer::from_arc(proxy.clone()))
        .add_service(ClusterServer::from_arc(proxy.clone()));
    let listener = tokio::net::TcpListener::bind(listen).await?;
    let incoming = tonic::transport::server::TcpIncoming::from(listener);
    tokio::spawn(server.serve_with_incoming(incoming));
    Ok(proxy)
}

impl Txn for LossyProxy {
    async fn begin(&self, request: Request<BeginRequest>) -> Answer<BeginResponse> {
        TxnClient::new(self.real.clone()).begin(request.into_inner()).await
    }

    async fn read(&self, request: Request<ReadRequest>) -> Answer<ReadResponse> {
        TxnClient::new(self.real.clone()).read(request.into_inner()).await
    }

    async fn scan(&self, request: Request<ScanRequest>) -> Answer<ScanResponse> {
        TxnClient::new(self.real.clone()).scan(request.into_inner()).await
    }

    async fn commit(&self, request: Request<CommitRequest>) -> Answer<CommitResponse> {
        let answer = TxnClient::new(self.real.clone()).commit(request.into_inner()).await?;
        let lose = |left: usize| left.checked_sub(1);
        if self.to_lose.try_update(Ordering::SeqCst, Ordering::SeqCst, lose).is_ok() {
            self.lost.fetch_add(1, Ordering::SeqCst);
            return Err(Status::unavailable("the response was dropped"));
        }
        Ok(answer)
    }

    async fn history(&self, request: Request<HistoryRequest>) -> Answer<HistoryResponse> {
        TxnClient::new(self.real.clone()).history(request.into_inner()).await
    }

    async fn delete_range(&self, request: Request<DeleteRangeRequest>) -> Answer<DeleteRangeResponse> {
        TxnClient::new(self.real.clone()).delete_range(request.into_inner()).await
    }

    type WatchStream = tonic::Streaming<WatchResponse>;

    async fn watch(&self, request: Request<WatchRequest>) -> Answer<Self::WatchStream> {
        TxnClient::new(self.real.clone()).watch(request.into_inner()).await
    }
}

/// In responses, the proxy replaces the node's address with its own address, so that clients keep using the proxy.
impl Cluster for LossyProxy {
    async fn describe(&self, _request: Request<DescribeRequest>) -> Answer<DescribeResponse> {
        let mut told = ClusterClient::new(self.real.clone()).describe(DescribeRequest {}).await?.into_inner();
        told.address.clone_from(&self.address);
        let members = told.groups.iter_mut().flat_map(|group| &mut group.members);
        for member in members.filter(|member| member.address == self.real_address) {
            member.address.clone_from(&self.address);
        }
        Ok(Response::new(told))
    }

    async fn digest(&self, _request: Request<DigestRequest>) -> Answer<DigestResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn snapshot(&self, _request: Request<SnapshotRequest>) -> Answer<SnapshotResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn drain(&self, _request: Request<DrainRequest>) -> Answer<DrainResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn undrain(&self, _request: Request<UndrainRequest>) -> Answer<UndrainResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn delete_lost_rows(
        &self,
        _request: Request<DeleteLostRowsRequest>,
    ) -> Answer<DeleteLostRowsResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn accept_clocks(&self, _request: Request<AcceptClocksRequest>) -> Answer<AcceptClocksResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn raise_version(&self, _request: Request<RaiseVersionRequest>) -> Answer<RaiseVersionResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn set_log_level(&self, _request: Request<SetLogLevelRequest>) -> Answer<SetLogLevelResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn inspect(&self, _request: Request<InspectRequest>) -> Answer<InspectResponse> {
        Err(Status::unimplemented("not here"))
    }
}
