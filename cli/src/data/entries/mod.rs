//! The commands that list and show Redis keys, items and objects.

pub mod args;
pub mod reports;

use elastickv_proto::v1::{self, Protocol};

use self::args::{EntryArgs, PageArgs};
use self::reports::{EntriesReport, EntryReport};
use crate::client::{CallPlan, CallTarget, Session, rpc};
use crate::error::{CliError, Code};
use crate::output::notation::{DisplayBytes, typed_bytes};
use crate::report::CommandOutput;
use crate::runner::CommandResult;

pub(crate) async fn list(
    session: &Session,
    protocol: Protocol,
    container: impl ToString,
    filter: &Option<String>,
    page: &PageArgs,
) -> CommandResult<EntriesReport> {
    let request = v1::ListEntriesRequest {
        protocol: protocol.into(),
        container: container.to_string(),
        filter: filter.clone().unwrap_or_default(),
        after: page.after.clone().unwrap_or_default(),
        limit: page.limit,
    };
    session.progress().say("listing keys");
    let response = session.call(CallPlan::read(CallTarget::Anyone), &request, rpc::list_entries).await;
    Ok(CommandOutput::read(EntriesReport::of(response.map_err(with_hint(protocol))?.message, page.keys)))
}

pub(crate) async fn show(
    session: &Session,
    protocol: Protocol,
    container: impl ToString,
    EntryArgs { key, notation }: &EntryArgs,
) -> CommandResult<EntryReport> {
    let key = DisplayBytes::new(typed_bytes(key, notation.keys, "key")?, notation.keys);
    let name = key.bytes.clone().into();
    let request = v1::GetEntryRequest { protocol: protocol.into(), container: container.to_string(), name };
    session.progress().say("waiting for the value");
    let response = session.call(CallPlan::read(CallTarget::Anyone), &request, rpc::get_entry).await;
    Ok(CommandOutput::read(EntryReport::of(
        key,
        response.map_err(with_hint(protocol))?.message,
        notation.values,
    )))
}

/// The default hints of these errors are meant for `kv`.
fn with_hint(protocol: Protocol) -> impl Fn(CliError) -> CliError {
    let hint = match protocol {
        Protocol::Redis => "{cli} redis list --db NUMBER",
        Protocol::Dynamodb => "{cli} dynamodb list   # then: dynamodb list TABLE",
        _ => "{cli} s3 list   # then: s3 list BUCKET",
    };
    move |error| match error.code() {
        Code::KeyNotFound | Code::BadInput => error.state("nothing was changed").hint(hint),
        _ => error,
    }
}
