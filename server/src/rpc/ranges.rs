//! `Ranges`: the catalog of ranges, and the placement of their replicas.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_access::{CallEffect, ResourceKind, Role};
use elastickv_fsm::{Catalog, PlacementSettings, RangeDescriptor, RangeRejection};
use elastickv_health::Health;
use elastickv_proto::v1;
use elastickv_proto::v1::ranges_server::Ranges;
use elastickv_ranges::{
    ActivityKind, ControlLeader, DEFAULT_SETTINGS, MoveTarget, RangesError, Survey, UsageTotals,
};
use elastickv_store::StoreError;
use elastickv_types::{ErrorReason, GroupId, KeySpan, RangeId, Span, SpanSet};
use tonic::{Code, Request, Response, Status};

use super::range_names::RangeNames;
use super::{RpcResult, wire};
use crate::convert::ranges as convert;
use crate::error_response::ErrorResponse;
use crate::listener::{Caller, previewed};
use crate::node::Node;

const DEFAULT_PAGE_RANGES: usize = 1000;
const MAX_PAGE_RANGES: usize = 10_000;
/// With this limit, a page fits into the default message size of gRPC clients.
const MAX_PAGE_KEY_BYTES: usize = 2 << 20;
const UNCHECKED_MOVE: &str = "whether the receiving nodes can store the range";

impl Node {
    pub(super) fn ranges_refusal(&self, error: RangesError) -> ErrorResponse {
        let message = error.to_string();
        match error {
            RangesError::Store(error) => ErrorResponse::store(self.control_group(), error),
            RangesError::Rejected(rejection) => rejection_response(rejection),
            RangesError::UnknownMember(name) => {
                ErrorResponse::new(Code::NotFound, ErrorReason::UnknownMember, message).with("member", name)
            }
            RangesError::InvalidPlacement(_) => {
                ErrorResponse::bad_request(ErrorReason::InvalidPlacement, message)
            }
            RangesError::Failed(_) => ErrorResponse::new(Code::Aborted, ErrorReason::MoveFailed, message),
            RangesError::RecoveryRefused(_) => {
                ErrorResponse::precondition(ErrorReason::RecoveryRefused, message)
            }
            RangesError::QuorumLoss { node, group } => {
                ErrorResponse::precondition(ErrorReason::DataQuorumLoss, message)
                    .with("member", node)
                    .with("group", group)
            }
        }
    }

    /// Runs a request that only the leader of the control group serves.
    pub(super) async fn as_control_leader<T, F>(
        &self,
        serve: impl FnOnce(Arc<ControlLeader>) -> F,
    ) -> RpcResult<T>
    where
        F: Future<Output = Result<T, RangesError>>,
    {
        let leader = self.balancer.leader().await.map_err(|error| self.ranges_refusal(error))?;
        Ok(Response::new(serve(leader).await.map_err(|error| self.ranges_refusal(error))?))
    }
}

fn rejection_response(rejection: RangeRejection) -> ErrorResponse {
    let (code, reason) = match rejection {
        RangeRejection::CatalogChanged { .. } => (Code::Aborted, ErrorReason::CatalogChanged),
        RangeRejection::UnknownRange(_) => (Code::NotFound, ErrorReason::UnknownRange),
        RangeRejection::UnknownGroup(_) => (Code::NotFound, ErrorReason::UnknownGroup),
        RangeRejection::NotAdjacent { .. } => (Code::InvalidArgument, ErrorReason::NotAdjacent),
        RangeRejection::TooManyRanges => (Code::FailedPrecondition, ErrorReason::InvalidPlacement),
        // The last two mean that the balancer has changed the ranges during the request.
        RangeRejection::RangeMoving(_)
        | RangeRejection::GroupBusy(_)
        | RangeRejection::DifferentGroups { .. }
        | RangeRejection::InvalidMove => (Code::Aborted, ErrorReason::RangeBusy),
        _ => (Code::Aborted, ErrorReason::MoveFailed),
    };
    ErrorResponse::new(code, reason, rejection)
}

/// The boundaries between ranges are user keys. So only callers that can read data may see them. The role `operate` can
/// read data through a backup.
pub(super) fn check_may_see(caller: &Caller, catalog: &Catalog) -> Result<(), StoreError> {
    if catalog.ranges().len() == 1 || caller.actor.has(Role::Operate) {
        return Ok(());
    }
    caller.actor.require(Role::Read)?;
    caller.check_reads_all(ResourceKind::Kv)
}

