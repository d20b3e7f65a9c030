//! The middleware around all RPCs. It identifies the caller, assigns a request id, checks permissions and
//! collects metrics.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use elastickv_access::{FETCHING_KEYS, Identity};
use elastickv_sys::random;
use elastickv_types::ErrorReason;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::boot::Startup;
use crate::error_response::{ErrorResponse, grpc_code};
use crate::listener::access::{AccessClass, CLUSTER_HEADER, REQUEST_ID_HEADER, class_of, previewed_path};
use crate::listener::audit;
use crate::listener::{CallMemory, Caller, ConnectionInfo, PreviewMark, USERS_NOT_LOADED, not_a_member};
use crate::node::Node;
use crate::rpc::revalidate::revalidation;
use crate::rpc::router::{ResponseFuture, Router};
use crate::rpc::slow_requests::RequestTimer;

const MAX_REQUEST_ID_BYTES: usize = 128;

/// Receives all RPCs of a node, from the first moment of its startup.
#[derive(Clone, Debug)]
pub struct Gateway {
    startup: Arc<Startup>,
    running: Arc<OnceLock<Arc<AccessMiddleware>>>,
}

impl Gateway {
    pub fn new(startup: Arc<Startup>) -> Self {
        Self { startup, running: Arc::default() }
    }

    /// From now on, the services of the running node answer.
    pub fn open(&self, node: &Arc<Node>, router: Router) {
        self.running.get_or_init(|| Arc::new(AccessMiddleware { router, node: node.clone() }));
    }
}

impl tower::Service<Request<Body>> for Gateway {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> ResponseFuture {
        mark_preview(&mut request);
        if let Some(running) = self.running.get() {
            return running.call(request, true);
        }
        let startup = self.startup.clone();
        Box::pin(async move { Ok(startup.answer(request).await) })
    }
}

#[derive(Debug)]
struct AccessMiddleware {
    router: Router,
    node: Arc<Node>,
}

impl AccessMiddleware {
    fn admit(
        &self,
        request: &Request<Body>,
    ) -> Result<(AccessClass, Arc<Caller>, CallMemory), ErrorResponse> {
        let path = request.uri().path();
        let unknown = || {
            ErrorResponse::new(Code::Unimplemented, ErrorReason::UnknownCall, format!("unknown RPC {path}"))
        };
        let class = class_of(path).ok_or_else(unknown)?;
        let request_id = request_id(request.headers());
        let actor = audit::authorize(&self.node.authorizer, class, request, &request_id)?;
        let caller = Caller::new(actor, request, request_id);
        if let Err(refusal) = check_serving(&self.node, class, &caller.actor, request.headers()) {
            if class.is_privileged() {
                audit::log_rejected(&self.node.authorizer, &caller, &refusal);
            }
            return Err(refusal);
        }
        let info = request.extensions().get::<ConnectionInfo>();
        if let Some(info) = info {
            self.node.store.access().note_login(&info.user_slot, &caller.actor, info.address, "grpc");
        }
        if let (AccessClass::Read | AccessClass::Write, Some(info)) = (class, info) {
            let admitted = info.user_slot.admit(&caller.actor);
            admitted.map_err(|limit| ErrorResponse::store(self.node.control_group(), limit.into()))?;
        }
        // The sender of a peer call is checked only after its message has arrived. Until then, a node that is not a
        // member must not use the memory for replication.
        let is_stranger = class == AccessClass::Peer
            && matches!(&caller.actor, Identity::Node(name) if !self.node.control_group().is_member(name.full_id()));
        let charged_as = if is_stranger { AccessClass::Known } else { class };
        let memory = CallMemory::new(request, charged_as, &caller).for_watcher(request)?;
        Ok((class, Arc::new(caller), memory))
    }

    /// The first token after a rotation of its issuer's keys must not fail.
    fn call_after_fetch(self: Arc<Self>, request: Request<Body>) -> ResponseFuture {
        let credentials = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = credentials.and_then(|text| text.rsplit(' ').next()).unwrap_or_default().to_owned();
        Box::pin(async move {
            self.node.store.access().wait_for_key(&token).await;
            self.call(request, false).await
        })
    }

