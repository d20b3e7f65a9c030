//! `dynamodb …`

use elastickv_proto::v1;

use super::CommandResult;
use super::leader::{find_leader, leader_target};
use crate::client::{CallPlan, Session, rpc};
use crate::model::{CommandOutput, DynamodbTablesReport};

pub async fn tables(session: &Session) -> CommandResult<DynamodbTablesReport> {
    let survey = find_leader(session, None).await?;
    let (mut request, mut tables) = (v1::ListTablesRequest::default(), Vec::new());
    loop {
        session.begin_step();
        let page = session.call(CallPlan::read(leader_target(&survey)), &request, rpc::list_tables).await?;
        tables.extend(page.message.tables.into_iter().map(Into::into));
        request.after = page.message.next;
        if request.after.is_empty() {
            return Ok(CommandOutput::read(DynamodbTablesReport {
                cluster_name: survey.cluster_name,
                tables,
            }));
        }
    }
}