fn list(
    leader: &ControlLeader,
    survey: &Survey,
    health: &Health,
    request: &v1::ListRangesRequest,
) -> v1::ListRangesResponse {
    let catalog = &survey.catalog;
    let groups = convert::groups(survey.groups(), health, survey.settings);
    let stuck = leader
        .running(survey)
        .into_iter()
        .filter(|work| work.is_stuck && work.kind == ActivityKind::MoveRanges);
    let stuck: BTreeSet<_> = stuck.filter_map(|work| work.to_group).collect();
    let is_stuck =
        |range: &RangeDescriptor| survey.move_of(range).is_some_and(|moving| stuck.contains(&moving.to));
    let ids = |is_wanted: &dyn Fn(&v1::GroupPlacement) -> bool| -> BTreeSet<u64> {
        groups.iter().filter(|group| is_wanted(group)).map(|group| group.group_id).collect()
    };
    let on_node = ids(&|group| group.replicas.iter().any(|replica| replica.node == request.node));
    let unhealthy = ids(&|group| group.health() != v1::GroupHealth::Healthy);
    let matching = catalog.ranges_in(KeySpan { start: &request.from_key, end: &[] }).filter(|range| {
        [0, range.id.get()].contains(&request.range_id)
            && [0, range.group.get()].contains(&request.group_id)
            && (request.node.is_empty() || on_node.contains(&range.group.get()))
            && (!request.unhealthy_only || unhealthy.contains(&range.group.get()) || is_stuck(range))
    });
    let (page, next_key) = page(matching, request.limit);
    let describe = |range: &RangeDescriptor| v1::RangeStatus {
        usage: survey.usage(range).map(|usage| convert::usage(UsageTotals::default().plus(usage))),
        moving_to_group_id: survey.move_of(range).map_or(0, |moving| moving.to.get()),
        move_stuck: is_stuck(range),
        ..convert::range(range)
    };
    v1::ListRangesResponse {
        catalog_version: catalog.version.get(),
        ranges: page.into_iter().map(describe).collect(),
        groups,
        next_key,
        total_ranges: catalog.ranges().len() as u64,
    }
}

/// The first ranges, and the start of the next one.
fn page<'a>(
    ranges: impl Iterator<Item = &'a RangeDescriptor>,
    limit: u32,
) -> (Vec<&'a RangeDescriptor>, Option<Bytes>) {
    let limit = wire::limit(limit).unwrap_or(DEFAULT_PAGE_RANGES).min(MAX_PAGE_RANGES);
    let (mut page, mut key_bytes) = (Vec::new(), 0);
    for range in ranges {
        if page.len() == limit || key_bytes > MAX_PAGE_KEY_BYTES {
            return (page, Some(range.span.start.clone()));
        }
        key_bytes += range.span.start.len() + range.span.end.len();
        page.push(range);
    }
    (page, None)
}

pub(super) fn changed_settings(
    old: PlacementSettings,
    request: &v1::ConfigurePlacementRequest,
) -> PlacementSettings {
    PlacementSettings {
        replicas: request.replicas.map_or(old.replicas, |replicas| replicas.try_into().unwrap_or(u8::MAX)),
        range_bytes: request.range_bytes.unwrap_or(old.range_bytes),
        dead_after_ms: request.dead_after_ms.unwrap_or(old.dead_after_ms),
        paused: request.paused.unwrap_or(old.paused),
    }
}

fn move_target(request: &v1::MoveRangeRequest) -> Result<MoveTarget, ErrorResponse> {
    match GroupId::from_u64(request.group_id) {
        None => request
            .nodes
            .iter()
            .map(|name| wire::node_name(name))
            .collect::<Result<_, _>>()
            .map(MoveTarget::Nodes),
        Some(group) if request.nodes.is_empty() => Ok(MoveTarget::Group(group)),
        Some(_) => Err(ErrorResponse::bad_request(
            ErrorReason::InvalidPlacement,
            "name either nodes or a group, not both",
        )),
    }
}

impl Ranges for Node {
    async fn list_ranges(
        &self,
        request: Request<v1::ListRangesRequest>,
    ) -> RpcResult<v1::ListRangesResponse> {
        let (caller, request) = Caller::with_message(request);
        self.as_control_leader(|leader| async move {
            let survey = leader.survey().await?;
            check_may_see(&caller, &survey.catalog)?;
            let mut response =
                list(&leader, &survey, &*self.judge_health(survey.answering_members()).await, &request);
            if request.with_names {
                let names = RangeNames::load(&self.store, &caller.actor).await;
                for range in &mut response.ranges {
                    range.contents =
                        names.describe(Span { start: range.start.clone(), end: range.end.clone() });
                }
            }
            Ok(response)
        })
        .await
    }

    async fn get_placement(
        &self,
        request: Request<v1::GetPlacementRequest>,
    ) -> RpcResult<v1::PlacementStatus> {
        let (caller, request) = Caller::with_message(request);
        self.as_control_leader(|leader| async move {
            let survey = leader.survey().await?;
            let mut status = convert::status(
                leader.status(&survey),
                &*self.judge_health(survey.answering_members()).await,
            );
            let unavailable = Vec::from_iter(
                status.groups.iter_mut().filter(|group| group.health() == v1::GroupHealth::Unavailable),
            );
            if request.with_names
                && !unavailable.is_empty()
                && check_may_see(&caller, &survey.catalog).is_ok()
            {
                let names = RangeNames::load(&self.store, &caller.actor).await;
                for group in unavailable {
                    let ranges = survey.catalog.ranges().filter(|range| range.group.get() == group.group_id);
                    group.contents =
                        names.describe(SpanSet::from_iter(ranges.map(|range| range.span.clone())));
                }
            }
            Ok(status)
        })
        .await
    }

