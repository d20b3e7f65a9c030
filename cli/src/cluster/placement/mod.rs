//! What the commands share that read the placement of data, change it, or wait for data to move.

pub mod reports;

use std::time::Duration;

use elastickv_proto::v1;

use self::reports::{ActivityView, placement_warnings};
use crate::args::ExpectArgs;
use crate::client::{CallPlan, CallTarget, Session, Survey, TimeLimit, ranges_rpc};
use crate::error::{CliError, Code, Warning};
use crate::output::amounts::{Millis, bytes_text};
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{ask_member, leader_target};
use crate::ui::Ui;

pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_BARS: usize = 10;

/// Asks the leader once. Returns `None`, without a call, if the cluster does not use the range catalog.
pub(crate) async fn query(session: &Session, survey: &Survey) -> Option<Result<v1::PlacementStatus, String>> {
    if !survey.uses_catalog() {
        return None;
    }
    let Some(leader) = survey.working_leader() else {
        return Some(Err(survey.missing_leader_text().to_owned()));
    };
    let status = ask_member(
        session,
        leader,
        TimeLimit::Read,
        &v1::GetPlacementRequest { with_names: !session.hides_names.get() },
        ranges_rpc::get_placement,
    )
    .await;
    // The leader judges the answers that it gets. The rest of the report is about the answers that this command gets.
    let health = survey.health();
    Some(status.map(|mut status| {
        let replicas = status.settings.map(|settings| settings.replicas as usize);
        status.groups.iter_mut().for_each(|group| health.describe(group, replicas));
        status
    }))
}

/// The warnings for the result of [`query`].
pub fn warnings(answer: &Result<v1::PlacementStatus, String>) -> Vec<Warning> {
    match answer {
        Ok(status) => placement_warnings(status),
        Err(error) => vec![Warning::new(Code::NotLookedAt, format!("could not check the ranges: {error}"))],
    }
}

/// Asks for confirmation if there are `consequences`.
pub(crate) async fn confirm_change(
    session: &Session,
    ui: &Ui,
    survey: &Survey,
    expect: &ExpectArgs,
    consequences: Vec<String>,
) -> Result<(), CliError> {
    let cluster_name = &survey.cluster_name;
    if consequences.is_empty() {
        return Ok(());
    }
    let expected = expect.expect_cluster.as_deref();
    let step = IrreversibleStep { consequences, cluster_name, expected, command: None };
    confirm(session, ui, &step).await
}

/// Shows the moves until `is_done` returns true or the deadline passes. Returns the last known status.
pub(crate) async fn follow(
    session: &Session,
    survey: &Survey,
    title: &str,
    is_done: impl Fn(&v1::PlacementStatus) -> bool,
) -> Result<v1::PlacementStatus, CliError> {
    let mut target = leader_target(survey);
    let mut estimate = RemainingTime::default();
    let mut last = None;
    loop {
        let (plan, request) = (CallPlan::read(target), v1::GetPlacementRequest::default());
        let response = match session.call(plan.through_outages(), &request, ranges_rpc::get_placement).await {
            Ok(response) => response,
            Err(error) => return last.ok_or(error),
        };
        let status = response.message;
        let bars = status.running.iter().take(MAX_BARS).map(|work| ActivityView::from(work).bar());
        let eta = estimate.update(status.bytes_to_move, session.elapsed());
        session.progress().show(heading(title, &status, eta), bars.collect());
        if is_done(&status) || !session.sleep(POLL_INTERVAL).await {
            return Ok(status);
        }
        (target, last) = (CallTarget::Leader(response.from), Some(status));
    }
}

fn heading(title: &str, status: &v1::PlacementStatus, eta: Option<Millis>) -> String {
    let left = (status.bytes_to_move > 0).then(|| format!("about {} left", bytes_text(status.bytes_to_move)));
    let measuring = (status.unmeasured_ranges > 0).then(|| "measuring ranges".to_owned());
    let silent = status.nodes.iter().find(|node| node.state() == v1::NodeState::Unreachable);
    let silent = silent.map(|node| format!("{} does not answer", node.node));
    let parts = [Some(title.to_owned()), left, eta.map(|eta| format!("ETA {eta}")), silent.or(measuring)];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Estimates the remaining time from the average speed. The remaining work can grow, so the average starts at its peak.
#[derive(Default)]
struct RemainingTime {
    peak_bytes: u64,
    peak_at: Duration,
}

impl RemainingTime {
    fn update(&mut self, bytes: u64, now: Duration) -> Option<Millis> {
        if bytes > self.peak_bytes {
            *self = Self { peak_bytes: bytes, peak_at: now };
        }
        Millis::to_finish(bytes, self.peak_bytes - bytes, now.saturating_sub(self.peak_at).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_uses_the_speed_since_the_most_work_was_left() {
        let mut estimate = RemainingTime::default();
        let samples = [(100, 1), (1000, 2), (1000, 3), (800, 4), (500, 7), (0, 9)];
        let etas = samples.map(|(bytes, second)| estimate.update(bytes, Duration::from_secs(second)));
        assert_eq!(etas, [None, None, None, Some(Millis(8000)), Some(Millis(5000)), None]);
    }
}
