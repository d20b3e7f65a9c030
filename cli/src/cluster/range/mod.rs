//! `range …`

pub mod args;
mod change;
pub mod reports;

use elastickv_proto::v1;

use self::args::{RangeCommand, RangeListArgs, RangeSelector};
use self::reports::{RangeListReport, RangeReport, RangeView};
use crate::client::{CallPlan, Session, Survey, ranges_rpc};
use crate::error::{CliError, Code, ExitStatus};
use crate::output::amounts::Decimal;
use crate::output::notation::typed_bytes;
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};

pub(crate) async fn run(runner: CommandRunner<'_>, command: &RangeCommand) -> ExitStatus {
    let CommandRunner { session, ui, .. } = runner;
    match command {
        RangeCommand::List(args) => runner.show(list(session, args)).await,
        RangeCommand::Show(args) => runner.show(show(session, args)).await,
        RangeCommand::Split(args) => runner.show(change::split(session, args)).await,
        RangeCommand::Merge(args) => runner.show(change::merge(session, args)).await,
        RangeCommand::Move(args) => runner.show(change::move_range(session, ui, args)).await,
    }
}

async fn list(session: &Session, args: &RangeListArgs) -> CommandResult<RangeListReport> {
    let survey = find_leader(session, None).await?;
    let node = args.node.as_ref().map(|typed| survey.resolve(typed)).transpose()?;
    let request = v1::ListRangesRequest {
        group_id: args.group.unwrap_or_default(),
        node: node.map_or_default(|member| member.entry.name.clone()),
        unhealthy_only: args.unhealthy,
        with_names: true,
        ..Default::default()
    };
    let listed = all_pages(session, &survey, request).await?;
    Ok(CommandOutput::read(RangeListReport {
        cluster_name: survey.cluster_name,
        catalog_version: Decimal(listed.catalog_version),
        total_ranges: Decimal(listed.total_ranges),
        ranges: listed.ranges.iter().map(|range| RangeView::of(range, args.keys)).collect(),
        groups: listed.groups.iter().map(Into::into).collect(),
    }))
}

async fn show(session: &Session, args: &RangeSelector) -> CommandResult<RangeReport> {
    let survey = find_leader(session, None).await?;
    let (range, group) = select(session, &survey, args).await?;
    Ok(CommandOutput::read(RangeReport { range: RangeView::of(&range, args.keys), group: (&group).into() }))
}

async fn select(
    session: &Session,
    survey: &Survey,
    selector: &RangeSelector,
) -> Result<(v1::RangeStatus, v1::GroupPlacement), CliError> {
    let key = selector.key.as_ref().map(|typed| typed_bytes(typed, selector.keys, "key")).transpose()?;
    let range_id = selector.range_id.unwrap_or_default();
    let request = v1::ListRangesRequest {
        from_key: key.unwrap_or_default().into(),
        limit: 1,
        range_id,
        with_names: true,
        ..Default::default()
    };
    let v1::ListRangesResponse { ranges, groups, .. } = page(session, survey, &request).await?;
    let unknown = || CliError::new(Code::UnknownRange, format!("there is no range {range_id}"));
    let range = ranges.into_iter().next().ok_or_else(unknown)?;
    let group = groups.into_iter().find(|group| group.group_id == range.group_id).unwrap_or_default();
    Ok((range, group))
}

/// Returns the last page, with the ranges of all pages.
async fn all_pages(
    session: &Session,
    survey: &Survey,
    mut request: v1::ListRangesRequest,
) -> Result<v1::ListRangesResponse, CliError> {
    let mut ranges = Vec::new();
    loop {
        session.begin_step();
        let mut response = page(session, survey, &request).await?;
        ranges.append(&mut response.ranges);
        match response.next_key.take() {
            Some(next_key) => request.from_key = next_key,
            None => return Ok(v1::ListRangesResponse { ranges, ..response }),
        }
    }
}

async fn page(
    session: &Session,
    survey: &Survey,
    request: &v1::ListRangesRequest,
) -> Result<v1::ListRangesResponse, CliError> {
    Ok(session.call(CallPlan::read(leader_target(survey)), request, ranges_rpc::list_ranges).await?.message)
}
