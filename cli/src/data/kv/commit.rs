//! Sends write requests. Each request has an id, so it can be retried safely after a lost response.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_proto::v1::condition::Expected;

use super::args::{ExpectedVersion, WriteConditionArgs};
use super::unavailable;
use crate::args::ChangeArgs;
use crate::client::{CallPlan, CallTarget, Session, rpc};
use crate::error::{CliError, Code, ExitStatus};
use crate::output::amounts::counted;
use crate::output::notation::Notation;
use crate::runner::leader::{find_leader, leader_target};

/// Finds the leader first, so that the write goes to a live node.
pub(crate) async fn begin(session: &Session, expected_cluster: Option<&str>) -> Result<CallPlan, CliError> {
    session.begin_writes();
    let survey = find_leader(session, expected_cluster).await?;
    Ok(CallPlan::idempotent_write(leader_target(&survey)))
}

/// Writes one key, optionally with a condition.
pub(crate) async fn write_key(
    session: &Session,
    change: &ChangeArgs,
    expected: Option<Expected>,
    mutation: v1::Mutation,
) -> Result<v1::CommitResponse, CliError> {
    session.begin_change();
    let plan = begin(session, change.expect.expect_cluster.as_deref()).await?;
    session.progress().say("waiting for the write to be acknowledged");
    let key = mutation.key.clone();
    let condition = expected.map(|expected| v1::Condition { key: key.clone(), expected: Some(expected) });
    let request = v1::CommitRequest {
        conditions: condition.into_iter().collect(),
        mutations: vec![mutation],
        request_id: session.change_id().as_bytes().to_vec().into(),
        ..v1::CommitRequest::default()
    };
    session.describe_effects(effects(&request.mutations, &request.conditions));
    let result = session.call(plan, &request, rpc::commit).await;
    Ok(unavailable::explain(session, &key, result).await?.message)
}

/// In a dry run, the server checks a commit.
pub async fn check(
    session: &Session,
    mutations: Vec<v1::Mutation>,
    conditions: Vec<v1::Condition>,
) -> Result<(), CliError> {
    let request = v1::CommitRequest { mutations, conditions, ..v1::CommitRequest::default() };
    session.check(CallPlan::write(CallTarget::Anyone), &request, rpc::commit).await
}

/// The preview of a commit. It has no values.
pub fn effects(mutations: &[v1::Mutation], conditions: &[v1::Condition]) -> impl Iterator<Item = String> {
    let writes = mutations.iter().map(|mutation| {
        let key = Notation::Text.show(&mutation.key);
        match &mutation.change {
            Some(v1::mutation::Change::Put(value)) => {
                format!("{key} gets a value of {}", counted(value.len() as u64, "byte"))
            }
            _ => format!("{key} is deleted"),
        }
    });
    writes.chain(conditions.iter().map(|condition| {
        let state = match condition.expected {
            Some(Expected::Absent(_)) => "has no value",
            Some(Expected::Exists(_)) => "has a value",
            _ => "has the expected version",
        };
        format!("this requires that {} {state}", Notation::Text.show(&condition.key))
    }))
}

pub fn expected(condition: &WriteConditionArgs) -> Option<Expected> {
    condition.if_version.map(|version| match version {
        ExpectedVersion::Absent => Expected::Absent(v1::Absent {}),
        ExpectedVersion::At(ts) => Expected::Version(ts),
    })
}

/// After this call, an interruption (Ctrl-C) reports that some writes have already taken effect.
pub fn keep_partial_write(session: &Session, done: &str, again: &str) {
    let text = format!("interrupted; so far, {done}");
    session.set_interruption_error(CliError::new(Code::WrittenInPart, text).hint(again));
}

/// Extends the error message, to say that the earlier writes of the command have succeeded.
pub fn partial_write_error(error: CliError, done: &str, again: &str) -> CliError {
    if error.exit() == ExitStatus::OutcomeUnknown {
        return error;
    }
    let text = format!("{done}, then {}: {}", error.code(), error.message());
    CliError::new(Code::WrittenInPart, text).hint(again).blocked_by(error.blocking().to_vec())
}

pub fn check_ttl(ttl: Option<Duration>) -> Result<(), CliError> {
    if ttl > Some(Duration::from_millis(u64::MAX)) {
        return Err(CliError::new(Code::BadExpiry, "the time to live is too long"));
    }
    Ok(())
}
