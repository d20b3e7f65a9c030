//! The audit log. Each privileged call is logged with its caller, address, operation id and result. The content of a
//! call is never logged.
//!
//! A caller can attach a reason to a call, and the reason is logged too. Destructive calls are always logged, and other
//! writes only if they have a reason. A call is logged even if its client disconnects, because the call may have had an
//! effect. Streams are logged when they end. Refusals have a rate limit, and so have the other calls that have
//! destroyed nothing, unless their caller is privileged.
//!
//! The journal gets the outcome of a call that has announced itself, and a summary of the other audited calls.

use std::sync::Arc;

use elastickv_access::{AuditLine, Identity, Subject};
use elastickv_store::Store;
use futures_util::StreamExt;
use http::{Request, Response};
use http_body_util::{BodyStream, StreamBody};
use tonic::body::Body;

use crate::error_response::{ErrorResponse, grpc_code};
use crate::listener::access::{
    AccessClass, DESTRUCTIVE_RPCS, FOLLOW_RPC, LIST_JOURNAL_RPC, Recording, recording_of,
};
use crate::listener::{AuthorizationRequest, Authorizer, Caller, ConnectionInfo};

/// Authorizes a call, and logs it if it is rejected.
pub fn authorize(
    authorizer: &Authorizer,
    class: AccessClass,
    request: &Request<Body>,
    request_id: &str,
) -> Result<Identity, ErrorResponse> {
    let authorized = authorizer.authorize(&AuthorizationRequest::of(class, request));
    if let Err(refusal) = &authorized {
        let actor = refusal.facts.get("actor").map_or("unknown", String::as_str);
        let address = request.extensions().get::<ConnectionInfo>().map(|info| info.address);
        let (call, result) = (request.uri().path(), &*refusal.reason);
        AuditLine { actor, address, call, request_id, result, ..AuditLine::default() }
            .write_refusal(authorizer);
    }
    authorized
}

/// Logs an authorized call that was rejected before it reached its service.
pub fn log_rejected(authorizer: &Authorizer, caller: &Caller, refusal: &ErrorResponse) {
    line(caller, &caller.actor.to_string(), &refusal.reason).write_refusal(authorizer);
}

/// Logs a call that is not audited otherwise, if its service has refused it for lack of a grant.
pub fn log_if_denied(authorizer: &Authorizer, caller: &Caller, response: &Response<Body>) {
    if grpc_code(response.headers()) == Some(tonic::Code::PermissionDenied) {
        line(caller, &caller.actor.to_string(), "NotPermitted").write_refusal(authorizer);
    }
}

fn is_destructive(caller: &Caller) -> bool {
    DESTRUCTIVE_RPCS.contains(&caller.path.as_str()) && !caller.is_preview
}

/// Whether a result shows that its call had no effect.
fn is_refusal(result: &str) -> bool {
    [
        "InvalidArgument",
        "NotFound",
        "PermissionDenied",
        "FailedPrecondition",
        "OutOfRange",
        "ResourceExhausted",
    ]
    .contains(&result)
}

/// An accepted call whose audit line is written as soon as the result is known.
#[derive(Debug)]
pub struct PendingAudit {
    /// `None` after the line was written.
    caller: Option<Arc<Caller>>,
    /// `None` for a privileged call.
    rate_limit: Option<Arc<Authorizer>>,
    /// `None` if the journal records nothing of the call.
    store: Option<Store>,
}

impl PendingAudit {
    /// Returns `None` if the call is not audited.
    pub fn begin(
        store: &Store,
        authorizer: &Arc<Authorizer>,
        class: AccessClass,
        caller: &Arc<Caller>,
    ) -> Option<Self> {
        let is_audited = class.role()?.is_audited(&caller.reason) || is_destructive(caller);
        is_audited.then(|| Self {
            caller: Some(caller.clone()),
            rate_limit: (!class.is_privileged()).then(|| authorizer.clone()),
            store: (recording_of(&caller.path, class) != Recording::Neither).then(|| store.clone()),
        })
    }

