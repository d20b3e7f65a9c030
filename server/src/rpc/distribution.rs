//! `Distribution`: the assignment of keys to groups. Currently one group has all keys.

use std::num::NonZeroU32;

use bytes::Bytes;
use elastickv_proto::distribution_server::Distribution;
use elastickv_proto::{
    GetRouteRequest, GetRouteResponse, GetTimestampRequest, GetTimestampResponse, ListRoutesRequest,
    ListRoutesResponse, RouteDescriptor, RouteState,
};
use tonic::{Request, Response};

use super::RpcResult;
use crate::listener::Caller;
use crate::node::Node;

/// The routing table never changes. It has one route for all keys.
const FIRST_VERSION: u64 = 1;
const FIRST_ROUTE: u64 = 1;

#[tonic::async_trait]
impl Distribution for Node {
    async fn get_route(&self, request: Request<GetRouteRequest>) -> RpcResult<GetRouteResponse> {
        let raft_group_id = self.store.groups().id_of_key(&request.get_ref().key).get();
        Ok(Response::new(GetRouteResponse { start: Bytes::new(), end: Bytes::new(), raft_group_id }))
    }

    async fn list_routes(&self, _request: Request<ListRoutesRequest>) -> RpcResult<ListRoutesResponse> {
        let route = RouteDescriptor {
            route_id: FIRST_ROUTE,
            raft_group_id: self.store.groups().id_of_key(&[]).get(),
            state: RouteState::Active.into(),
            ..RouteDescriptor::default()
        };
        Ok(Response::new(ListRoutesResponse { catalog_version: FIRST_VERSION, routes: vec![route] }))
    }

    async fn get_timestamp(&self, request: Request<GetTimestampRequest>) -> RpcResult<GetTimestampResponse> {
        let (caller, message) = Caller::with_message(request);
        let count = NonZeroU32::new(message.count).unwrap_or(NonZeroU32::MIN);
        let first = self.store.allocate_timestamps(caller.requester(), count).await;
        let first = first.map_err(|error| self.refusal(error))?;
        Ok(Response::new(GetTimestampResponse { timestamp: first.get(), count: count.get() }))
    }
}
