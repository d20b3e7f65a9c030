//! Calls to a gRPC server on loopback. The name of a procedure says what the server does.

#![allow(clippy::disallowed_methods, reason = "tests are their own executor")]

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc};
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::*;
use crate::environment::RealMachine;
use crate::peers::request_stream::answer_stream;

#[derive(Default)]
struct Server {
    /// The name of each RPC, and of each executed procedure.
    events: Mutex<Vec<String>>,
    /// Makes a stream expire at the moment when its next request arrives.
    expires: AtomicBool,
    /// The procedure `wait` holds this sender, and notifies `is_waiting`.
    held: Mutex<Option<mpsc::Sender<()>>>,
    is_waiting: Notify,
}

impl Server {
    async fn start(self) -> (Arc<Self>, CallConnections) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let server = Arc::new(self);
        let service = service_fn({
            let server = server.clone();
            move |request| server.clone().serve(request)
        });
        tokio::spawn(net::server().serve_with_incoming(service, TcpIncoming::from(listener)));
        (server, CallConnections::new(Connector { machine: Arc::new(RealMachine), address, dialer: None }))
    }

    async fn serve(
        self: Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Infallible> {
        let name = request.uri().path().rsplit('/').next().unwrap().to_owned();
        self.events.lock().push(name.clone());
        let mut grpc = Grpc::new(ProstCodec::<v1::CallResponse, v1::CallRequest>::default());
        let stream = |request: Request<Streaming<v1::CallRequest>>| {
            let (server, flags) = (self.clone(), self.clone());
            let expired = poll_fn(move |_| match flags.expires.swap(false, Ordering::SeqCst) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            });
            answer_stream(request.into_inner(), expired, move |request| server.clone().execute(request))
        };
        Ok(grpc.streaming(service_fn(stream), request).await)
    }

    async fn execute(self: Arc<Self>, request: v1::CallRequest) -> Result<v1::CallResponse, Status> {
        self.events.lock().push(request.procedure.clone());
        match request.procedure.as_str() {
            "crash" => panic!("the test has asked for this panic"),
            "fail" => {
                Ok(v1::CallResponse { response: serialized::encode(&StoreError::Lagging), is_error: true })
            }
            "wait" => {
                let _held = self.held.lock().take();
                self.is_waiting.notify_one();
                pending().await
            }
            _ => Ok(v1::CallResponse { response: request.request, is_error: false }),
        }
    }

    /// Without the RPCs, because a busy machine can make any stream expire.
    fn executed(&self) -> Vec<String> {
        self.events.lock().iter().filter(|event| !event.contains("Call")).cloned().collect()
    }

    fn count(&self, event: &str) -> usize {
        self.events.lock().iter().filter(|other| *other == event).count()
    }
}

async fn call(connections: &CallConnections, procedure: &str) -> Result<Bytes, TransportError> {
    connections
        .call(
            v1::CallRequest { procedure: procedure.to_owned(), ..Default::default() },
            &MemoryBudget::new(1 << 30),
        )
        .await
}

#[tokio::test]
async fn calls_reuse_a_stream_unless_it_has_carried_a_large_message() {
    let (server, connections) = Server::default().start().await;
    for _ in 0..100 {
        call(&connections, "echo").await.unwrap();
    }
    assert!(server.count("Call") < 50);
    let request = vec![0; MAX_REUSED_MESSAGE_BYTES + 1].into();
    connections
        .call(v1::CallRequest { request, ..Default::default() }, &MemoryBudget::new(1 << 30))
        .await
        .unwrap();
    assert!(connections.idle.lock().is_empty());
}

#[tokio::test]
async fn a_call_is_repeated_only_if_its_stream_has_expired() {
    let (server, connections) = Server::default().start().await;
    call(&connections, "first").await.unwrap();
    server.expires.store(true, Ordering::SeqCst);
    call(&connections, "late").await.unwrap();
    assert!(server.count("Call") >= 2);
    let failed = call(&connections, "fail").await;
    assert!(matches!(failed, Err(TransportError::Failed(StoreError::Lagging))));
    call(&connections, "next").await.unwrap();
    let crashed = call(&connections, "crash").await;
    assert!(matches!(crashed, Err(TransportError::ConnectionLost)), "{crashed:?}");
    assert_eq!(server.executed(), ["first", "late", "fail", "next", "crash"]);
}

#[tokio::test]
async fn a_waiting_call_blocks_no_other_call_and_can_be_cancelled() {
    let (held, mut dropped) = mpsc::channel(1);
    let (server, connections) = Server { held: Mutex::new(Some(held)), ..Server::default() }.start().await;
    call(&connections, "first").await.unwrap();
    let other_call = async {
        server.is_waiting.notified().await;
        call(&connections, "other").await.unwrap();
    };
    tokio::select! {
        result = call(&connections, "wait") => panic!("{result:?}"),
        () = other_call => {}
    }
    let timeout = std::time::Duration::from_secs(60);
    tokio::time::timeout(timeout, dropped.recv()).await.expect("the procedure is still running");
}
