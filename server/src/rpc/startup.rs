//! Answers `Identify` and `RegisterWriters` while this node is starting.
//!
//! Several members may start at the same time, and they must not wait for each other. So this node answers registration
//! requests before it runs. It rejects a registration that conflicts with its stored registry. Otherwise, it answers
//! "not the leader".

use std::sync::Arc;

use elastickv_consensus::Membership;
use elastickv_fsm::{ControlState, SupportedVersions};
use elastickv_proto::v1;
use elastickv_proto::v1::register_writers_response::Result as RegistrationAnswer;
use elastickv_store::Identity;
use elastickv_types::{LoadToken, NodeName};
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic_prost::ProstCodec;

use super::peer::identify_response;
use super::registration::{later_load, registration_from_wire, rejected_by};
use crate::identity::LocalIdentity;
use crate::listener::check_is_node;

/// The token that identifies this process, and the stored information about other members.
#[derive(Debug)]
pub struct StartInfo {
    pub token: LoadToken,
    pub control: Option<Arc<ControlState>>,
    pub members: Membership,
}

#[derive(Clone, Debug)]
pub struct StartingNode {
    pub identity: Arc<LocalIdentity>,
    pub encryption: bool,
    pub versions: SupportedVersions,
    pub start_info: Option<Arc<StartInfo>>,
}

/// Returns `None` if the call has to wait until the node runs.
pub async fn answer(node: StartingNode, actor: Identity, request: Request<Body>) -> Option<Response<Body>> {
    match request.uri().path() {
        "/elastickv.v1.Peer/Identify" => {
            let load = node.start_info.as_ref().map(|start_info| start_info.token);
            let identity = identify_response(&node.identity, node.encryption, node.versions, load);
            Some(unary(request, move |_: v1::IdentifyRequest| identity).await)
        }
        // The caller treats the answer "not the leader" as "no objection". So answer only after this node has read its
        // state and can check the registration.
        "/elastickv.v1.Peer/RegisterWriters" if node.start_info.is_some() => {
            let respond = move |request: v1::RegisterWritersRequest| {
                let not_leader = RegistrationAnswer::NotLeader(v1::OtherLeader::default());
                let result = node.objection(&actor, &request).unwrap_or(not_leader);
                v1::RegisterWritersResponse { result: Some(result) }
            };
            Some(unary(request, respond).await)
        }
        _ => None,
    }
}

impl StartingNode {
    fn objection(
        &self,
        actor: &Identity,
        request: &v1::RegisterWritersRequest,
    ) -> Option<RegistrationAnswer> {
        let (start_info, envelope) = (self.start_info.as_ref()?, request.envelope.as_ref()?);
        check_is_node(actor, &envelope.from_node).ok()?;
        let own = self.identity.cluster_id()?;
        if envelope.cluster_id != own.as_bytes()[..]
            || envelope.to_store != self.identity.store_id().as_bytes()[..]
        {
            return None;
        }
        let from: NodeName = envelope.from_node.parse().ok()?;
        // Only the leader reports a wrong store id.
        let member = start_info.members.by_name(&from)?;
        if envelope.from_store != member.store_id.as_bytes()[..] {
            return None;
        }
        let rows = request.rows.iter().map(registration_from_wire).collect::<Result<Vec<_>, _>>().ok()?;
        later_load(start_info.control.as_deref()?, from.full_id(), &rows).as_ref().map(rejected_by)
    }
}

async fn unary<Q, A>(request: Request<Body>, answer: impl FnOnce(Q) -> A + Clone) -> Response<Body>
where
    Q: prost::Message + Default + Send + Sync + 'static,
    A: prost::Message + Send + Sync + 'static,
{
    let service = tower::service_fn(move |request: tonic::Request<Q>| {
        let response = tonic::Response::new(answer.clone()(request.into_inner()));
        std::future::ready(Ok::<_, Status>(response))
    });
    Grpc::new(ProstCodec::<A, Q>::default()).unary(service, request).await
}
