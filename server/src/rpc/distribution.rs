//! `Distribution`: the catalog of ranges, for older clients. They call a range a *route*.
//!
//! Every node answers from its own copy of the catalog, which may lag. That is harmless, because any node takes any
//! request.

use std::num::NonZeroU32;
use std::sync::Arc;

use elastickv_access::ResourceKind;
use elastickv_fsm::{Catalog, RangeDescriptor, RangeRejection};
use elastickv_proto::catalog_watch_event::Payload;
use elastickv_proto::distribution_server::Distribution;
use elastickv_proto::*;
use elastickv_ranges::RangesError;
use elastickv_store::{Store, StoreError};
use elastickv_types::{ErrorReason, LogIndex, RangeId};
use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::{Request, Response, Status};

use super::RpcResult;
use super::ranges::check_may_see;
use crate::error_response::ErrorResponse;
use crate::listener::Caller;
use crate::node::Node;

const WATCH_PROTOCOL: u32 = 1;

/// For these clients, the first version is 1. No change has that log index, because the first leader's entry has it.
fn version(catalog: &Catalog) -> u64 {
    catalog.version.get().max(1)
}

fn route(catalog: &Catalog, range: &RangeDescriptor) -> RouteDescriptor {
    let is_moving = catalog.moves.values().any(|moving| moving.span.keys().contains(&range.span.start));
    RouteDescriptor {
        route_id: range.id.get(),
        start: range.span.start.clone(),
        end: range.span.end.clone(),
        raft_group_id: range.group.get(),
        state: if is_moving { RouteState::MigratingSource } else { RouteState::Active }.into(),
        parent_route_id: range.parent.map_or(0, RangeId::get),
        split_at_hlc: range.split_at.get(),
    }
}

fn routes(catalog: &Catalog) -> Vec<RouteDescriptor> {
    catalog.ranges().map(|range| route(catalog, range)).collect()
}

/// Waits for a catalog that is newer than `known`. Changes within one heartbeat interval are combined.
async fn next_catalog(store: &Store, known: u64) -> Result<Arc<Catalog>, Status> {
    let control = store.groups().control().handle();
    while !store.is_stopping() {
        let catalog = store.groups().catalog();
        if version(&catalog) > known {
            return Ok(catalog);
        }
        tokio::time::sleep(control.config().heartbeat).await;
    }
    Err(ErrorResponse::store(control, StoreError::Stopping).into())
}

impl Node {
    fn visible_catalog(&self, caller: &Caller) -> Result<Arc<Catalog>, Status> {
        let catalog = self.store.groups().catalog();
        check_may_see(caller, &catalog).map_err(|error| self.refusal(error))?;
        Ok(catalog)
    }

    fn check_split(&self, catalog: &Catalog, request: &SplitRangeRequest) -> Result<(), ErrorResponse> {
        let refuse = |rejection| self.ranges_refusal(RangesError::Rejected(rejection));
        if request.expected_catalog_version != version(catalog) {
            let (expected, found) =
                (LogIndex::new(request.expected_catalog_version), LogIndex::new(version(catalog)));
            return Err(refuse(RangeRejection::CatalogChanged { expected, found }));
        }
        let id = RangeId::new(request.route_id);
        let span = &catalog.range(id).ok_or_else(|| refuse(RangeRejection::UnknownRange(id)))?.span;
        match span.keys().contains(&request.split_key) && request.split_key != span.start {
            true => Ok(()),
            false => Err(ErrorResponse::bad_request(
                ErrorReason::BadSplitKey,
                format!("the key is not inside route {id}"),
            )),
        }
    }
}

impl Distribution for Node {
    async fn get_route(&self, request: Request<GetRouteRequest>) -> RpcResult<GetRouteResponse> {
        let (caller, request) = Caller::with_message(request);
        let RangeDescriptor { span, group, .. } =
            self.visible_catalog(&caller)?.range_of(&request.key).clone();
        Ok(Response::new(GetRouteResponse { start: span.start, end: span.end, raft_group_id: group.get() }))
    }

    async fn list_routes(&self, request: Request<ListRoutesRequest>) -> RpcResult<ListRoutesResponse> {
        let catalog = self.visible_catalog(&Caller::with_message(request).0)?;
        Ok(Response::new(ListRoutesResponse { catalog_version: version(&catalog), routes: routes(&catalog) }))
    }

    async fn get_timestamp(&self, request: Request<GetTimestampRequest>) -> RpcResult<GetTimestampResponse> {
        let (caller, message) = Caller::with_message(request);
        let count = NonZeroU32::new(message.count).unwrap_or(NonZeroU32::MIN);
        let first = self.store.kv().allocate_timestamps(caller.requester(), count).await;
        let first = first.map_err(|error| self.refusal(error))?;
        Ok(Response::new(GetTimestampResponse { timestamp: first.get(), count: count.get() }))
    }

    async fn split_range(&self, request: Request<SplitRangeRequest>) -> RpcResult<SplitRangeResponse> {
        let request = request.into_inner();
        let leader = self.balancer.leader().await.map_err(|error| self.ranges_refusal(error))?;
        let before = leader.catalog();
        self.check_split(&before, &request)?;
        leader
            .split(&request.split_key, Some(before.version))
            .await
            .map_err(|error| self.ranges_refusal(error))?;
        let after = leader.catalog();
        let route_of = |key: &[u8]| Some(route(&after, after.range_of(key)));
        Ok(Response::new(SplitRangeResponse {
            catalog_version: version(&after),
            left: route_of(&before.range_of(&request.split_key).span.start),
            right: route_of(&request.split_key),
        }))
    }

    async fn get_catalog_capabilities(
        &self,
        _request: Request<CatalogCapabilitiesRequest>,
    ) -> RpcResult<CatalogCapabilitiesResponse> {
        Ok(Response::new(CatalogCapabilitiesResponse {
            supported_protocol_versions: vec![WATCH_PROTOCOL],
            current_version: version(&self.store.groups().catalog()),
            oldest_delta_version: 0,
            max_batch_size: 1,
        }))
    }

    type WatchCatalogStream = BoxStream<'static, Result<CatalogWatchEvent, Status>>;

    /// Sends only snapshots. Clients require that a delta increases the version by exactly one, but the versions of
    /// this catalog are log indexes.
    async fn watch_catalog(
        &self,
        request: Request<CatalogWatchRequest>,
    ) -> RpcResult<Self::WatchCatalogStream> {
        let (caller, request) = Caller::with_message(request);
        caller.check_reads_all(ResourceKind::Kv).map_err(|error| self.refusal(error))?;
        if request.protocol_version != WATCH_PROTOCOL {
            let text =
                format!("protocol version {} is unknown; use {WATCH_PROTOCOL}", request.protocol_version);
            return Err(ErrorResponse::precondition(ErrorReason::Malformed, text).into());
        }
        let events =
            stream::try_unfold((self.store.clone(), request.after_version), |(store, known)| async move {
                let catalog = next_catalog(&store, known).await?;
                let snapshot = CatalogSnapshotReset { version: version(&catalog), routes: routes(&catalog) };
                Ok(Some((
                    CatalogWatchEvent { payload: Some(Payload::Snapshot(snapshot)) },
                    (store, version(&catalog)),
                )))
            });
        Ok(Response::new(events.boxed()))
    }
}
