//! `range split`, `range merge` and `range move`

use std::future::pending;

use elastickv_proto::v1;
use elastickv_types::key_spaces::RESERVED_PREFIX;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::args::{MergeArgs, MoveArgs, SplitArgs};
use super::reports::{RangeChangeReport, RangeView};
use super::{all_pages, page, select};
use crate::args::ExpectArgs;
use crate::client::{CallPlan, Session, Survey, TimeLimit, ranges_rpc};
use crate::cluster::placement::{confirm_change, follow, query};
use crate::error::CliError;
use crate::output::amounts::{Decimal, counted};
use crate::output::notation::{Notation, typed_bytes};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::{find_leader, leader_target};
use crate::ui::Ui;

pub(crate) async fn split(session: &Session, args: &SplitArgs) -> CommandResult<RangeChangeReport> {
    let keys = args.split_keys.iter().map(|typed| typed_bytes(typed, args.keys, "key").map(Into::into));
    let request = v1::SplitRangesRequest { keys: keys.collect::<Result<_, _>>()? };
    let survey = begin(session, &args.expect).await?;
    session.describe_effects(
        request.keys.iter().map(|key| format!("a range starts at {}", args.keys.show(key))),
    );
    session.set_unknown_outcome_hint("run it again; a repeated split changes nothing");
    let plan = CallPlan::idempotent_write(leader_target(&survey));
    let response = session.call(plan, &request, ranges_rpc::split_ranges).await?.message;
    let summary = match response.created {
        0 => "each key already starts a range".to_owned(),
        created => format!("created {}", counted(created, "range")),
    };
    Ok(output(
        session,
        &survey,
        summary,
        response.catalog_version,
        &response.ranges,
        args.keys,
        response.created == 0,
    )
    .await)
}

pub(crate) async fn merge(session: &Session, args: &MergeArgs) -> CommandResult<RangeChangeReport> {
    let key = args.key.as_ref().map(|typed| typed_bytes(typed, args.keys, "key")).transpose()?;
    let survey = begin(session, &args.expect).await?;
    let (mut left, mut right) = args.left_range_id.zip(args.right_range_id).unwrap_or_default();
    if let Some(key) = key {
        let listed = all_pages(session, &survey, v1::ListRangesRequest::default()).await?;
        let up_to_key = listed.ranges.split_at(listed.ranges.partition_point(|range| *range.start <= *key)).0;
        match up_to_key {
            [.., before, range] if range.start == key => (left, right) = (before.range_id, range.range_id),
            _ => {
                let summary = "no two ranges meet at this key".to_owned();
                let containing = up_to_key.last().cloned();
                return Ok(output(
                    session,
                    &survey,
                    summary,
                    listed.catalog_version,
                    containing.as_slice(),
                    args.keys,
                    true,
                )
                .await);
            }
        }
    }
    session.describe_effects([format!("the ranges {left} and {right} become one")]);
    // A merge is not idempotent: afterwards, one of the two ids no longer exists.
    let plan = CallPlan::write(leader_target(&survey));
    let request = v1::MergeRangesRequest { left_range_id: left, right_range_id: right };
    let response =
        call_with_progress(session, &survey, "merging", plan, &request, ranges_rpc::merge_ranges).await?;
    let summary = format!("merged the ranges {left} and {right}");
    Ok(output(
        session,
        &survey,
        summary,
        response.catalog_version,
        response.range.as_slice(),
        args.keys,
        false,
    )
    .await)
}

pub(crate) async fn move_range(
    session: &Session,
    ui: &Ui,
    args: &MoveArgs,
) -> CommandResult<RangeChangeReport> {
    let survey = begin(session, &args.expect).await?;
    let nodes = args.to.iter().map(|typed| survey.resolve(typed).map(|member| member.entry.name.clone()));
    let nodes: Vec<String> = nodes.collect::<Result<_, _>>()?;
    let (range, group) = select(session, &survey, &args.range).await?;
    let range_id = range.range_id;
    let name = RangeView::of(&range, args.range.keys).name;
    let (before, after) = (group.replicas.iter().filter(|replica| replica.voter).count(), nodes.len());
    let reduces =
        (1..before).contains(&after).then(|| format!("copies of range {range_id}: {before} → {after}"));
    let is_off = query(session, &survey)
        .await
        .is_none_or(|answer| answer.is_ok_and(|status| status.settings.is_none()));
    let replicas = counted(after as u64, "replica");
    let enables =
        (is_off && after > 0).then(|| format!("placement will be enabled with {replicas}, but paused"));
    let destination = args.to_group.map_or_else(|| nodes.join(", "), |group| format!("group {group}"));
    session.describe_effects(
        [&format!("range {range_id} ({name}) moves to {destination}")]
            .into_iter()
            .chain(&reduces)
            .chain(&enables),
    );
    confirm_change(session, ui, &survey, &args.expect, reduces.into_iter().chain(enables).collect()).await?;
    let plan = CallPlan::idempotent_write(leader_target(&survey));
    let request = v1::MoveRangeRequest { range_id, nodes, group_id: args.to_group.unwrap_or_default() };
    let title = format!("moving range {range_id}");
    let response =
        call_with_progress(session, &survey, &title, plan, &request, ranges_rpc::move_range).await?;
    let when = if response.unchanged { "already" } else { "now" };
    let summary = format!("range {range_id} is {when} on {}", response.nodes.join(", "));
    Ok(output(
        session,
        &survey,
        summary,
        response.catalog_version,
        response.range.as_slice(),
        args.range.keys,
        response.unchanged,
    )
    .await)
}

async fn begin(session: &Session, expect: &ExpectArgs) -> Result<Survey, CliError> {
    session.begin_change();
    find_leader(session, expect.expect_cluster.as_deref()).await
}

/// Makes a call that returns only after data has moved, and shows the running moves meanwhile.
async fn call_with_progress<M: Clone, T>(
    session: &Session,
    survey: &Survey,
    title: &str,
    plan: CallPlan,
    request: &M,
    rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
) -> Result<T, CliError> {
    session.set_unknown_outcome_hint(
        "{cli} cluster status   # a move that has begun continues, and is listed there",
    );
    session.begin_step_on_all_data();
    let progress = async {
        // Only the call decides the result.
        drop(follow(session, survey, title, |_| false).await);
        pending().await
    };
    tokio::select! {
        response = session.call(CallPlan { time_limit: TimeLimit::Work, ..plan }, request, rpc) => Ok(response?.message),
        never = progress => never,
    }
}

async fn output(
    session: &Session,
    survey: &Survey,
    summary: String,
    catalog_version: u64,
    ranges: &[v1::RangeStatus],
    notation: Notation,
    unchanged: bool,
) -> CommandOutput<RangeChangeReport> {
    // The change has succeeded even if the names are not available.
    let request = v1::ListRangesRequest {
        from_key: RESERVED_PREFIX.into(),
        limit: u32::MAX,
        with_names: true,
        ..Default::default()
    };
    let named =
        session.with_call_time_limit(page(session, survey, &request)).await.unwrap_or_default().ranges;
    let ranges = Vec::from_iter(ranges.iter().map(|range| {
        let contents =
            named.iter().find(|it| it.range_id == range.range_id).map_or_default(|it| it.contents.clone());
        RangeView::of(&v1::RangeStatus { contents, ..range.clone() }, notation)
    }));
    let report = RangeChangeReport { summary, catalog_version: Decimal(catalog_version), ranges, unchanged };
    CommandOutput::changed(report, !unchanged)
}
