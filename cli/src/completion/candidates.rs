//! Completion candidates for values, such as member names and DEK ids.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use clap_complete::engine::CompletionCandidate;
use elastickv_proto::v1;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::bash::TypedLine;
use crate::args::{ContextName, GlobalArgs};
use crate::client::contexts::{ContextEntry, ContextSettings, Environment};
use crate::client::{
    CallPlan, CallTarget, Deadlines, MemberRow, Session, SurveyedMember, backup_rpc, encryption_rpc,
    ranges_rpc, rpc,
};
use crate::cluster::range::reports::RangeView;
use crate::command_list::Cli;
use crate::encryption::reports::{KeyState, KeyView};
use crate::error::{CliError, Code};
use crate::invocation;
use crate::output::notation::Notation;
use crate::schema::KINDS;

/// Time limit for all queries. A busy machine needs several hundred milliseconds for the TLS handshakes.
const TIME_LIMIT: Duration = Duration::from_secs(1);
/// Time limit for one call. If one member hangs, there is still time to return the other members.
const CALL_TIME_LIMIT: Duration = Duration::from_millis(450);

pub fn members(typed: &OsStr) -> Vec<CompletionCandidate> {
    let members = query_cluster(async |session| {
        session.survey().await?;
        Ok(session.facts().members)
    });
    let row = |member: MemberRow| (member.id, format!("{} at {}", member.role, member.address));
    beginning_with(members.into_iter().flatten().map(row), typed)
}

pub fn users(typed: &OsStr) -> Vec<CompletionCandidate> {
    let users = read(&v1::ListUsersRequest::default(), rpc::list_users).users;
    beginning_with(
        users.into_iter().map(|user| (user.name, [user.roles, user.grants].concat().join(" "))),
        typed,
    )
}

pub fn tables(typed: &OsStr) -> Vec<CompletionCandidate> {
    // The page begins after this name, which must be a valid one.
    const MIN_NAME: usize = 3;
    let mut after = typed.to_string_lossy().into_owned();
    after.pop();
    if after.len() < MIN_NAME {
        after.clear();
    }
    let tables = read(&v1::ListTablesRequest { after }, rpc::list_tables).tables;
    beginning_with(tables.into_iter().map(|table| (table.name, "table".to_owned())), typed)
}

pub fn queues(typed: &OsStr) -> Vec<CompletionCandidate> {
    let request = v1::ListQueuesRequest { prefix: typed.to_string_lossy().into(), after: String::new() };
    beginning_with(
        read(&request, rpc::list_queues).queues.into_iter().map(|queue| (queue.name, "queue".to_owned())),
        typed,
    )
}

pub fn buckets(typed: &OsStr) -> Vec<CompletionCandidate> {
    let request = v1::ListBucketsRequest { prefix: typed.to_string_lossy().into(), after: String::new() };
    beginning_with(
        read(&request, rpc::list_buckets)
            .buckets
            .into_iter()
            .map(|bucket| (bucket.name, "bucket".to_owned())),
        typed,
    )
}

pub fn backups(typed: &OsStr) -> Vec<CompletionCandidate> {
    let backups = read(&v1::ListBackupsRequest {}, backup_rpc::list_backups).backups;
    beginning_with(backups.into_iter().map(|backup| (backup.id, backup.target)), typed)
}

pub fn ranges(typed: &OsStr) -> Vec<CompletionCandidate> {
    let ranges =
        read(&v1::ListRangesRequest { with_names: true, ..Default::default() }, ranges_rpc::list_ranges)
            .ranges;
    beginning_with(
        ranges.iter().map(|range| (range.range_id.to_string(), RangeView::of(range, Notation::Text).name)),
        typed,
    )
}

/// An empty response if the call fails.
fn read<M: Clone, T: Default>(
    request: &M,
    rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
) -> T {
    query_cluster(async |session| {
        Ok(session.call(CallPlan::read(CallTarget::Anyone), request, rpc).await?.message)
    })
    .unwrap_or_default()
}

pub fn keys(typed: &OsStr) -> Vec<CompletionCandidate> {
    offered_keys(typed, |_| true)
}

/// Returns the data encryption keys (DEKs) that can be retired.
pub fn retirable_keys(typed: &OsStr) -> Vec<CompletionCandidate> {
    offered_keys(typed, |key| {
        !matches!(key.state, KeyState::Active | KeyState::Installed | KeyState::Retired)
    })
}

