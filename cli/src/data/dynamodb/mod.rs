//! `dynamodb …`

pub mod args;
pub mod reports;

use elastickv_proto::v1::{self, Protocol};

use self::args::DynamodbCommand;
use self::reports::DynamodbTablesReport;
use super::entries;
use crate::client::{CallPlan, Session, rpc};
use crate::error::ExitStatus;
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};

pub(crate) async fn run(runner: CommandRunner<'_>, command: &DynamodbCommand) -> ExitStatus {
    let session = runner.session;
    match command {
        DynamodbCommand::List { table: None, .. } => runner.show(tables(session)).await,
        DynamodbCommand::List { table: Some(table), page } => {
            runner.show(entries::list(session, Protocol::Dynamodb, table, &None, page)).await
        }
        DynamodbCommand::Show { table, entry } => {
            runner.show(entries::show(session, Protocol::Dynamodb, table, entry)).await
        }
    }
}

async fn tables(session: &Session) -> CommandResult<DynamodbTablesReport> {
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
