//! `kv get`

use elastickv_proto::RawGetRequest;

use super::args::GetArgs;
use super::reports::GetReport;
use super::{consistency, key, target, unavailable};
use crate::args::credentials::quoted;
use crate::client::{CallPlan, rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::{Decimal, utc};
use crate::output::notation::{DisplayBytes, Notation};
use crate::report::CommandOutput;
use crate::runner::{CommandResult, CommandRunner};

pub(crate) async fn run(runner: CommandRunner<'_>, args: &GetArgs) -> CommandResult<GetReport> {
    if args.raw {
        runner.refuse_for_machines("--raw")?;
    }
    let key = key(&args.key, args.notation.keys)?;
    runner.session.progress().say("waiting for the value");
    let request = RawGetRequest {
        key: key.clone().into(),
        ts: runner.session.timestamp_of(args.read.at),
        group_id: 0,
        consistency: consistency(&args.read),
    };
    let result = runner.session.call(CallPlan::read(target(&args.read)), &request, rpc::raw_get).await;
    let told = unavailable::explain(runner.session, &key, result).await?.message;
    let report = GetReport {
        key: DisplayBytes::new(key, args.notation.keys),
        exists: told.exists,
        value: told.exists.then(|| DisplayBytes::new(told.value, args.notation.values)),
        read_at_index: Decimal(told.read_at_index),
        commit_ts: Some(Decimal(told.commit_ts)).filter(|ts| ts.0 > 0),
        read_ts: Some(Decimal(told.read_ts)).filter(|ts| ts.0 > 0),
        expires: (told.expire_at > 0).then(|| utc(told.expire_at)),
        stale: args.read.stale,
        raw: args.raw,
    };
    let shown = report.key.shown();
    let absent = CliError::new(Code::KeyNotFound, format!("{shown} has no value"));
    let absent = match args.notation.keys {
        Notation::Text => absent.hint(format!("{{cli}} kv list --prefix {}", quoted(&shown))),
        _ => absent,
    };
    let problem = (!report.exists).then_some(absent);
    Ok(CommandOutput::read(report).with_problem(problem))
}
