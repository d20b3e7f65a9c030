//! `kv list`: reads a range page by page. All pages are read at the same timestamp.

use elastickv_proto::{RawKvPair, RawScanAtRequest};

use super::args::ScanArgs;
use super::range::key_range;
use super::reports::{KeyValuePair, ScanReport};
use super::{consistency, target};
use crate::args::OutputFormat;
use crate::client::{CallPlan, rpc};
use crate::error::{CliError, Code, Warning};
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;
use crate::report::CommandOutput;
use crate::runner::{CommandResult, CommandRunner};

/// The default limit, so that a careless scan does not fill the terminal.
const USUAL_LIMIT: u64 = 1000;

pub(crate) async fn run(runner: CommandRunner<'_>, args: &ScanArgs) -> CommandResult<ScanReport> {
    let range = key_range(&args.range.or_prefix(args.key_prefix.as_ref()), args.notation.keys)?;
    let mut report = ScanReport {
        pairs: Vec::new(),
        count: Decimal(0),
        more: false,
        read_ts: args.read.at.map(|at| Decimal(runner.session.timestamp_of(Some(at)))),
        stale: args.read.stale,
        keys_only: args.keys_only,
    };
    let limit = match args.limit.unwrap_or(USUAL_LIMIT) {
        0 => u64::MAX,
        limit => limit,
    };
    let mut token = bytes::Bytes::new();
    loop {
        runner.session.progress().say(format!("{} pairs so far", report.count));
        let left = limit.saturating_sub(report.count.0).min(args.page_size.into());
        let request = RawScanAtRequest {
            start_key: range.start.clone().into(),
            end_key: range.end.clone().into(),
            limit: i64::try_from(left).unwrap_or(i64::MAX),
            ts: report.read_ts.map_or(0, |ts| ts.0),
            reverse: args.reverse,
            group_id: 0,
            keys_only: args.keys_only,
            consistency: consistency(&args.read),
            token,
            pages: true,
        };
        let plan = CallPlan::read(target(&args.read));
        let page = runner.session.call(plan, &request, rpc::raw_scan_at).await?.message;
        if report.read_ts.is_none() && page.read_ts > 0 {
            report.read_ts = Some(Decimal(page.read_ts));
        }
        let read_on = take(runner, args, page.pairs, &mut report)?;
        token = page.next_token;
        if token.is_empty() {
            break;
        }
        report.more = report.count.0 >= limit;
        if report.more || !read_on {
            break;
        }
    }
    if report.more && args.limit.is_none() {
        let text = format!("only the first {USUAL_LIMIT} pairs are shown; use --limit 0 to get all");
        runner.session.warn(Warning::new(Code::ScanLimited, text));
    }
    Ok(CommandOutput::read(report))
}

/// Keeps a page for the report, or prints it immediately. Returns false if the output is closed.
fn take(
    runner: CommandRunner<'_>,
    args: &ScanArgs,
    pairs: Vec<RawKvPair>,
    report: &mut ScanReport,
) -> Result<bool, CliError> {
    report.count.0 += pairs.len() as u64;
    for pair in pairs {
        let pair = KeyValuePair {
            key: DisplayBytes::new(pair.key, args.notation.keys),
            value: (!args.keys_only).then(|| DisplayBytes::new(pair.value, args.notation.values)),
        };
        if runner.ui.format() != OutputFormat::Ndjson {
            report.pairs.push(pair);
        } else if !runner.ui.item(KeyValuePair::KIND, &pair)? {
            return Ok(false);
        }
    }
    Ok(true)
}
