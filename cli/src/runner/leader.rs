//! Finds the members and the leader before a command does its work.

use bytes::Bytes;
use elastickv_types::ClusterId;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::args::ChangeArgs;
use crate::client::{CallTarget, Session, Survey, SurveyedMember, TimeLimit};
use crate::error::CliError;

pub(crate) async fn query_members(session: &Session) -> Result<Survey, CliError> {
    session.progress().say("querying all members");
    session.survey().await
}

/// Fails if the operator expects another cluster.
pub(crate) async fn find_leader(
    session: &Session,
    expected_cluster: Option<&str>,
) -> Result<Survey, CliError> {
    session.progress().say("looking for the leader");
    let survey = session.survey_with_leader().await?;
    session.expect_cluster(&survey, expected_cluster)?;
    Ok(survey)
}

/// Like [`find_leader`], for a command that changes something.
pub(crate) async fn begin_change(session: &Session, change: &ChangeArgs) -> Result<Survey, CliError> {
    session.begin_change();
    find_leader(session, change.expect.expect_cluster.as_deref()).await
}

/// Selects the leader as the target of a call. If no leader is known, any member is used.
pub fn leader_target(survey: &Survey) -> CallTarget {
    survey.leader().and_then(SurveyedMember::address).map_or(CallTarget::Anyone, CallTarget::Leader)
}

/// The cluster id to put in a request. Other clusters then reject the request. If the cluster has no id yet, the result
/// is empty, and servers skip this check.
pub fn expected_cluster_id(survey: &Survey) -> Bytes {
    let id = survey.cluster_id.parse::<ClusterId>().ok();
    id.map_or_default(|id| Bytes::copy_from_slice(id.as_bytes()))
}

/// Calls one member. Skips a member that did not answer the initial status query, to avoid a second timeout.
pub(crate) async fn ask_member<M: Clone, T>(
    session: &Session,
    member: &SurveyedMember,
    time_limit: TimeLimit,
    message: &M,
    rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
) -> Result<T, String> {
    if let Some(error) = member.error() {
        return Err(error);
    }
    let address = session.address_of(member).map_err(|error| error.message().to_owned())?;
    let response = session.ask(&address, time_limit, message, rpc).await;
    response.map(|response| response.message).map_err(|failure| failure.brief())
}
