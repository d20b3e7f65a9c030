//! `kv delete`

use elastickv_client::{Expected, raw};
use elastickv_proto::v1::{CommitResponse, Exists};

use super::args::DeleteArgs;
use super::reports::DeleteReport;
use super::{commit, key};
use crate::client::Session;
use crate::error::Code;
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;
use crate::report::CommandOutput;
use crate::runner::CommandResult;

pub(crate) async fn run(session: &Session, args: &DeleteArgs) -> CommandResult<DeleteReport> {
    let key = key(&args.key, args.keys)?;
    let given = commit::expected(&args.condition);
    // The default condition is "the key exists". The response then shows whether the key had a value.
    let expected = given.unwrap_or(Expected::Exists(Exists {}));
    let done = commit::write_key(session, &args.change, Some(expected), raw::delete(&key)).await;
    let (existed, told) = match done {
        Err(error) if error.code() == Code::ConditionFailed && given.is_none() => {
            (false, CommitResponse::default())
        }
        done => (true, done?),
    };
    let report = DeleteReport {
        key: DisplayBytes::new(key, args.keys),
        existed,
        commit_index: Decimal(told.index),
        commit_ts: Some(Decimal(told.commit_ts)).filter(|ts| ts.0 > 0),
        already_applied: told.already_applied,
    };
    Ok(CommandOutput::changed(report, existed && !told.already_applied))
}
