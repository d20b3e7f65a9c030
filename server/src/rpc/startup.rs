//! Answers `Identify`, `RegisterWriters` and `CopyEntries` while this node is starting.
//!
//! Several members may start at the same time, and they must not wait for each other. So this node answers registration
//! requests before it runs. It rejects a registration that conflicts with its stored registry. Otherwise, it answers
//! "not the leader". All other calls are rejected with `NotReady`.

use elastickv_access::Identity;
use elastickv_consensus::{GroupWaitReason, Membership};
use elastickv_fsm::serialized;
use elastickv_proto::v1;
use elastickv_proto::v1::register_writers_response::Result as RegistrationAnswer;
use elastickv_sys::files::{Files, SystemFiles};
use elastickv_types::{ErrorReason, GroupId, NodeName};
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic_prost::ProstCodec;

use super::peer::identify_response;
use super::registration::{registration_from_wire, rejected_by};
use crate::boot::{StartingNode, Startup};
use crate::error_response::ErrorResponse;
use crate::keys::later_load;
use crate::listener::access::{AccessClass, class_of};
use crate::listener::audit;
use crate::listener::{CallMemory, Caller, check_is_node, not_a_member};
use crate::node::NotReadyKind;

impl Startup {
    fn refusal(&self, class: AccessClass) -> ErrorResponse {
        let reasons = self.reasons_for(class != AccessClass::Open);
        let why = reasons.last().map_or(NotReadyKind::Starting, |reason| reason.kind);
        let messages: Vec<_> = reasons.iter().map(|reason| reason.message.as_str()).collect();
        let mut text = format!("this node is not ready: {}", messages.join("; "));
        // Add the disk space to the error, because `cluster status` cannot show it for a starting node.
        if *self.waiting.lock() == Some(GroupWaitReason::DiskSpace)
            && let Ok(space) = SystemFiles.space(&self.config.data_dir)
        {
            let (free, reserve) = (space.free >> 20, self.config.storage_reserve >> 20);
            text +=
                &format!(" ({free} MiB are free on its data disk, and its storage reserve is {reserve} MiB)");
        }
        ErrorResponse::not_ready(&why.to_string(), text)
    }

    /// Answers the few member calls that are available during startup. Rejects all other calls.
    pub(super) async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let class = class_of(request.uri().path()).unwrap_or(AccessClass::Known);
        // Request ids are only assigned by a running node.
        let actor = match audit::authorize(&self.authorizer, class, &request, "") {
            Ok(actor) => actor,
            // The users are encrypted, so a locked node cannot identify them.
            Err(refusal)
                if refusal.reason == ErrorReason::NotReady.name() && self.locked.borrow().is_some() =>
            {
                return Status::from(self.refusal(AccessClass::Open)).into_http();
            }
            Err(refusal) => return Status::from(refusal).into_http(),
        };
        let caller = Caller::new(actor, &request, String::new());
        if class.is_privileged() {
            audit::log_rejected(&self.authorizer, &caller, &self.refusal(class));
        }
        let starting = self.starting.lock().clone();
        let answer = match starting {
            Some(node) => {
                let memory = CallMemory::new(&request, class, &caller);
                answer_member(node, caller.actor, memory.bound_request(request)).await
            }
            None => None,
        };
        answer.unwrap_or_else(|| Status::from(self.refusal(class)).into_http())
    }
}

/// Returns `None` if the call has to wait until the node runs.
async fn answer_member(
    node: StartingNode,
    actor: Identity,
    request: Request<Body>,
) -> Option<Response<Body>> {
    match request.uri().path() {
        "/elastickv.v1.Peer/Identify" => {
            let load = node.start_info.as_ref().map(|start_info| start_info.token);
            let identity = identify_response(&node.identity, node.encryption, load);
            Some(unary(request, move |_: v1::IdentifyRequest| Ok(identity)).await)
        }
        // The caller treats the answer "not the leader" as "no objection". So answer only after this node has read its
        // state and can check the registration.
        "/elastickv.v1.Peer/RegisterWriters" if node.start_info.is_some() => {
            let respond = move |request: v1::RegisterWritersRequest| {
                let not_leader = RegistrationAnswer::NotLeader(v1::OtherLeader {});
                let result = node.objection(&actor, &request).unwrap_or(not_leader);
                let control = node.start_info.as_ref().and_then(|start_info| start_info.control.as_ref());
                let rewritten = control.is_some_and(|control| control.rewritten().is_some());
                Ok(v1::RegisterWritersResponse { result: Some(result), rewritten })
            };
            Some(unary(request, respond).await)
        }
        "/elastickv.v1.Peer/CopyEntries" => {
            let repair = node.peers.as_ref()?.log_repair(GroupId::CONTROL)?;
            let respond = move |request: v1::CopyEntriesRequest| {
                let sender =
                    request.envelope.and_then(|envelope| node.sender(&actor, &envelope, &repair.membership));
                sender.ok_or_else(|| not_a_member(&actor))?;
                match serialized::decode(&request.request) {
                    Some((GroupId::CONTROL, request)) => Ok(v1::CopyEntriesResponse {
                        response: serialized::encode(&repair.handle_entries(request)),
                    }),
                    _ => {
                        Err(ErrorResponse::not_ready("Starting", "this node has not opened its data groups")
                            .into())
                    }
                }
            };
            Some(unary(request, respond).await)
        }
        _ => None,
    }
}

impl StartingNode {
    /// Returns `None` unless one of the members has sent the request to this node.
    fn sender(&self, actor: &Identity, envelope: &v1::Envelope, members: &Membership) -> Option<NodeName> {
        check_is_node(actor, &envelope.from_node).ok()?;
        let own = self.identity.cluster_id()?;
        if envelope.cluster_id != own.as_bytes()[..]
            || envelope.to_store != self.identity.store_id().as_bytes()[..]
        {
            return None;
        }
        self.peers.as_ref()?.check_files(envelope).ok()?;
        let from: NodeName = envelope.from_node.parse().ok()?;
        (envelope.from_store == members.by_name(&from)?.store_id.as_bytes()[..]).then_some(from)
    }

    fn objection(
        &self,
        actor: &Identity,
        request: &v1::RegisterWritersRequest,
    ) -> Option<RegistrationAnswer> {
        let start_info = self.start_info.as_ref()?;
        // Only the leader reports a wrong store id.
        let from = self.sender(actor, request.envelope.as_ref()?, &start_info.members)?;
        let rows = request.rows.iter().map(registration_from_wire).collect::<Result<Vec<_>, _>>().ok()?;
        later_load(start_info.control.as_deref()?, from.full_id(), &rows).as_ref().map(rejected_by)
    }
}

async fn unary<Q, A>(
    request: Request<Body>,
    answer: impl FnOnce(Q) -> Result<A, Status> + Clone,
) -> Response<Body>
where
    Q: prost::Message + Default + Send + Sync + 'static,
    A: prost::Message + Send + Sync + 'static,
{
    let service = tower::service_fn(move |request: tonic::Request<Q>| {
        std::future::ready(answer.clone()(request.into_inner()).map(tonic::Response::new))
    });
    Grpc::new(ProstCodec::<A, Q>::default()).unary(service, request).await
}