    /// Logs the gRPC status. The status is in the headers for an error, and in the trailers for a success.
    pub fn log_result(mut self, response: Response<Body>) -> Response<Body> {
        if let Some(code) = grpc_code(response.headers()) {
            self.write(&format!("{code:?}"));
            return response;
        }
        response.map(|body| {
            let frames = BodyStream::new(body).inspect(move |frame| match frame {
                Ok(frame) => {
                    if let Some(code) = frame.trailers_ref().and_then(grpc_code) {
                        self.write(&format!("{code:?}"));
                    }
                }
                Err(status) => self.write(&format!("{:?}", status.code())),
            });
            Body::new(StreamBody::new(frames))
        })
    }

    fn write(&mut self, result: &str) {
        let Some(caller) = self.caller.take() else { return };
        if caller.is_preview {
            // Even without a subject, a preview must not look like a change.
            caller.set_subject("this call");
        }
        let entry = caller.entry.lock().take();
        match (entry, &self.store) {
            (Some(entry), _) => entry.finish(result),
            (None, Some(store)) => store.access().summarize(caller.record(), result),
            (None, None) => {}
        }
        if [FOLLOW_RPC, LIST_JOURNAL_RPC].contains(&caller.path.as_str()) {
            return;
        }
        let actor = caller.actor.to_string();
        match &self.rate_limit {
            Some(authorizer) if !is_destructive(&caller) || is_refusal(result) => {
                line(&caller, &actor, result).write_limited(&**authorizer)
            }
            _ => line(&caller, &actor, result).write(),
        }
    }
}

impl Drop for PendingAudit {
    fn drop(&mut self) {
        self.write("Abandoned");
    }
}

fn line<'a>(caller: &'a Caller, actor: &'a str, result: &'a str) -> AuditLine<'a> {
    let Caller { address, path, request_id, reason, .. } = caller;
    let subject = caller.subject.get().map_or("", Subject::logged);
    AuditLine { actor, address: *address, call: path, subject, request_id, result, reason }
}

#[cfg(test)]
mod tests {
    use std::io;

    use bytes::Bytes;
    use http::HeaderMap;
    use http_body_util::BodyExt;
    use tonic::Status;

    use super::*;

    fn pending() -> PendingAudit {
        let actor = Identity::Node("n1".parse().unwrap());
        let (path, request_id) = ("/some.Service/Call".to_owned(), "7".to_owned());
        let caller = Arc::new(Caller { actor, path, request_id, ..Caller::default() });
        PendingAudit { caller: Some(caller), rate_limit: None, store: None }
    }

    /// Checks that `action` logs exactly one line, with the caller and this result.
    fn assert_logged(result: &str, action: impl Future<Output = ()>) {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber =
            tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).with_ansi(false).finish();
        tracing::subscriber::with_default(subscriber, || {
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(action);
        });
        let line = io::read_to_string(log).unwrap();
        assert!(line.contains(&format!("result={result:?}")) && line.contains("actor=\"node:n1\""), "{line}");
        assert_eq!(line.lines().count(), 1, "{line}");
    }

    fn response(grpc_status: &str) -> Response<Body> {
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), grpc_status.parse().unwrap())]);
        let body = http_body_util::Full::new(Bytes::from_static(b"answer"));
        let body = body.map_err(|never| match never {});
        Response::new(Body::new(body.with_trailers(std::future::ready(Some(Ok(trailers))))))
    }

    #[test]
    fn the_result_of_a_call_comes_from_its_trailers_or_headers() {
        assert_logged("Aborted", async {
            pending().log_result(response("10")).into_body().collect().await.unwrap();
        });
        assert_logged("NotFound", async { drop(pending().log_result(Status::not_found("no").into_http())) });
    }

    #[test]
    fn an_abandoned_call_is_logged() {
        assert_logged("Abandoned", async { drop(pending()) });
        assert_logged("Abandoned", async {
            pending().log_result(response("0")).into_body().frame().await.unwrap().unwrap();
        });
    }
}
