//! Forwards requests to the leader.
//!
//! The node first tries to execute a request itself. If the node is not the leader, it forwards the request. The
//! receiver never forwards the request again. The node retries only if nothing was proposed to Raft. If a forwarded
//! write gets no response, the client gets the error "outcome unknown".

use std::time::Duration;

use elastickv_types::FullNodeId;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

use super::RpcResult;
use crate::access::{CLUSTER_HEADER, FORWARDED_HEADER, REQUEST_ID_HEADER};
use crate::error_response::{ErrorResponse, reason};
use crate::listener::Caller;
use crate::net;
use crate::node::Node;

/// The delay before a retry during an election.
const RETRY_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestKind {
    Read,
    Write,
}

/// Executes a request on the leader. If this node is the leader, this function calls `local`. Otherwise, this function
/// sends the same RPC to the leader.
pub async fn on_leader<M, T, L>(
    node: &Node,
    caller: &Caller,
    kind: RequestKind,
    message: &M,
    local: impl Fn() -> L,
) -> RpcResult<T>
where
    M: Message + Clone + 'static,
    T: Message + Default + 'static,
    L: Future<Output = Result<T, ErrorResponse>>,
{
    let deadline = Instant::now() + node.config.request_timeout;
    let forwarder = LeaderForwarder { node, caller, kind, deadline };
    loop {
        let refusal = match forwarder.within(local()).await {
            Ok(done) => return Ok(Response::new(done)),
            Err(refusal) => refusal,
        };
        if caller.forwarded || !nothing_proposed(&refusal.reason) {
            return Err(refusal.into());
        }
        if let Some((leader, channel)) = forwarder.leader_channel() {
            // This future is large. Without the box, requests that are not forwarded would also have to copy it.
            match Box::pin(forwarder.ask_leader(leader, forwarder.forward(channel, message.clone()))).await {
                Some(answer) => return answer.map(Response::new),
                None => tracing::debug!("cannot reach the leader; looking for it again"),
            }
        }
        if Instant::now() + RETRY_DELAY >= deadline {
            return Err(refusal.into());
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

struct LeaderForwarder<'a> {
    node: &'a Node,
    caller: &'a Caller,
    kind: RequestKind,
    deadline: Instant,
}

/// Whether the error means that nothing was proposed, so that a retry is safe.
fn nothing_proposed(reason: &str) -> bool {
    matches!(reason, "NotLeader" | "NoLeader" | "NotReady")
}

impl LeaderForwarder<'_> {
    /// Calls the same RPC on another member. The request is marked as forwarded by a member of this cluster.
    async fn forward<M, T>(&self, channel: Channel, message: M) -> RpcResult<T>
    where
        M: Message + 'static,
        T: Message + Default + 'static,
    {
        let mut request = Request::new(message);
        let headers = request.metadata_mut();
        headers.insert(FORWARDED_HEADER, MetadataValue::from_static("1"));
        let cluster = self.node.identity.cluster();
        if let Some(id) = cluster.and_then(|cluster| cluster.id.to_string().parse().ok()) {
            headers.insert(CLUSTER_HEADER, id);
        }
        if let Ok(id) = self.caller.request_id.parse() {
            headers.insert(REQUEST_ID_HEADER, id);
        }
        let path: PathAndQuery =
            self.caller.path.parse().map_err(|_| Status::internal("the path of the call is unknown"))?;
        let mut client = Grpc::new(channel)
            .max_decoding_message_size(net::LARGEST_MESSAGE)
            .max_encoding_message_size(net::LARGEST_MESSAGE);
        let ready = client.ready().await;
        ready.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
        client.unary(request, path, ProstCodec::default()).await
    }

    /// Executes the request locally. Stops when the deadline passes or the quorum is lost.
    async fn within<T>(
        &self,
        attempt: impl Future<Output = Result<T, ErrorResponse>>,
    ) -> Result<T, ErrorResponse> {
        let mut quorum = self.node.quorum.clone();
        let lost = async move {
            quorum.mark_unchanged();
            // Wait until the quorum changes from present to lost. If there is no quorum at the start, the local attempt
            // fails with its own error.
            loop {
                if quorum.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
                if !*quorum.borrow() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            done = attempt => done,
            () = lost => Err(self.interrupted("the quorum was lost")),
            () = tokio::time::sleep_until(self.deadline) => Err(self.interrupted("the deadline passed")),
        }
    }

    fn interrupted(&self, why: &str) -> ErrorResponse {
        match self.kind {
            RequestKind::Write => {
                let text = format!("{why} after the write was accepted; its outcome is unknown");
                ErrorResponse::new(Code::DeadlineExceeded, "OutcomeUnknown", text)
            }
            RequestKind::Read => ErrorResponse::new(
                Code::Unavailable,
                "NoQuorum",
                format!("{why} before the read was confirmed"),
            ),
        }
    }

    fn leader_channel(&self) -> Option<(FullNodeId, Channel)> {
        let group = self.node.group();
        let leader = group.leader().filter(|leader| *leader != self.node.me())?;
        let member = group.member(leader)?;
        let channel = self.node.peers.connections.to(&member.name, &member.address).ok()?;
        Some((leader, channel))
    }

    /// Returns `None` if nothing was proposed and a retry may succeed.
    async fn ask_leader<T>(
        &self,
        leader: FullNodeId,
        call: impl Future<Output = RpcResult<T>>,
    ) -> Option<Result<T, Status>> {
        let answer = tokio::select! {
            biased;
            answer = call => answer,
            // The old leader may have failed without closing the connection, so stop waiting. A forwarded write may
            // still be committed.
            () = self.node.group().wait_for_leader_change(leader) => match self.kind {
                RequestKind::Read => return None,
                RequestKind::Write => return Some(Err(self.interrupted("the leader changed").into())),
            },
            () = tokio::time::sleep_until(self.deadline) => match self.kind {
                // A read has no effect, so the client can safely retry it on another node.
                RequestKind::Read => return None,
                RequestKind::Write => {
                    return Some(Err(self.interrupted("the leader did not answer in time").into()));
                }
            },
        };
        let status = match answer {
            Ok(response) => return Some(Ok(response.into_inner())),
            Err(status) => status,
        };
        match reason(&status) {
            Some(reason) if nothing_proposed(&reason) => None,
            Some(_) => Some(Err(status)),
            None if net::never_sent(&status) || self.kind == RequestKind::Read => None,
            None => Some(Err(self.interrupted("the connection to the leader was lost").into())),
        }
    }
}