    async fn configure_placement(
        &self,
        request: Request<v1::ConfigurePlacementRequest>,
    ) -> RpcResult<v1::ConfigurePlacementResponse> {
        let (caller, mut request) = Caller::with_message(request);
        request.dry_run |= caller.is_preview;
        if !request.dry_run {
            let before = self.store.groups().catalog().placement.unwrap_or(DEFAULT_SETTINGS);
            let PlacementSettings { replicas, range_bytes, dead_after_ms, paused } =
                changed_settings(before, &request);
            let state = if paused { "paused" } else { "running" };
            let subject = format!(
                "{state}, {replicas} replicas, ranges of {range_bytes} bytes, dead after {dead_after_ms} ms"
            );
            caller.announce(&self.store, CallEffect::Repairs, subject).await?;
        }
        self.as_control_leader(|leader| async move {
            let before = leader.catalog().placement;
            let settings = changed_settings(before.unwrap_or(DEFAULT_SETTINGS), &request);
            let health = self.judge_health(leader.survey().await?.answering_members()).await;
            Ok(v1::ConfigurePlacementResponse {
                status: Some(convert::status(leader.configure(settings, request.dry_run).await?, &health)),
                before: before.map(convert::settings),
                unchanged: before == Some(settings),
            })
        })
        .await
    }

    async fn split_ranges(
        &self,
        request: Request<v1::SplitRangesRequest>,
    ) -> RpcResult<v1::SplitRangesResponse> {
        let (caller, v1::SplitRangesRequest { keys }) = Caller::with_message(request);
        self.as_control_leader(|leader| async move {
            if caller.is_preview {
                return leader.check_splits(&keys).map(|()| v1::SplitRangesResponse::default());
            }
            let created = leader.split_all(keys.clone()).await?;
            let catalog = leader.catalog();
            let ranges = keys.iter().map(|key| convert::range(catalog.range_of(key))).collect();
            Ok(v1::SplitRangesResponse { catalog_version: catalog.version.get(), ranges, created })
        })
        .await
    }

    async fn merge_ranges(
        &self,
        request: Request<v1::MergeRangesRequest>,
    ) -> RpcResult<v1::MergeRangesResponse> {
        let (caller, v1::MergeRangesRequest { left_range_id, right_range_id }) =
            Caller::with_message(request);
        let (left, right) = (RangeId::new(left_range_id), RangeId::new(right_range_id));
        if caller.is_preview {
            let checked =
                self.as_control_leader(|leader| async move { leader.check_merge(left, right) }).await?;
            let (first, second) = checked.into_inner();
            return Ok(previewed(if first.group == second.group { &[] } else { &[UNCHECKED_MOVE] }));
        }
        self.as_control_leader(|leader| async move {
            let merged = leader.merge(left, right).await?;
            let catalog_version = leader.catalog().version.get();
            Ok(v1::MergeRangesResponse { catalog_version, range: Some(convert::range(&merged)) })
        })
        .await
    }

    async fn move_range(&self, request: Request<v1::MoveRangeRequest>) -> RpcResult<v1::MoveRangeResponse> {
        let (caller, request) = Caller::with_message(request);
        caller.set_subject(format!("range {}", request.range_id));
        let target = move_target(&request).map_err(Status::from)?;
        if caller.is_preview {
            let id = RangeId::new(request.range_id);
            self.as_control_leader(|leader| async move { leader.check_move(id, target).await }).await?;
            return Ok(previewed(&[UNCHECKED_MOVE]));
        }
        self.as_control_leader(|leader| async move {
            let before = leader.move_range(RangeId::new(request.range_id), target).await?;
            let survey = leader.survey().await?;
            let after = survey.catalog.range_of(&before.span.start);
            Ok(v1::MoveRangeResponse {
                catalog_version: survey.catalog.version.get(),
                range: Some(convert::range(after)),
                from_group_id: before.group.get(),
                nodes: survey.nodes_of(after.group),
                unchanged: before.group == after.group,
            })
        })
        .await
    }

    async fn drain_replicas(
        &self,
        request: Request<v1::DrainReplicasRequest>,
    ) -> RpcResult<v1::DrainReplicasResponse> {
        let draining = request.into_inner().draining;
        let unchanged = self.serving_state.set_drains_replicas(draining) == draining;
        Ok(Response::new(v1::DrainReplicasResponse { unchanged }))
    }
}
