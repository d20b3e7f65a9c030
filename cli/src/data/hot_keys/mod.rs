//! `cluster hot-keys`

pub mod args;
pub mod reports;

use elastickv_proto::v1;

use self::args::HotKeysArgs;
use self::reports::HotKeysReport;
use crate::client::{CallPlan, CallTarget, Session, rpc};
use crate::error::{Code, Warning};
use crate::report::CommandOutput;
use crate::runner::CommandResult;

pub(crate) async fn run(session: &Session, args: &HotKeysArgs) -> CommandResult<HotKeysReport> {
    session.progress().say("asking all members for their load");
    let request = v1::GetHotKeysRequest { limit: args.limit };
    let response = session.call(CallPlan::read(CallTarget::Anyone), &request, rpc::get_hot_keys).await?;
    if response.message.lacks_keys {
        session.warn(Warning::new(
            Code::NotLookedAt,
            "some hot keys are left out, because their groups answer too slowly",
        ));
    }
    let report = HotKeysReport::of(response.message, args.keys);
    let problem = report.problem();
    Ok(CommandOutput::read(report).with_problem(problem))
}
