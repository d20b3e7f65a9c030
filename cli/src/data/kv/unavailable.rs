//! Explains a failed request for a key whose range is unavailable.

use std::time::Duration;

use elastickv_proto::v1;

use crate::client::{CallPlan, CallTarget, Session, ranges_rpc};
use crate::error::{Blocker, CliError, Code};
use crate::report::missing_answers::what_is_lacking;

/// The command has already used its deadline.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Names the range of the key if its group is down. Otherwise, the error would blame the node that was asked.
pub(super) async fn explain<T>(
    session: &Session,
    key: &[u8],
    result: Result<T, CliError>,
) -> Result<T, CliError> {
    let error = match result {
        Err(error) if matches!(error.code(), Code::NoAnswer | Code::NoLeader | Code::OutcomeUnknown) => error,
        result => return result,
    };
    let Ok(Some((range, group))) =
        tokio::time::timeout(LOOKUP_TIMEOUT, unavailable_range(session, key)).await
    else {
        return Err(error);
    };
    let name = match range.contents.as_str() {
        "" => format!("range {}", range.range_id),
        contents => format!("range {} ({contents})", range.range_id),
    };
    let cause =
        format!("the key is in {name}, and its group {} has {}", group.group_id, what_is_lacking([&group]));
    if error.code() == Code::OutcomeUnknown {
        return Err(error.with_detail(&cause));
    }
    let failed = group.replicas.into_iter().filter(|replica| !replica.problem.is_empty());
    Err(CliError::new(Code::RangesUnavailable, cause)
        .blocked_by(failed.map(|replica| Blocker::new(replica.node, replica.problem)).collect()))
}

async fn unavailable_range(session: &Session, key: &[u8]) -> Option<(v1::RangeStatus, v1::GroupPlacement)> {
    session.begin_step();
    let request = v1::ListRangesRequest {
        from_key: key.to_vec().into(),
        limit: 1,
        with_names: true,
        ..Default::default()
    };
    let listed = session
        .call(CallPlan::read(CallTarget::Anyone), &request, ranges_rpc::list_ranges)
        .await
        .ok()?
        .message;
    let range = listed.ranges.into_iter().next()?;
    let group = listed.groups.into_iter().find(|group| group.group_id == range.group_id)?;
    (group.health() == v1::GroupHealth::Unavailable).then_some((range, group))
}
