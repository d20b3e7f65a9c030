//! Passes each RPC to its service.
//!
//! The router of tonic is a general HTTP router. It parses the path, and clones and boxes several layers for each call.

use std::convert::Infallible;

use futures_util::future::{self, BoxFuture};
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

pub type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;
type ServiceHandler = Box<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>;

#[derive(Default, derive_more::Debug)]
#[debug("Router({} services)", _0.len())]
pub struct Router(Vec<(&'static str, ServiceHandler)>);

impl Router {
    /// Adds a generated service. Such a service is always ready, so the router does not call `poll_ready`.
    pub fn with<S>(mut self, service: S) -> Self
    where
        S: Service<Request<Body>, Future = ResponseFuture> + NamedService + Clone + Send + Sync + 'static,
    {
        self.0.push((S::NAME, Box::new(move |request| service.clone().call(request))));
        self
    }

    pub fn call(&self, request: Request<Body>) -> ResponseFuture {
        let service = request.uri().path().split('/').nth(1);
        match self.0.iter().find(|(name, _)| Some(*name) == service) {
            Some((_, handler)) => handler(request),
            None => Box::pin(future::ok(Status::unimplemented("unknown service").into_http())),
        }
    }
}