pub fn codes(typed: &OsStr) -> Vec<CompletionCandidate> {
    beginning_with(Code::ALL.iter().map(|code| (code.to_string(), code.entry().title.to_owned())), typed)
}

pub fn contexts(typed: &OsStr) -> Vec<CompletionCandidate> {
    let contexts = Environment::of_process().contexts().unwrap_or_default();
    let row = |(name, entry): (&ContextName, &ContextEntry)| {
        let endpoints: Vec<String> = entry.endpoints.iter().map(ToString::to_string).collect();
        (name.to_string(), endpoints.join(","))
    };
    beginning_with(contexts.contexts.iter().map(row), typed)
}

pub fn kinds(typed: &OsStr) -> Vec<CompletionCandidate> {
    beginning_with(KINDS.iter().map(|kind| (kind.name.to_owned(), kind.form.to_owned())), typed)
}

fn offered_keys(typed: &OsStr, wanted: impl Fn(&KeyView) -> bool) -> Vec<CompletionCandidate> {
    let keys = query_cluster(async |session| {
        let leader = session.survey_with_leader().await?.leader().and_then(SurveyedMember::address);
        let plan = CallPlan::read(leader.map_or(CallTarget::Anyone, CallTarget::Leader));
        let request = v1::ListKeysRequest { include_retired: false };
        Ok(session.call(plan, &request, encryption_rpc::list_keys).await?.message.keys)
    });
    let keys = keys.iter().flatten().map(KeyView::from).filter(wanted);
    let row =
        |key: KeyView| (key.key_id.to_string(), format!("{} {}, {}", key.purpose, key.key_hex, key.state));
    beginning_with(keys.map(row), typed)
}

/// Returns the candidates that begin with the typed text. Each row is a value and its description.
fn beginning_with(rows: impl Iterator<Item = (String, String)>, typed: &OsStr) -> Vec<CompletionCandidate> {
    let typed = typed.to_string_lossy();
    let matching = rows.filter(|(value, _)| value.starts_with(&*typed));
    matching.map(|(value, help)| CompletionCandidate::new(value).help(Some(help.into()))).collect()
}

/// Queries the cluster, using the connection options typed so far. If this fails, there are no candidates.
fn query_cluster<T>(query: impl AsyncFnOnce(&Session) -> Result<T, CliError>) -> Option<T> {
    // The shell passes the user's command line after the first `--`.
    let words: Vec<_> = std::env::args_os().skip_while(|word| word != "--").skip(1).collect();
    let global = global_args(TypedLine::of(&words).map_or(words, |line| line.words))?;
    let settings = ContextSettings::resolve(&global, &Environment::of_process(), None).ok()?;
    // The command may be slow, or may ask for a login.
    if settings.token_command.value.is_some() {
        return None;
    }
    let cluster_access = invocation::cluster_access(&settings).ok()?;
    let deadlines = Deadlines { call: Some(CALL_TIME_LIMIT), command: TIME_LIMIT, all_data: TIME_LIMIT };
    let session = Session::new(cluster_access, deadlines, None);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let result = runtime.block_on(async { tokio::time::timeout(TIME_LIMIT, query(&session)).await });
    runtime.shutdown_background();
    result.ok()?.ok()
}

/// The connection options of an incomplete command line.
fn global_args(words: Vec<OsString>) -> Option<GlobalArgs> {
    let matches = Cli::command().ignore_errors(true).try_get_matches_from(words).ok()?;
    GlobalArgs::from_arg_matches(&matches).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_endpoints_from_an_incomplete_line() {
        let named = |line: &str| {
            let line = format!("elastickv-admin {line}");
            let global = global_args(line.split(' ').map(OsString::from).collect()).unwrap();
            global.endpoint.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(named("--endpoint a:1,b:2 encryption retire-dek --key-id"), ["a:1", "b:2"]);
        assert_eq!(named("cluster remove --endpoint a:1 n"), ["a:1"]);
        assert!(named("cluster remove n").is_empty());
    }

    #[test]
    fn offers_only_matching_candidates() {
        assert!(codes("EK-1".as_ref()).len() > 20);
        assert!(codes("x".as_ref()).is_empty());
        assert_eq!(
            codes("EK-1003".as_ref()).iter().map(|row| row.get_value()).collect::<Vec<_>>(),
            ["EK-1003"]
        );
    }
}
