//! `cluster activity`

pub mod args;
pub mod reports;

use elastickv_proto::v1;
use futures_util::future::join_all;

use self::args::ActivityArgs;
use self::reports::ActivityReport;
use crate::client::{Session, TimeLimit, rpc};
use crate::error::Blocker;
use crate::report::CommandOutput;
use crate::report::missing_answers::missing_answers_error;
use crate::runner::CommandResult;
use crate::runner::leader::{ask_member, query_members};

/// Asks all members even with `--node`, because the others know its lag.
pub(crate) async fn run(session: &Session, args: &ActivityArgs) -> CommandResult<ActivityReport> {
    let survey = query_members(session).await?;
    let only = args.node.as_deref().map(|typed| survey.resolve(typed)).transpose()?;
    let asked = survey.members.iter().map(|member| {
        ask_member(session, member, TimeLimit::Probe, &v1::GetActivityRequest {}, rpc::get_activity)
    });
    let mut members = Vec::new();
    let mut silent = Vec::new();
    for (member, answer) in survey.members.iter().zip(join_all(asked).await) {
        silent.extend(answer.as_ref().err().map(|error| Blocker::new(&member.entry.name, error)));
        members.push((member.entry.name.clone(), answer.unwrap_or_default()));
    }
    let report = ActivityReport::of(&members, only.map(|member| member.entry.name.as_str()));
    Ok(CommandOutput::read(report).with_problem(missing_answers_error(members.len(), silent)))
}
