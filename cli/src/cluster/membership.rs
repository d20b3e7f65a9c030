//! Membership changes: `cluster promote` and `remove`.

use elastickv_proto::{
    RaftAdminConfigurationChangeResponse, RaftAdminPromoteLearnerRequest, RaftAdminRemoveServerRequest,
};
use elastickv_types::NodeName;

use super::args::{PreviousIndexArgs, PromoteArgs, RemoveArgs};
use super::reports::{MembershipChangeReport, MembershipStep};
use crate::client::survey::member_names;
use crate::client::{CallPlan, Session, Survey, SurveyedMember, rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{begin_change, leader_target, query_members};
use crate::ui::Ui;

pub(crate) async fn promote(session: &Session, args: &PromoteArgs) -> CommandResult<MembershipChangeReport> {
    let survey = begin_change(session, &args.change).await?;
    let member = survey.resolve(&args.member)?;
    let entry = &member.entry;
    if entry.voter {
        return Ok(unchanged(MembershipStep::Promote, &survey, member));
    }
    session.describe_effects([format!(
        "{} becomes a voter: voters {} → {}",
        entry.name,
        survey.voters(),
        survey.voters() + 1
    )]);
    session.progress().say(format!("promoting {}", entry.name));
    let request = RaftAdminPromoteLearnerRequest {
        id: entry.name.clone(),
        previous_index: previous_index(&args.previous, &survey),
        min_applied_index: args.min_applied_index.map_or(0, |index| index.get()),
        skip_min_applied_check: args.even_if_lagging,
    };
    let plan = CallPlan::write(leader_target(&survey));
    let response = session.call(plan, &request, rpc::promote_learner).await;
    // Waiting does not help if the cluster itself has not reached the given index.
    let applied = survey.leader().and_then(SurveyedMember::control).map_or(u64::MAX, |leader| leader.applied);
    let hint = if request.min_applied_index > applied {
        format!("use a lower --min-applied-index; the leader has applied index {applied}")
    } else {
        format!("{{cli}} cluster wait --for learner-caught-up={}", entry.name)
    };
    let response = response.map_err(|error| match error.code() {
        Code::LaggingLearner => error.hint(hint),
        _ => error,
    })?;
    Ok(changed(MembershipStep::Promote, &survey, (&entry.name, &entry.address), &response.message))
}

pub(crate) async fn remove(
    session: &Session,
    ui: &Ui,
    args: &RemoveArgs,
) -> CommandResult<MembershipChangeReport> {
    begin_change(session, &args.change).await?;
    // Query all members, so that the confirmation prompt can show which voters remain.
    let survey = query_members(session).await?;
    let send_removal = async |name: &str| {
        let previous_index = previous_index(&args.previous, &survey);
        let request = RaftAdminRemoveServerRequest { id: name.to_owned(), previous_index };
        session.call(CallPlan::write(leader_target(&survey)), &request, rpc::remove_server).await
    };
    let member = match survey.resolve(&args.member) {
        // An earlier run of this command may have removed the member. Only the leader knows, so ask the leader. No
        // confirmation is needed, because the name is not in the current membership.
        Err(unknown) if unknown.code() == Code::UnknownMember && args.member.parse::<NodeName>().is_ok() => {
            session
                .describe_effects([format!("nothing changes, because {} was removed earlier", args.member)]);
            let response = send_removal(&args.member).await;
            let response =
                response.map_err(|error| if error.code() == unknown.code() { unknown } else { error })?;
            return Ok(changed(MembershipStep::Remove, &survey, (&args.member, ""), &response.message));
        }
        resolved => resolved?,
    };
    let entry = &member.entry;
    if entry.voter && survey.voters() == 1 {
        return Err(CliError::new(Code::LastVoter, format!("{} is the only voter", entry.name)));
    }
    let step = IrreversibleStep {
        consequences: consequences(&survey, member),
        cluster_name: &survey.cluster_name,
        expected: args.change.expect.expect_cluster.as_deref(),
        command: Some(format!("cluster remove {}", entry.name)),
    };
    confirm(session, ui, &step).await?;
    let moves_replicas = super::drain::can_move_replicas(session, &survey, member).await?;
    if moves_replicas && session.is_dry_run() {
        session.note_unchecked(format!("whether the other members can store the replicas of {}", entry.name));
    } else if moves_replicas {
        super::drain::move_replicas_away(session, &survey, member).await?;
    }
    session.progress().say(format!("removing {}", entry.name));
    let silent_voter = survey.members.iter().find(|other| other.entry.voter && other.facts().is_none());
    let name_silent_voter = |error: CliError| match silent_voter {
        Some(silent) if error.code() == Code::QuorumLoss => error.fill("NAME", &silent.entry.name),
        None if error.code() == Code::QuorumLoss => {
            error.hint("{cli} doctor   # shows why the other voters are not current")
        }
        _ => error,
    };
    let response = match send_removal(&entry.name).await {
        // The data groups of the real removal no longer need the member.
        Err(error)
            if error.code() == Code::QuorumLoss
                && session.is_dry_run()
                && moves_replicas
                && silent_voter.is_none() =>
        {
            session.note_unchecked(format!("whether all groups keep their majority without {}", entry.name));
            return Ok(unchanged(MembershipStep::Remove, &survey, member));
        }
        response => response.map_err(name_silent_voter)?.message,
    };
    Ok(changed(MembershipStep::Remove, &survey, (&entry.name, &entry.address), &response))
}

/// The text of the confirmation prompt.
fn consequences(survey: &Survey, member: &SurveyedMember) -> Vec<String> {
    let entry = &member.entry;
    let role = if entry.voter { "voter" } else { "learner" };
    let (name, address, cluster) = (&entry.name, &entry.address, &survey.cluster_name);
    let mut lines = vec![format!("{name} ({role}, {address}) is removed from {cluster} permanently")];
    if entry.voter {
        lines.extend(quorum_after_removal(survey, &entry.name));
        if survey.members.len() > survey.voters() && !survey.voters().is_multiple_of(2) {
            lines.push("a healthy learner then becomes a voter".to_owned());
        }
    }
    if survey.leader().is_some_and(|leader| leader.entry.name == entry.name) {
        lines.push("it is the leader: another one must be elected".to_owned());
    }
    if member.facts().is_some_and(|facts| facts.groups.len() > 1) {
        lines.push(
            "its replicas move to other members first; if there are too few, its ranges lose a copy"
                .to_owned(),
        );
    }
    lines.push(format!("the name {name} can never be used again"));
    lines
}

fn quorum_after_removal(survey: &Survey, leaving: &str) -> Vec<String> {
    let staying = survey.members.iter().filter(|member| member.entry.voter && member.entry.name != leaving);
    let (answering, silent): (Vec<&SurveyedMember>, Vec<&SurveyedMember>) =
        staying.partition(|member| member.facts().is_some());
    let after = answering.len() + silent.len();
    let needed = after / 2 + 1;
    let mut lines = vec![format!("voters {} → {after}, of which {needed} must answer", survey.voters())];
    let has_quorum = answering.len() >= needed;
    let (answering, silent) = (member_names(answering), member_names(silent));
    if !silent.is_empty() {
        lines.push(format!("remaining voters that answer: {answering}; not answering: {silent}"));
    }
    if !has_quorum {
        let silent = silent.replace(", ", " or ");
        lines.push(format!("the leader will refuse: start {silent} again, or remove {silent} first"));
    }
    lines
}

/// The log index of the membership that the change expects. The default is the index of the current membership.
fn previous_index(given: &PreviousIndexArgs, survey: &Survey) -> u64 {
    given.previous_index.map_or(survey.membership_index, |index| index.get())
}

fn changed(
    step: MembershipStep,
    survey: &Survey,
    (name, address): (&str, &str),
    response: &RaftAdminConfigurationChangeResponse,
) -> CommandOutput<MembershipChangeReport> {
    let report = MembershipChangeReport {
        cluster_name: survey.cluster_name.clone(),
        step,
        member: name.to_owned(),
        address: address.to_owned(),
        membership_index: Decimal(response.index),
        unchanged: response.unchanged,
    };
    CommandOutput::changed(report, !response.unchanged)
}

/// The result for a change that is already in effect.
fn unchanged(
    step: MembershipStep,
    survey: &Survey,
    member: &SurveyedMember,
) -> CommandOutput<MembershipChangeReport> {
    let response = RaftAdminConfigurationChangeResponse { index: survey.membership_index, unchanged: true };
    changed(step, survey, (&member.entry.name, &member.entry.address), &response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::tests::{reply, three_voters};

    #[test]
    fn describes_the_majority_after_a_removal() {
        let removal_of = |name, n3_answers: bool| {
            let [n1, n2, n3] = three_voters();
            let n3 = reply("10.0.0.13:50051", n3_answers.then_some(n3));
            let survey = Survey::of(vec![reply("10.0.0.11:50051", n1), reply("10.0.0.12:50051", n2), n3]);
            consequences(&survey, survey.member(name).unwrap()).join("\n")
        };
        let text = removal_of("n2", true);
        assert!(text.contains("voters 3 → 2, of which 2 must answer"), "{text}");
        assert!(!text.contains("will refuse") && !text.contains("it is the leader"), "{text}");
        let text = removal_of("n2", false);
        assert!(text.contains("remaining voters that answer: n1; not answering: n3"), "{text}");
        assert!(text.contains("will refuse: start n3 again, or remove n3 first"), "{text}");
        let text = removal_of("n3", false);
        assert!(text.contains("n3 (voter, 10.0.0.13:50051)") && !text.contains("will refuse"), "{text}");
        assert!(removal_of("n1", true).contains("it is the leader"));
    }
}
