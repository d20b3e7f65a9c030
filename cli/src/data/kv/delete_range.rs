//! `kv delete-range`: deletes the keys page by page. Each page is one write request.

use elastickv_client::KeyRange;
use elastickv_proto::v1;

use super::args::DeleteRangeArgs;
use super::commit;
use super::range::key_range;
use super::reports::DeleteRangeReport;
use crate::client::{CallPlan, Session, rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;
use crate::report::CommandOutput;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::{CommandResult, CommandRunner};

const AGAIN: &str = "run it again to delete the remaining keys";

pub(crate) async fn run(
    runner: CommandRunner<'_>,
    args: &DeleteRangeArgs,
) -> CommandResult<DeleteRangeReport> {
    let session = runner.session;
    let range = key_range(&args.range, args.keys)?;
    if range == KeyRange::default() && !args.all {
        let text = "no range given";
        let hint = "use --prefix, --start or --end; to delete all keys, use --all";
        return Err(CliError::new(Code::Usage, text).hint(hint));
    }
    let plan = commit::begin(session, args.expect.expect_cluster.as_deref()).await?;
    agree(runner, args, &range).await?;
    session.set_unknown_outcome_hint(AGAIN);
    let mut report = DeleteRangeReport {
        start: DisplayBytes::new(range.start.clone(), args.keys),
        end: DisplayBytes::new(range.end.clone(), args.keys),
        deleted: Decimal(0),
        at_least: false,
        commit_ts: None,
    };
    let ended = delete(session, plan, range, &mut report).await;
    let changed = report.commit_ts.is_some();
    match ended {
        Err(error) if !changed => Err(error),
        ended => {
            let problem =
                ended.err().map(|error| commit::partial_write_error(error, &report.so_far(), AGAIN));
            Ok(CommandOutput::changed(report, changed).with_problem(problem))
        }
    }
}

async fn agree(runner: CommandRunner<'_>, args: &DeleteRangeArgs, range: &KeyRange) -> Result<(), CliError> {
    let survey = runner.session.survey_with_leader().await?;
    let shown = |bytes: &[u8]| DisplayBytes::new(bytes, args.keys).shown();
    let what = match (range.start.as_slice(), range.end.as_slice()) {
        ([], []) => "all keys".to_owned(),
        (start, []) => format!("all keys from {} on", shown(start)),
        ([], end) => format!("all keys before {}", shown(end)),
        (start, end) => format!("all keys from {} up to, but not including, {}", shown(start), shown(end)),
    };
    let step = IrreversibleStep {
        consequences: vec![format!("{what} are deleted in {}", survey.cluster_name)],
        cluster_name: &survey.cluster_name,
        expected: args.expect.expect_cluster.as_deref(),
        command: None,
    };
    confirm(runner.session, runner.ui, &step).await
}

/// The count can be too low: if a response is lost, the retry does not report the number of deleted keys.
async fn delete(
    session: &Session,
    plan: CallPlan,
    range: KeyRange,
    report: &mut DeleteRangeReport,
) -> Result<(), CliError> {
    let mut rest = v1::KeyRange::from(range);
    loop {
        session.begin_step();
        session.progress().say(format!("{} so far", report.so_far()));
        let request_id = session.new_request_id().as_bytes().to_vec().into();
        let request = v1::DeleteRangeRequest { range: Some(rest.clone()), request_id };
        let told = session.call(plan.clone(), &request, rpc::delete_range).await?.message;
        report.deleted.0 += told.deleted;
        report.at_least |= told.already_applied;
        if told.commit_ts > 0 {
            report.commit_ts = Some(Decimal(told.commit_ts));
            commit::keep_partial_write(session, &report.so_far(), AGAIN);
        }
        if !told.more {
            return Ok(());
        }
        rest.start = told.next_start;
    }
}
