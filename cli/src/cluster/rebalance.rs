//! `cluster rebalance`

use std::num::NonZeroU64;

use elastickv_proto::v1;
use elastickv_types::GroupId;

use super::args::rebalance::RebalanceArgs;
use super::placement::reports::{RebalanceReport, placement_warnings};
use super::placement::{POLL_INTERVAL, confirm_change, follow};
use crate::client::{CallPlan, Session, Survey, ranges_rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::{Millis, counted};
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, warn_all};
use crate::ui::Ui;

const WAIT_AGAIN: &str = "{cli} cluster rebalance   # waits again";

pub(crate) async fn run(session: &Session, ui: &Ui, args: &RebalanceArgs) -> CommandResult<RebalanceReport> {
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let report = |status: &v1::PlacementStatus| RebalanceReport {
        cluster_name: survey.cluster_name.clone(),
        dry_run: session.is_dry_run(),
        placement: status.into(),
    };
    let preview = preview(session, &survey, args).await?;
    let expected = preview.status.unwrap_or_default();
    if session.is_dry_run() {
        return Ok(CommandOutput::read(report(&expected)));
    }
    confirm_change(session, ui, &survey, &args.expect, consequences(&survey, preview.before, &expected))
        .await?;
    session.begin_change();
    let plan = CallPlan::idempotent_write(leader_target(&survey));
    let response = session.call(plan, &request(args, false), ranges_rpc::configure_placement).await?.message;
    let mut status = response.status.unwrap_or_default();
    if !args.no_wait && !is_paused(&status) {
        session.continue_in_background(Code::MovesGoOn, WAIT_AGAIN);
        session.begin_step_on_all_data();
        let is_done = |status: &v1::PlacementStatus| status.balanced || is_paused(status);
        status = follow(session, &survey, "balancing", is_done).await.unwrap_or(status);
    }
    warn_all(session, placement_warnings(&status));
    let problem = (!status.balanced && !args.pause).then(|| not_balanced(&status));
    Ok(CommandOutput::changed(report(&status), !response.unchanged).with_problem(problem))
}

/// The leader starts to measure the ranges when it is first asked. A dry run waits for that, because plans need sizes.
async fn preview(
    session: &Session,
    survey: &Survey,
    args: &RebalanceArgs,
) -> Result<v1::ConfigurePlacementResponse, CliError> {
    loop {
        let plan = CallPlan::read(leader_target(survey));
        let preview =
            session.call(plan, &request(args, true), ranges_rpc::configure_placement).await?.message;
        let is_incomplete = preview.status.as_ref().is_some_and(|status| status.unmeasured_ranges > 0);
        // Leave enough time for the next call.
        if !session.is_dry_run() || !is_incomplete || session.remaining() < session.allowed() / 4 {
            return Ok(preview);
        }
        session.progress().say("measuring ranges");
        session.sleep(POLL_INTERVAL).await;
    }
}

fn request(args: &RebalanceArgs, dry_run: bool) -> v1::ConfigurePlacementRequest {
    v1::ConfigurePlacementRequest {
        replicas: args.replicas,
        range_bytes: args.range_size.map(NonZeroU64::get),
        dead_after_ms: args.dead_after.map(|time| Millis::from(time).0),
        paused: (args.pause || args.resume).then_some(args.pause),
        dry_run,
    }
}

/// What the operator must confirm. `after` is the result of a dry run.
pub(super) fn consequences(
    survey: &Survey,
    before: Option<v1::PlacementSettings>,
    after: &v1::PlacementStatus,
) -> Vec<String> {
    let starts = before.is_none_or(|settings| settings.paused && !is_paused(after));
    let control_has_ranges =
        after.groups.iter().any(|group| group.group_id == GroupId::CONTROL.get() && group.ranges > 0);
    // Every member has a copy of the ranges in the control group, until balancing moves them out.
    let members = if starts && control_has_ranges { survey.members.len() as u64 } else { 0 };
    let copies = members.max(before.unwrap_or_default().replicas.into());
    let (name, replicas) = (&survey.cluster_name, u64::from(after.settings.unwrap_or_default().replicas));
    let enables =
        before.is_none().then(|| format!("{name} begins to move data between its members by itself"));
    let reduces = (replicas < copies).then(|| {
        let failures = counted(replicas.saturating_sub(1) / 2, "failed node");
        format!("copies of each key {copies} → {replicas}, which tolerates {failures}")
    });
    enables.into_iter().chain(reduces).collect()
}

fn is_paused(status: &v1::PlacementStatus) -> bool {
    status.settings.is_some_and(|settings| settings.paused)
}

fn not_balanced(status: &v1::PlacementStatus) -> CliError {
    let error = CliError::new(Code::MovesGoOn, "the cluster is not balanced yet");
    match is_paused(status) {
        true => error
            .state("placement is paused; only repairs and drains run")
            .hint("{cli} cluster rebalance --resume"),
        false => error.hint(WAIT_AGAIN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::tests::{reply, three_voters};

    #[test]
    fn enabling_placement_and_reducing_copies_need_confirmation() {
        let [leader, ..] = three_voters();
        let survey = Survey::of(vec![reply("a:1", leader)]);
        let settings = |(replicas, paused)| v1::PlacementSettings { replicas, paused, ..Default::default() };
        let lines = |before: Option<(u32, bool)>, after| {
            let groups = vec![v1::GroupPlacement { group_id: 1, ranges: 1, ..Default::default() }];
            let status =
                v1::PlacementStatus { settings: Some(settings(after)), groups, ..Default::default() };
            consequences(&survey, before.map(settings), &status)
        };
        assert_eq!(lines(None, (3, false)).len(), 1);
        assert!(lines(None, (1, false))[1].contains("3 → 1, which tolerates 0 failed nodes"));
        assert_eq!(
            lines(Some((5, false)), (3, false)),
            ["copies of each key 5 → 3, which tolerates 1 failed node"]
        );
        assert!(
            lines(Some((1, true)), (1, false))[0].contains("3 → 1"),
            "the control group loses its ranges"
        );
        for (before, after) in [((3, false), (5, false)), ((1, false), (1, false)), ((1, true), (1, true))] {
            assert!(lines(Some(before), after).is_empty());
        }
    }
}
