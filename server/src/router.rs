//! Passes each gRPC call to its service.
//!
//! The router of the gRPC library matches URL patterns, and allocates memory several times for each call. A gRPC path
//! always starts with the name of its service, so a lookup of this name is enough.

use std::convert::Infallible;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

pub type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;
type Handler = Box<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>;

#[derive(Default, derive_more::Debug)]
#[debug("ServiceRouter({} services)", _0.len())]
pub struct ServiceRouter(Vec<(&'static str, Handler)>);

impl ServiceRouter {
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
            None => Box::pin(async { Ok(Status::unimplemented("unknown service").into_http()) }),
        }
    }
}
