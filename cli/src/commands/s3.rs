//! `s3 buckets`

use elastickv_proto::v1;

use super::CommandResult;
use super::leader::{find_leader, leader_target};
use crate::args::s3::BucketsArgs;
use crate::client::{CallPlan, Session, rpc};
use crate::model::{BucketsReport, CommandOutput, counted};

pub async fn buckets(session: &Session, args: &BucketsArgs) -> CommandResult<BucketsReport> {
    let survey = find_leader(session, None).await?;
    let mut request =
        v1::ListBucketsRequest { prefix: args.prefix.clone().unwrap_or_default(), after: String::new() };
    let mut buckets = Vec::new();
    loop {
        session.begin_step();
        let page = session.call(CallPlan::read(leader_target(&survey)), &request, rpc::list_buckets).await?;
        let Some(last) = page.message.buckets.last() else {
            return Ok(CommandOutput::read(BucketsReport { cluster_name: survey.cluster_name, buckets }));
        };
        request.after.clone_from(&last.name);
        buckets.extend(page.message.buckets.into_iter().map(Into::into));
        session.progress().say(format!("{} listed", counted(buckets.len() as u64, "bucket")));
    }
}
