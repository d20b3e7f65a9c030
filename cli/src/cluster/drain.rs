//! `cluster drain` and `cluster undrain`

use elastickv_proto::v1::{self, DrainRequest, NodeState, UndrainRequest};
use elastickv_types::PeerAddress;

use super::args::{ClusterNodeArgs, DrainArgs};
use super::placement::reports::has_data_replica;
use super::placement::{POLL_INTERVAL, follow};
use super::reports::{DrainReport, UndrainReport};
use crate::client::{CallPlan, CallTarget, Session, Survey, SurveyedMember, ranges_rpc, rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::{Decimal, counted};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::query_members;

pub(crate) async fn drain(session: &Session, args: &DrainArgs) -> CommandResult<DrainReport> {
    let (survey, member, address) = find(session, &args.node).await?;
    let moves_replicas = survey.uses_catalog() && !args.leaders_only;
    if moves_replicas {
        check_destinations(&follow(session, &survey, "reading the placement", |_| true).await?, &member)?;
    }
    if !args.force {
        wait_until_dispensable(session, survey.clone(), &member).await?;
    }
    let moves = moves_replicas.then(|| "its replicas move to other members".to_owned());
    session.describe_effects(
        [format!("{member} hands over its leadership, and reports that it is not ready")]
            .into_iter()
            .chain(moves),
    );
    session.progress().say(format!("{member} is handing over its leadership"));
    let plan = CallPlan::write(CallTarget::Only(address.clone()));
    let response = session.call(plan, &DrainRequest {}, rpc::drain).await?.message;
    let (transferred, mut unchanged) = (Decimal(response.transferred), response.unchanged);
    let mut replicas_moved = None;
    if moves_replicas {
        unchanged &= set_draining_replicas(session, address, true).await?;
        replicas_moved = Some(wait_until_empty(session, &survey, &member).await);
    }
    let hint = format!("{{cli}} cluster drain {member}   # waits again");
    let problem = (replicas_moved == Some(false))
        .then(|| CliError::new(Code::MovesGoOn, format!("{member} still has replicas")).hint(hint));
    let report = DrainReport { member, transferred, replicas_moved, unchanged };
    Ok(CommandOutput::changed(report, !unchanged).with_problem(problem))
}

/// Waits until every group has a current majority without the member.
async fn wait_until_dispensable(session: &Session, mut survey: Survey, member: &str) -> Result<(), CliError> {
    loop {
        let health = survey.health();
        let Some((id, group)) = health.group_that_needs(member) else { return Ok(()) };
        let others = group.impaired().filter(|(voter, _)| *voter != member);
        let cause = match Vec::from_iter(others.map(|(voter, _)| voter.as_str())).join(", ") {
            names if names.is_empty() => "it has no leader that commits".to_owned(),
            names => format!("not current: {names}"),
        };
        let text = format!("group {id} has no current majority without {member}; {cause}");
        session.progress().say(format!("waiting: {text}"));
        let hint = "{cli} doctor   # then run this again; with --force, writes stop when the member stops";
        let refusal = || CliError::new(Code::QuorumLoss, &text).hint(hint);
        if !session.sleep(POLL_INTERVAL).await {
            return Err(refusal());
        }
        survey = session.survey().await.map_err(|_| refusal())?;
    }
}

/// Whether a running member has replicas that other members can take.
pub(super) async fn can_move_replicas(
    session: &Session,
    survey: &Survey,
    member: &SurveyedMember,
) -> Result<bool, CliError> {
    if member.facts().is_none_or(|facts| facts.groups.len() <= 1) {
        return Ok(false);
    }
    let status = follow(session, survey, "reading the placement", |_| true).await?;
    Ok(status.settings.is_some() && check_destinations(&status, &member.entry.name).is_ok())
}

/// Before a removal.
pub(super) async fn move_replicas_away(
    session: &Session,
    survey: &Survey,
    member: &SurveyedMember,
) -> Result<(), CliError> {
    let name = &member.entry.name;
    set_draining_replicas(session, session.address_of(member)?, true).await?;
    if !wait_until_empty(session, survey, name).await {
        return Err(CliError::new(Code::MovesGoOn, format!("{name} still has replicas"))
            .hint("run the same command again"));
    }
    session.begin_step();
    Ok(())
}

pub(crate) async fn undrain(session: &Session, args: &ClusterNodeArgs) -> CommandResult<UndrainReport> {
    let (survey, member, address) = find(session, args).await?;
    session.describe_effects([format!("{member} is in service")]);
    let plan = CallPlan::write(CallTarget::Only(address.clone()));
    let mut unchanged = session.call(plan, &UndrainRequest {}, rpc::undrain).await?.message.unchanged;
    if survey.uses_catalog() {
        unchanged &= set_draining_replicas(session, address, false).await?;
    }
    Ok(CommandOutput::changed(UndrainReport { member, unchanged }, !unchanged))
}

async fn find(session: &Session, args: &ClusterNodeArgs) -> Result<(Survey, String, PeerAddress), CliError> {
    session.begin_change();
    let survey = query_members(session).await?;
    session.expect_cluster(&survey, args.change.expect.expect_cluster.as_deref())?;
    let member = survey.resolve(&args.member)?;
    let (name, address) = (member.entry.name.clone(), session.address_of(member)?);
    Ok((survey, name, address))
}

/// Fails if the replicas of the member would never leave it.
fn check_destinations(status: &v1::PlacementStatus, member: &str) -> Result<(), CliError> {
    let others = status.nodes.iter().filter(|node| node.node != member && node.state() == NodeState::Live);
    let replicas = status.settings.unwrap_or_default().replicas;
    if !has_data_replica(status, member) || others.count() >= replicas as usize {
        return Ok(());
    }
    let needed = counted(replicas.into(), "other live member");
    let text = format!("the replicas of {member} cannot move: they need {needed}");
    let hint = format!(
        "{{cli}} cluster drain {member} --leaders-only   # for a restart; otherwise add a member first"
    );
    Err(CliError::new(Code::InvalidPlacement, text).hint(hint))
}

/// Returns true if the node was already in the requested state.
async fn set_draining_replicas(
    session: &Session,
    node: PeerAddress,
    draining: bool,
) -> Result<bool, CliError> {
    let (plan, request) =
        (CallPlan::idempotent_write(CallTarget::Only(node)), v1::DrainReplicasRequest { draining });
    Ok(session.call(plan, &request, ranges_rpc::drain_replicas).await?.message.unchanged)
}

/// Returns false if the deadline has passed first.
async fn wait_until_empty(session: &Session, survey: &Survey, member: &str) -> bool {
    let hint =
        format!("{{cli}} cluster drain {member}   # waits again; to stop the moves, use cluster undrain");
    session.continue_in_background(Code::MovesGoOn, &hint);
    session.begin_step_on_all_data();
    let is_empty = |status: &v1::PlacementStatus| !has_data_replica(status, member);
    follow(session, survey, &format!("moving the replicas of {member}"), is_empty)
        .await
        .as_ref()
        .is_ok_and(is_empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Group 2 has a replica on n1.
    fn status(states: &[NodeState], replicas: u32) -> v1::PlacementStatus {
        let node = |(number, state): (u32, &NodeState)| v1::NodePlacement {
            node: format!("n{number}"),
            state: (*state).into(),
            ..Default::default()
        };
        let on_n1 = vec![v1::ReplicaPlacement { node: "n1".to_owned(), ..Default::default() }];
        v1::PlacementStatus {
            settings: Some(v1::PlacementSettings { replicas, ..Default::default() }),
            nodes: (1..).zip(states).map(node).collect(),
            groups: vec![v1::GroupPlacement { group_id: 2, replicas: on_n1, ..Default::default() }],
            ..Default::default()
        }
    }

    #[test]
    fn a_drain_is_refused_if_it_would_wait_forever() {
        use NodeState::{Dead, Live};
        let is_allowed = |states| check_destinations(&status(states, 3), "n1").is_ok();
        assert!(is_allowed(&[Live; 4]));
        assert!(!is_allowed(&[Live, Live, Live, Dead]));
        assert!(check_destinations(&status(&[Live; 2], 3), "n2").is_ok(), "n2 has no replicas");
    }
}
