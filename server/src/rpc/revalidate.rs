//! Repeats the authorization of long response streams.
//!
//! A stream can last for hours. In the meantime, its caller may lose a role or a grant, or its
//! certificate may expire. So the node checks the authorization again before it sends a message, at most twice per
//! second. If the check fails, the stream ends with an error.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use elastickv_access::Identity;
use elastickv_sys::clock::SharedClock;
use futures_util::StreamExt;
use http::{HeaderMap, Request, header};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;

use crate::error_response::ErrorResponse;
use crate::listener::access::AccessClass;
use crate::listener::{AuthorizationRequest, ConnectionInfo};
use crate::node::Node;

const INTERVAL: Duration = Duration::from_millis(500);

/// Whether the response is a stream to a client.
pub fn is_client_stream(path: &str) -> bool {
    matches!(
        path,
        "/Distribution/WatchCatalog"
            | "/elastickv.v1.Audit/VerifyJournal"
            | "/elastickv.v1.Backup/Fetch"
            | "/elastickv.v1.Encryption/WatchOperation"
            | "/elastickv.v1.Jobs/Verify"
            | "/elastickv.v1.Jobs/Watch"
            | "/elastickv.v1.Txn/Watch"
    )
}

/// Returns a function that adds the repeated check to a response body. Returns `None` if no check is needed.
pub fn revalidation(
    node: &Arc<Node>,
    class: AccessClass,
    actor: &Identity,
    request: &Request<Body>,
) -> Option<impl FnOnce(Body) -> Body + use<>> {
    let path = request.uri().path();
    if node.authorizer.authentication.is_none() || !is_client_stream(path) {
        return None;
    }
    let (clock, node) = (node.authorizer.clock.clone(), node.clone());
    let (path, headers) = (path.to_owned(), request.headers().clone());
    let info = request.extensions().get::<ConnectionInfo>().cloned();
    let permissions = actor.permissions().clone();
    let authorize = move || {
        let request =
            AuthorizationRequest { class, path: &path, connection: info.as_ref(), headers: &headers };
        let actor = node.authorizer.authorize(&request)?;
        if class != AccessClass::Read || actor.permissions().includes(&permissions) {
            return Ok(());
        }
        Err(ErrorResponse::not_permitted(
            &actor,
            format!("a grant of {actor} was revoked after this call began"),
        ))
    };
    Some(move |body| revalidated(body, clock, authorize))
}

/// Repeats the authorization while the body is streamed. If the authorization fails, the stream ends with the error.
fn revalidated(
    body: Body,
    clock: SharedClock,
    authorize: impl Fn() -> Result<(), ErrorResponse> + Send + 'static,
) -> Body {
    // An error response has only headers, and the headers frame must also close the stream. Otherwise, some clients do
    // not find the error status. So do not wrap an empty body.
    if body.is_end_stream() {
        return body;
    }

    let frames = BodyStream::new(body).scan((clock.now(), false), move |(last_check, denied), frame| {
        if *denied {
            return ready(None);
        }
        let now = clock.now();
        if frame.as_ref().is_ok_and(Frame::is_data) && now.since(*last_check) >= INTERVAL {
            *last_check = now;
            if let Err(refusal) = authorize() {
                *denied = true;
                return ready(Some(Ok(Frame::trailers(to_trailers(refusal)))));
            }
        }
        ready(Some(frame))
    });
    Body::new(StreamBody::new(frames))
}

fn to_trailers(refusal: ErrorResponse) -> HeaderMap {
    let (mut parts, _) = Status::from(refusal).into_http::<Body>().into_parts();
    parts.headers.remove(header::CONTENT_TYPE);
    parts.headers
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use bytes::Bytes;
    use elastickv_test_support::clock::ManualClock;
    use elastickv_types::ErrorReason;
    use http_body_util::BodyExt;
    use tonic::Code;

    use super::*;
    use crate::listener::access::class_of;
    use crate::listener::access::tests::all_rpcs;

    #[tokio::test]
    async fn a_stream_ends_when_its_caller_loses_the_permission() {
        let clock = ManualClock::at_unix_ms(1);
        let allowed = Arc::new(AtomicBool::new(true));
        let parts = (0..9).map(|part: u8| Ok::<_, Status>(Frame::data(Bytes::from(vec![part]))));
        let body = Body::new(StreamBody::new(futures_util::stream::iter(parts)));
        let permission = allowed.clone();
        let authorize = move || match permission.load(Ordering::SeqCst) {
            true => Ok(()),
            false => Err(ErrorResponse::new(
                Code::PermissionDenied,
                ErrorReason::NotPermitted,
                "the role was revoked",
            )),
        };
        let mut body = revalidated(body, clock.clone(), authorize);
        let mut next = async || body.frame().await.map(|frame| frame.unwrap().into_data());
        assert!(next().await.unwrap().is_ok());
        clock.advance(INTERVAL);
        assert!(next().await.unwrap().is_ok(), "still allowed");
        allowed.store(false, Ordering::SeqCst);
        assert!(next().await.unwrap().is_ok(), "the last check was too recent");
        clock.advance(INTERVAL);
        let last = next().await.unwrap().unwrap_err().into_trailers().unwrap();
        assert_eq!(last["grpc-status"], "7");
        assert!(last.get("content-type").is_none());
        assert!(next().await.is_none());
    }

    #[test]
    fn a_response_without_a_body_ends_right_after_its_headers() {
        let clock = ManualClock::at_unix_ms(1);
        assert!(revalidated(Body::empty(), clock, || Ok(())).is_end_stream());
    }

    #[test]
    fn permissions_are_rechecked_for_all_streams_to_clients() {
        let mut count = 0;
        for (path, streams) in all_rpcs() {
            // Streams between nodes are so short that they need no second check.
            let is_peer_rpc = class_of(&path) == Some(AccessClass::Peer);
            assert_eq!(is_client_stream(&path), streams && !is_peer_rpc, "{path}");
            count += usize::from(is_client_stream(&path));
        }
        assert!(count > 2, "{count}");
    }
}
