//! `s3 …`

pub mod args;
pub mod reports;

use elastickv_proto::v1::{self, Protocol};

use self::args::S3Command;
use self::reports::BucketsReport;
use super::entries;
use crate::client::{CallPlan, Session, rpc};
use crate::error::ExitStatus;
use crate::output::amounts::counted;
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};
use crate::sharing;

pub(crate) async fn run(runner: CommandRunner<'_>, command: &S3Command) -> ExitStatus {
    let session = runner.session;
    match command {
        S3Command::List { bucket: None, prefix, .. } => runner.show(buckets(session, prefix)).await,
        S3Command::List { bucket: Some(bucket), prefix, page } => {
            runner.show(entries::list(session, Protocol::S3, bucket, prefix, page)).await
        }
        S3Command::PublicData { decision, expect } => {
            runner.show(sharing::set_public_data(session, expect, decision == "allow")).await
        }
        S3Command::Show { bucket, entry } => {
            runner.show(entries::show(session, Protocol::S3, bucket, entry)).await
        }
    }
}

async fn buckets(session: &Session, prefix: &Option<String>) -> CommandResult<BucketsReport> {
    let survey = find_leader(session, None).await?;
    let mut request =
        v1::ListBucketsRequest { prefix: prefix.clone().unwrap_or_default(), after: String::new() };
    let mut buckets = Vec::new();
    loop {
        session.begin_step();
        let page = session.call(CallPlan::read(leader_target(&survey)), &request, rpc::list_buckets).await?;
        let Some(last) = page.message.buckets.last() else {
            return Ok(CommandOutput::read(BucketsReport {
                cluster_name: survey.cluster_name,
                allows_public_data: page.message.allows_public_data,
                buckets,
            }));
        };
        request.after.clone_from(&last.name);
        buckets.extend(page.message.buckets.into_iter().map(Into::into));
        session.progress().say(format!("{} listed", counted(buckets.len() as u64, "bucket")));
    }
}
