//! `kv show`

use elastickv_client::Change;
use elastickv_proto::v1;

use super::args::KeyHistoryArgs;
use super::key;
use super::reports::{KeyHistoryReport, VersionRow};
use crate::client::{CallPlan, CallTarget, Session, rpc};
use crate::output::amounts::{Decimal, utc};
use crate::output::notation::{DisplayBytes, Notation};
use crate::report::CommandOutput;
use crate::runner::CommandResult;

/// The number of versions that one call requests.
const PAGE: u32 = 1000;

pub(crate) async fn run(session: &Session, args: &KeyHistoryArgs) -> CommandResult<KeyHistoryReport> {
    let key = key(&args.key, args.notation.keys)?;
    let mut versions: Vec<VersionRow> = Vec::new();
    let mut from = session.timestamp_of(args.from);
    let limit = if args.limit == 0 { u64::MAX } else { args.limit };
    let more = loop {
        session.progress().say(format!("{} versions so far", versions.len()));
        let left = limit.saturating_sub(versions.len() as u64);
        let page = u32::try_from(left).map_or(PAGE, |left| left.min(PAGE));
        let request = v1::HistoryRequest { key: key.clone().into(), from, limit: page };
        let result = session.call(CallPlan::read(CallTarget::Anyone), &request, rpc::history).await;
        let told = super::unavailable::explain(session, &request.key, result).await?.message;
        let changes = told.versions.into_iter().map(|version| Change::new(request.key.clone(), version));
        versions.extend(changes.map(|change| version_row(change, args.notation.values)));
        if told.next_from == 0 || versions.len() as u64 >= limit {
            break told.next_from != 0;
        }
        from = told.next_from;
    };
    Ok(CommandOutput::read(KeyHistoryReport {
        key: DisplayBytes::new(key, args.notation.keys),
        versions,
        more,
    }))
}

pub fn version_row(change: Change, values: Notation) -> VersionRow {
    VersionRow {
        commit_ts: Decimal(change.commit_ts.get()),
        committed: utc(change.commit_ts.unix_ms()),
        deleted: change.value.is_none(),
        expires: change.expires_ms.map(utc),
        value: change.value.map(|value| DisplayBytes::new(value, values)),
    }
}
