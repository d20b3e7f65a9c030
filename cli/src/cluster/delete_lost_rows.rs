//! `cluster delete-lost-rows`

use std::collections::{BTreeMap, BTreeSet};

use elastickv_health::Problem;
use elastickv_proto::v1::DeleteLostRowsRequest;

use super::args::DeleteLostRowsArgs;
use super::reports::LostRowsReport;
use crate::client::{CallPlan, Session, Survey, TimeLimit, rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::counted;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{begin_change, leader_target, query_members};
use crate::ui::Ui;

/// What the replicas of one group report.
#[derive(Default)]
struct LostInGroup {
    rows: u64,
    data: BTreeSet<String>,
    members: BTreeSet<String>,
}

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &DeleteLostRowsArgs,
) -> CommandResult<LostRowsReport> {
    begin_change(session, &args.change).await?;
    let survey = query_members(session).await?;
    let cluster_name = &survey.cluster_name;
    let lost = lost_rows(&survey)?;
    let mut deleted = 0;
    if !lost.is_empty() {
        let step = IrreversibleStep {
            consequences: consequences(&lost),
            cluster_name,
            expected: args.change.expect.expect_cluster.as_deref(),
            command: Some("cluster delete-lost-rows".to_owned()),
        };
        confirm(session, ui, &step).await?;
    }
    for &group_id in lost.keys() {
        loop {
            session.begin_step();
            session.progress().say(format!("deleted {} so far", counted(deleted, "row")));
            let plan = CallPlan {
                time_limit: TimeLimit::Work,
                ..CallPlan::idempotent_write(leader_target(&survey))
            };
            match session
                .call(plan, &DeleteLostRowsRequest { group_id }, rpc::delete_lost_rows)
                .await?
                .message
                .deleted
            {
                0 => break,
                rows => deleted += rows,
            }
        }
    }
    Ok(CommandOutput::changed(LostRowsReport { cluster_name: cluster_name.clone(), deleted }, deleted > 0))
}

/// Fails unless each replica of a group says that it has lost rows. Otherwise, a repair may still succeed.
fn lost_rows(survey: &Survey) -> Result<BTreeMap<u64, LostInGroup>, CliError> {
    let mut groups = BTreeMap::<_, LostInGroup>::new();
    for (member, problem) in survey.health().problems {
        if let Problem::LostRows { group, rows, data } = problem {
            let lost = groups.entry(group).or_default();
            lost.rows = lost.rows.max(rows);
            lost.data.extend(data);
            lost.members.insert(member);
        }
    }
    for (&group, lost) in &groups {
        let replicas = survey.members.iter().filter_map(|member| member.facts()?.group(group));
        if let Some(other) =
            replicas.flat_map(|replica| &replica.members).find(|it| !lost.members.contains(&it.name))
        {
            let text = format!("{} may have a copy of the lost rows of group {group}", other.name);
            return Err(CliError::new(Code::RecoveryRefused, text)
                .hint("start all members, wait, then: {cli} doctor"));
        }
    }
    Ok(groups)
}

fn consequences(lost: &BTreeMap<u64, LostInGroup>) -> Vec<String> {
    let deletions = lost.iter().map(|(group, lost)| {
        let data = Vec::from_iter(lost.data.iter().map(String::as_str)).join(", ");
        format!("deletes {} of group {group}: {data}", counted(lost.rows, "row"))
    });
    let caveat =
        "a collection, table, queue or bucket can be incomplete afterwards; only a restore repairs it";
    deletions.chain([caveat.to_owned()]).collect()
}
