//! `kv txn`: executes a script as one transaction.

mod script;

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_client::{Error, Transaction, TransactionOptions, raw};
use elastickv_proto::v1;

use self::script::{ScriptAction, ScriptStep};
use super::args::TxnArgs;
use super::reports::{TxnReport, TxnRow, TxnVerb};
use super::{commit, from_file};
use crate::client::Session;
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;
use crate::report::CommandOutput;
use crate::runner::CommandResult;

pub(crate) async fn run(session: &Session, args: &TxnArgs) -> CommandResult<TxnReport> {
    let steps = script::read(&from_file(&args.script)?, &args.notation)?;
    for step in &steps {
        if let ScriptAction::Put { ttl, .. } = step.act {
            commit::check_ttl(ttl)?;
        }
    }
    session.begin_change();
    commit::begin(session, args.change.expect.expect_cluster.as_deref()).await?;
    // All runs use the same id. This is safe, because a run that ends in a conflict has no effect.
    let options =
        TransactionOptions { max_retries: Some(args.retries), request_id: Some(session.change_id()) };
    let client = session.client();
    let committed = client.transaction_with(options, |txn| execute(session, txn, &steps, args)).await;
    let committed = committed.map_err(|error| session.error(error))?;
    let (mutations, conditions) = writes(&steps);
    if session.is_dry_run() && mutations.len() + conditions.len() > 0 {
        let effects = Vec::from_iter(commit::effects(&mutations, &conditions));
        commit::check(session, mutations, conditions).await?;
        session.preview(effects)?;
    }
    let commit = committed.commit;
    let report = TxnReport {
        rows: committed.value,
        start_ts: Decimal(committed.start_ts.get()),
        commit_ts: commit.map(|commit| Decimal(commit.commit_ts.get())).filter(|ts| ts.0 > 0),
        commit_index: commit.map(|commit| Decimal(commit.index)).filter(|index| index.0 > 0),
        already_applied: commit.is_some_and(|commit| commit.already_applied),
        retries: committed.retries,
    };
    let changed = report.writes() && !report.already_applied;
    Ok(CommandOutput::changed(report, changed))
}

/// Runs the script once. A dry run only reads.
async fn execute(
    session: &Session,
    txn: Transaction,
    steps: &[ScriptStep],
    args: &TxnArgs,
) -> Result<Vec<TxnRow>, Error> {
    session.progress().say("reading");
    let gets = steps.iter().filter(|step| step.act == ScriptAction::Get);
    let mut stored = txn.get_many(gets.map(|step| &step.key)).await?.into_iter();
    if session.is_dry_run() && steps.iter().any(|step| step.act != ScriptAction::Get) {
        return Ok(Vec::new());
    }
    // The last value that the script has written to each key.
    let mut written = BTreeMap::new();
    let mut rows = Vec::new();
    for ScriptStep { line, key, act } in steps {
        let shown_key = DisplayBytes::new(key.clone(), args.notation.keys);
        let mut row =
            TxnRow { line: *line, verb: TxnVerb::Get, key: shown_key, value: None, commit_ts: None };
        match act {
            ScriptAction::Get => {
                let stored = stored.next().flatten().filter(|_| !written.contains_key(key));
                row.commit_ts = stored.as_ref().map(|entry| Decimal(entry.commit_ts.get()));
                let value = stored.map(|entry| entry.value).or(written.get(key).cloned().flatten());
                row.value = value.map(|value| DisplayBytes::new(value, args.notation.values));
            }
            ScriptAction::Check(expected) => {
                row.verb = TxnVerb::Check;
                txn.require(key, *expected);
            }
            ScriptAction::Put { value, ttl } => {
                row.verb = TxnVerb::Put;
                txn.mutate(raw::put(key, value, *ttl));
                written.insert(key, Some(Bytes::from(value.clone())));
            }
            ScriptAction::Delete => {
                row.verb = TxnVerb::Delete;
                txn.delete(key);
                written.insert(key, None);
            }
        }
        rows.push(row);
    }
    session.progress().say("waiting for the transaction to be acknowledged");
    Ok(rows)
}

/// The last write of each key, and the conditions.
fn writes(steps: &[ScriptStep]) -> (Vec<v1::Mutation>, Vec<v1::Condition>) {
    let mut mutations = BTreeMap::new();
    let mut conditions = Vec::new();
    for ScriptStep { key, act, .. } in steps {
        match act {
            ScriptAction::Get => {}
            ScriptAction::Check(expected) => {
                conditions.push(v1::Condition { key: key.clone().into(), expected: Some(*expected) });
            }
            ScriptAction::Put { value, ttl } => _ = mutations.insert(key, raw::put(key, value, *ttl)),
            ScriptAction::Delete => _ = mutations.insert(key, raw::delete(key)),
        }
    }
    (mutations.into_values().collect(), conditions)
}
