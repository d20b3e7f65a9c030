//! `encryption history`

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_types::OperationId;

use super::query_members;
use super::reports::{OperationHistoryReport, OperationReport, OperationView};
use crate::client::{CallPlan, Session, Survey, encryption_rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::leader_target;

pub(crate) async fn run(session: &Session, limit: u32) -> CommandResult<OperationHistoryReport> {
    let survey = query_members(session).await?;
    Ok(CommandOutput::read(read_pages(session, &survey, limit).await?))
}

/// Reads the newest operations, page by page.
pub(crate) async fn read_pages(
    session: &Session,
    survey: &Survey,
    limit: u32,
) -> Result<OperationHistoryReport, CliError> {
    let wanted = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut operations: Vec<OperationView> = Vec::new();
    let mut before_index = 0;
    // Pages may come from different members, so report the lowest applied index.
    let mut applied_index = u64::MAX;
    let more = loop {
        let left = u32::try_from(wanted.saturating_sub(operations.len())).unwrap_or(u32::MAX);
        session.progress().say(format!("reading the history: {} operations so far", operations.len()));
        let request = v1::EncryptionHistoryRequest { limit: left, before_index };
        let plan = CallPlan::read(leader_target(survey));
        let page = session.call(plan, &request, encryption_rpc::history).await?.message;
        applied_index = applied_index.min(page.applied_index);
        operations.extend(page.operations.iter().map(OperationView::from));
        let next = page.next_before_index;
        if next == 0 || operations.len() >= wanted {
            break next != 0 || operations.len() > wanted;
        }
        // Indexes must decrease from page to page, or this loop would never end.
        if before_index != 0 && next >= before_index {
            return Err(CliError::new(Code::Unexpected, "the pages of the history are in the wrong order"));
        }
        before_index = next;
    };
    operations.truncate(wanted);
    let (cluster_name, applied_index) = (survey.cluster_name.clone(), Decimal(applied_index));
    Ok(OperationHistoryReport { cluster_name, applied_index, operations, more })
}

pub(crate) async fn show(session: &Session, id: OperationId) -> CommandResult<OperationReport> {
    let survey = query_members(session).await?;
    let request = v1::GetOperationRequest { operation_id: Bytes::copy_from_slice(id.as_bytes()) };
    let plan = CallPlan::read(leader_target(&survey));
    let response = session.call(plan, &request, encryption_rpc::get_operation).await?.message;
    let unknown = || CliError::new(Code::UnknownOperation, format!("unknown operation {id}"));
    let operation = OperationView::from(&response.operation.ok_or_else(unknown)?);
    let (cluster_name, applied_index) = (survey.cluster_name, Some(Decimal(response.applied_index)));
    Ok(CommandOutput::read(OperationReport { cluster_name, applied_index, operation, next: None }))
}
