//! Handles writer registrations on the leader. A writer is a node that may encrypt with a key. Each registration
//! contains the node's epoch (its restart counter for that key).

use std::time::Duration;

use elastickv_consensus::{GroupError, Member, ProposeError};
use elastickv_fsm::Rejection;
use elastickv_lifecycle::{Operations, RegisterError, RequestedRegistration};
use elastickv_proto::v1;
use elastickv_proto::v1::register_writers_response::Result as RegistrationAnswer;
use elastickv_types::{ErrorReason, FullNodeId, GroupId, KeyId, LoadToken, LogIndex, NodeName};
use tonic::Code;

use super::wire;
use crate::error_response::ErrorResponse;
use crate::keys::later_load;
use crate::node::Node;

/// The timeout of the call that checks whether a second process of a member is running.
const IDENTIFY_TIMEOUT: Duration = Duration::from_millis(300);

pub(crate) async fn register(
    node: &Node,
    operations: &Operations,
    from: &NodeName,
    request: &v1::RegisterWritersRequest,
) -> Result<RegistrationAnswer, ErrorResponse> {
    let id = from.full_id();
    let rows = request.rows.iter().map(registration_from_wire).collect::<Result<Vec<_>, _>>()?;
    if let Some(control) = &node.control_group().applied().state.control
        && let Some(rejection) = later_load(control, id, &rows)
    {
        return Ok(rejected_by(&rejection));
    }
    let view = match operations.cluster_view().await {
        Ok(view) => view,
        Err(error) => return not_leader(node, error),
    };
    let Some(member) = view.membership.members.get(&id) else {
        return Ok(rejected("UnknownMember", format!("{from} is not a member")));
    };
    if let Some(text) = find_lost_entries(node, id, &request.logs) {
        return Ok(rejected("DataDirRolledBack", text));
    }
    if let Some(text) = find_other_process(node, member, &rows).await {
        return Ok(rejected("OtherLoadRuns", text));
    }
    if request.ask_only {
        return Ok(RegistrationAnswer::Accepted(v1::WritersAccepted {}));
    }
    match operations.register(id, &rows).await {
        Ok(_) => Ok(RegistrationAnswer::Accepted(v1::WritersAccepted {})),
        Err(RegisterError::Rejected(rejection)) => Ok(rejected_by(&rejection)),
        Err(RegisterError::Propose(error)) => not_leader(node, error),
        Err(error) => Err(ErrorResponse::new(Code::Internal, ErrorReason::Fault, error)),
    }
}

pub fn rejected_by(rejection: &Rejection) -> RegistrationAnswer {
    rejected(rejection.name(), rejection.to_string())
}

/// Checks whether another process answers at the address of this member. If so, one of the two processes runs on a copy
/// of the data directory.
async fn find_other_process(node: &Node, member: &Member, rows: &[RequestedRegistration]) -> Option<String> {
    let token = rows.first()?.token;
    let identify = node.peers.identify(&member.name, &member.address);
    let found = tokio::time::timeout(IDENTIFY_TIMEOUT, identify).await.ok()?.ok()?;
    let same = found.node_name == member.name.as_str() && found.store_id == member.store_id.as_bytes()[..];
    let other = found.load_token != 0 && found.load_token != token.get();
    (same && other).then(|| format!("another process of {} is running at {}", member.name, member.address))
}

pub fn registration_from_wire(raw: &v1::WriterRow) -> Result<RequestedRegistration, ErrorResponse> {
    let key = KeyId::from_u32(raw.key_id).ok_or_else(|| ErrorResponse::malformed("key id 0 is invalid"))?;
    let epoch = wire::local_epoch(raw.local_epoch)?;
    Ok(RequestedRegistration { key, epoch, token: LoadToken::new(raw.load_token) })
}

fn rejected(reason: &str, message: String) -> RegistrationAnswer {
    RegistrationAnswer::Rejected(v1::WritersRejected { reason: reason.to_owned(), message })
}

/// Builds the answer "not the leader". A leader without a quorum also gives this answer. It may need the caller for its
/// quorum, so the caller must not wait for this leader.
fn not_leader(node: &Node, error: ProposeError) -> Result<RegistrationAnswer, ErrorResponse> {
    match error {
        ProposeError::Group(GroupError::NotLeader { .. } | GroupError::NoQuorum) => {
            Ok(RegistrationAnswer::NotLeader(v1::OtherLeader {}))
        }
        other => Err(ErrorResponse::proposal(node.control_group(), other)),
    }
}

/// Checks whether the node has lost log entries that it acknowledged. The leader relied on these acknowledgements when
/// it committed the entries. So accepting the node could lose committed data.
fn find_lost_entries(node: &Node, member: FullNodeId, logs: &[v1::GroupLog]) -> Option<String> {
    logs.iter().find_map(|log| {
        let group = GroupId::from_u64(log.group_id).and_then(|id| node.group_named(id.get()))?;
        let status = group.handle().status();
        let acknowledged = status.progress.iter().find(|progress| progress.id == member)?.matched?;
        let log_end = match log.last.map(|last| LogIndex::new(last.index)) {
            Some(last) if last >= acknowledged => return None,
            Some(last) => format!("its log ends at index {last}"),
            None => "its log is empty".to_owned(),
        };
        Some(format!("it acknowledged index {acknowledged} of group {}, but {log_end}", log.group_id))
    })
}
