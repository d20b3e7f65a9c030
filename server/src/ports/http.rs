//! The HTTP endpoints `/metrics`, `/healthz` and `/readyz`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use elastickv_access::Role;
use elastickv_proto::v1::Availability;
use futures_util::StreamExt;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;

use crate::boot::Startup;
use crate::listener::access::AccessClass;
use crate::listener::{AuthorizationRequest, ConnectionInfo, Listener};
use crate::metrics;
use crate::node::Node;

/// How long a connection may be idle. Many monitoring systems keep one connection and send a request every
/// minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const MAX_REQUEST_BYTES: usize = 16 << 10;

pub(crate) async fn serve(listener: Listener, startup: Arc<Startup>) {
    let pages = Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(startup);
    let mut connections = pin!(listener.connections());
    while let Some(Ok(connection)) = connections.next().await {
        let pages = pages.clone().layer(Extension(ConnectInfo(connection.info.clone())));
        elastickv_sys::task::spawn(async move {
            let mut server = Builder::new(TokioExecutor::new()).http1_only();
            server
                .http1()
                .timer(TokioTimer::new())
                .header_read_timeout(IDLE_TIMEOUT)
                .max_buf_size(MAX_REQUEST_BYTES);
            let served = server.serve_connection(TokioIo::new(connection), TowerToHyperService::new(pages));
            if let Err(error) = served.await {
                tracing::debug!(error, "an HTTP connection failed");
            }
        });
    }
}

/// Fails if the group has stopped because of a fault.
async fn healthz(State(startup): State<Arc<Startup>>) -> impl IntoResponse {
    match startup.node().and_then(|node| node.control_group().status().fault) {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(fault) => (StatusCode::INTERNAL_SERVER_ERROR, format!("Fault: {fault}\n")),
    }
}

async fn readyz(State(startup): State<Arc<Startup>>) -> impl IntoResponse {
    if let Some(node) = startup.node() {
        *node.serving_state.last_probe.lock() = Some(node.clock.now());
    }
    let reasons = startup.reasons();
    if reasons.is_empty() {
        return (StatusCode::OK, startup.node().map_or("ready\n", |node| ready_text(node)).to_owned());
    }
    let lines: String = reasons.iter().map(|reason| format!("{reason}\n")).collect();
    (StatusCode::SERVICE_UNAVAILABLE, lines)
}

/// A node that serves reads stays ready. It knows about failing writes only for the groups that it leads.
fn ready_text(node: &Node) -> &'static str {
    let states =
        Vec::from_iter(node.hosting.replicas().iter().map(|replica| node.availability(replica.handle())));
    if states.contains(&Availability::ReadOnly) {
        "ready, but writes fail: NoCommit\n"
    } else if states.contains(&Availability::Full) {
        "ready, but writes are rejected: StorageFull\n"
    } else if node.space.is_full() {
        "ready, but the disk of this node is full: StorageFull\n"
    } else {
        "ready\n"
    }
}

/// Callers need the role `monitor` or `operate`.
async fn metrics(
    State(startup): State<Arc<Startup>>,
    ConnectInfo(info): ConnectInfo<ConnectionInfo>,
    headers: HeaderMap,
) -> Response {
    let (class, connection) = (AccessClass::State, Some(&info));
    let request = AuthorizationRequest { class, path: "/metrics", connection, headers: &headers };
    match startup.authorizer.authorize(&request) {
        Ok(actor) if actor.has(Role::Monitor) || actor.has(Role::Operate) => {}
        Ok(actor) => {
            return (StatusCode::FORBIDDEN, format!("{actor} needs the role monitor\n")).into_response();
        }
        Err(refusal) => return (StatusCode::UNAUTHORIZED, format!("{}\n", refusal.message)).into_response(),
    }
    let Some(node) = startup.node() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "the node is still starting\n").into_response();
    };
    let content_type = [("content-type", "text/plain; version=0.0.4; charset=utf-8")];
    match metrics::render(node) {
        Ok(text) => (content_type, text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, content_type, error.to_string()).into_response(),
    }
}