    fn call(self: &Arc<Self>, mut request: Request<Body>, may_wait: bool) -> ResponseFuture {
        let info = request.extensions().get::<ConnectionInfo>();
        let calls = info.map_or_default(|info| info.calls.clone());
        let admitted = self.admit(&request);
        let is_anonymous = match &admitted {
            Ok((class, ..)) => *class == AccessClass::Open,
            Err(refusal) => {
                refusal.reason != ErrorReason::NotReady.name()
                    || has_cause(refusal, USERS_NOT_LOADED)
                    || has_cause(refusal, FETCHING_KEYS)
            }
        };
        if is_anonymous {
            calls.record_anonymous_call();
        }
        let (class, caller, memory) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) if may_wait && has_cause(&refusal, FETCHING_KEYS) => {
                return self.clone().call_after_fetch(request);
            }
            Err(refusal) => {
                self.node.metrics.record_rejected_call(&refusal.reason);
                let response = Status::from(refusal).into_http();
                return Box::pin(async move { Ok(response) });
            }
        };
        let revalidation = revalidation(&self.node, class, &caller.actor, &request);
        let audit = audit::PendingAudit::begin(&self.node.store, &self.node.authorizer, class, &caller);
        request.extensions_mut().insert(caller.clone());
        let timer = RequestTimer::start(self.node.clone(), class, caller.clone());
        let authorizer = self.node.authorizer.clone();
        let response = self.router.call(memory.bound_request(request));
        Box::pin(async move {
            let result = response.await;
            timer.finish(
                result.as_ref().ok().and_then(|response| grpc_code(response.headers())).unwrap_or(Code::Ok),
            );
            result.map(|mut response| {
                // The headers contain `grpc-status` only if the call has failed.
                if !is_anonymous && !response.headers().contains_key("grpc-status") {
                    calls.lift_throttle();
                }
                if let Some(revalidation) = revalidation {
                    response = response.map(revalidation);
                }
                if let Some(audit) = audit {
                    response = audit.log_result(response);
                } else {
                    audit::log_if_denied(&authorizer, &caller, &response);
                }
                response = response.map(|body| memory.charge_response(body));
                if let Ok(value) = HeaderValue::from_str(&caller.request_id) {
                    response.headers_mut().insert(REQUEST_ID_HEADER, value);
                }
                response
            })
        })
    }
}

/// A preview passes through the same layers and the same handler as the real call.
fn mark_preview(request: &mut Request<Body>) {
    if let Some(uri) = previewed_path(request.uri().path()).and_then(|path| path.parse().ok()) {
        *request.uri_mut() = uri;
        request.extensions_mut().insert(PreviewMark);
    }
}

fn has_cause(refusal: &ErrorResponse, cause: &str) -> bool {
    refusal.facts.get("why").is_some_and(|why| why == cause)
}

fn request_id(headers: &HeaderMap) -> String {
    let given = headers.get(REQUEST_ID_HEADER).and_then(|value| value.to_str().ok());
    let given = given.filter(|text| !text.is_empty() && text.len() <= MAX_REQUEST_ID_BYTES);
    given.map_or_else(|| format!("{:016x}", random::fast_u64()), str::to_owned)
}

/// A node needs the membership for each call for which a client needs a role.
fn check_node_is_member(node: &Node, class: AccessClass, actor: &Identity) -> Result<(), ErrorResponse> {
    match actor {
        Identity::Node(name)
            if class.role().is_some() && node.control_group().member(name.full_id()).is_none() =>
        {
            Err(not_a_member(actor))
        }
        _ => Ok(()),
    }
}

/// Whether this node currently answers calls of this class.
fn check_serving(
    node: &Node,
    class: AccessClass,
    actor: &Identity,
    headers: &HeaderMap,
) -> Result<(), ErrorResponse> {
    if matches!(class, AccessClass::Open | AccessClass::Known | AccessClass::Peer) {
        return Ok(());
    }
    check_node_is_member(node, class, actor)?;
    let cluster = node
        .identity
        .cluster()
        .ok_or_else(|| ErrorResponse::not_ready("NoCluster", "this node does not belong to a cluster yet"))?;
    let expected = headers.get(CLUSTER_HEADER).and_then(|value| value.to_str().ok());
    if expected.is_some_and(|expected| expected != cluster.id.to_string()) {
        let text = format!("this node belongs to cluster {} ({})", cluster.name, cluster.id);
        return Err(ErrorResponse::precondition(ErrorReason::ForeignCluster, text));
    }
    if node.serving_state.is_stopping() {
        return Err(ErrorResponse::not_ready("Stopping", "this node is stopping"));
    }
    Ok(())
}
