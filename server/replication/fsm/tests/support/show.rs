//! Formatting of states and answers for the golden scripts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use bytes::Bytes;
use elastickv_fsm::*;
use elastickv_mvcc::{CleartextCipher, DecryptedRow, LockKey, RowCipher as _, RowKey};
use elastickv_types::*;

/// Formats a timestamp as MS or MS.COUNT.
pub fn timestamp(at: Timestamp) -> String {
    match at.get() & 0xffff {
        0 => at.unix_ms().to_string(),
        count => format!("{}.{count}", at.unix_ms()),
    }
}

fn or_none(value: Option<impl ToString>) -> String {
    value.map_or("none".to_owned(), |value| value.to_string())
}

fn body(row: &DecryptedRow) -> String {
    if row.tombstone { "deleted".to_owned() } else { String::from_utf8_lossy(&row.body).into() }
}

pub fn row((key, value): (Bytes, Bytes)) -> String {
    let (row, key) = (CleartextCipher.decrypt(&key, value).unwrap(), RowKey::decode(&key).unwrap());
    let (name, at) = (String::from_utf8_lossy(&key.user_key), timestamp(key.commit_ts));
    let end = if row.expire_at == 0 { String::new() } else { format!(" until {}", row.expire_at) };
    format!("{name} at {at}: {}{end}\n", body(&row))
}

pub fn lock((key, value): (Bytes, Bytes)) -> String {
    let (row, key) = (CleartextCipher.decrypt(&key, value).unwrap(), LockKey::decode(&key).unwrap());
    let (name, start) = (String::from_utf8_lossy(&key.user_key), timestamp(key.start_ts));
    format!("{name} by {start} until {}: {}\n", key.expires_at, body(&row))
}

pub fn history(history: &OperationHistory) -> String {
    let oldest = or_none(history.iter().next().map(|(_, record)| record.at));
    let (count, newest, forgotten) = (history.iter().count(), history.newest(), or_none(history.forgotten()));
    format!("{count} records from {oldest} to {newest}, forgotten up to {forgotten}\n")
}

pub fn state(state: &GroupState, tables: &GroupTables) -> String {
    let requests = tables.requests.len();
    let mut out = String::new();
    let GroupState { last_commit_ts, ceiling, oldest, horizon, .. } = state;
    if *last_commit_ts.max(ceiling).max(oldest) > Timestamp::ZERO {
        let [last, ceiling, oldest] = [last_commit_ts, ceiling, oldest].map(|at| timestamp(*at));
        writeln!(out, "last commit {last}, ceiling {ceiling}, oldest {oldest}").unwrap();
    }
    if requests > 0 {
        writeln!(out, "{requests} requests are remembered, horizon {}", or_none(*horizon)).unwrap();
    }
    let ended = tables.locks.outcomes().count();
    if !tables.locks.is_empty() || ended > 0 {
        let horizon = or_none(state.transaction_horizon.map(timestamp));
        let locks = tables.locks.len();
        writeln!(out, "{locks} locks, {ended} transactions are remembered, horizon {horizon}").unwrap();
    }
    let raft = &state.raft;
    let cutover = or_none(raft.cutover);
    let pairs = |of: &BTreeMap<KeyId, LogIndex>| {
        let pairs = of.iter().map(|(key, at)| format!(" {key}@{at}")).collect::<String>();
        if pairs.is_empty() { " none".to_owned() } else { pairs }
    };
    let (floor, encrypted) = (pairs(&raft.floor), pairs(&raft.last_encrypted));
    writeln!(out, "raft cutover {cutover}, floor{floor}, last encrypted{encrypted}").unwrap();
    if let Some(control) = &state.control {
        show_control(control, &mut out);
    }
    out
}

pub fn answer(answer: &CommandAnswer) -> String {
    let rejected = |rejection: &Rejection| format!("REJECTED [{}] {rejection}", rejection.code());
    match answer {
        CommandAnswer::Nothing => "nothing".to_owned(),
        CommandAnswer::WrongForm(wrong_form) => format!("WRONG FORM {wrong_form}"),
        CommandAnswer::Writes(writes) => {
            let each = writes.iter().map(|write| match write {
                Ok(written) if written.repeated => {
                    format!("written before, at {} by {}", timestamp(written.commit_ts), written.index)
                }
                Ok(written) => format!("written at {}", timestamp(written.commit_ts)),
                Err(rejection) => write_rejection(rejection),
            });
            each.collect::<Vec<_>>().join("\n   ")
        }
        CommandAnswer::PreWritten(Ok(())) => "locked".to_owned(),
        CommandAnswer::PreWritten(Err(rejections)) => {
            rejections.iter().map(lock_rejection).collect::<Vec<_>>().join("\n   ")
        }
        CommandAnswer::Resolved(Err(rejection)) => lock_rejection(rejection),
        CommandAnswer::Resolved(Ok(TransactionResolution::Committed(at))) => {
            let how = if at.repeated { "committed before" } else { "committed" };
            format!("{how}, at {} by {}", timestamp(at.commit_ts), at.index)
        }
        CommandAnswer::Resolved(Ok(TransactionResolution::RolledBack { changed })) => {
            (if *changed { "rolled back" } else { "rolled back, though nothing was locked" }).to_owned()
        }
        CommandAnswer::Ceiling(bounds) => {
            format!("ceiling {}, oldest {}", timestamp(bounds.ceiling), timestamp(bounds.oldest))
        }
        CommandAnswer::Registered(Ok(registered)) if registered.changed => "registered".to_owned(),
        CommandAnswer::Registered(Ok(_)) => "registered before".to_owned(),
        CommandAnswer::Registered(Err(rejection)) => rejected(rejection),
        CommandAnswer::Done(Ok(done)) => {
            let how = if done.changed { "done" } else { "done before" };
            let key = done.key.map_or(String::new(), |key| format!(", key {key}"));
            format!("{how}, first at {}{key}", done.first)
        }
        CommandAnswer::Done(Err(rejection)) => rejected(rejection),
        CommandAnswer::Ranges(_) | CommandAnswer::Transaction(_) => format!("{answer:?}"),
    }
}

fn lock_rejection(rejection: &LockRejection) -> String {
    match rejection {
        LockRejection::Write(rejection) => write_rejection(rejection),
        rejection => format!("REJECTED {rejection}"),
    }
}

fn write_rejection(rejection: &WriteRejection) -> String {
    match rejection {
        WriteRejection::Conflict { key, commit_ts } => {
            format!("REJECTED {} changed at {}", String::from_utf8_lossy(key), timestamp(*commit_ts))
        }
        WriteRejection::KeyLocked { key, start_ts, expires_at } => {
            let key = String::from_utf8_lossy(key);
            format!("REJECTED {key} is locked by {} until {expires_at}", timestamp(*start_ts))
        }
        rejection => format!("REJECTED {rejection}"),
    }
}

fn show_control(control: &ControlState, out: &mut String) {
    writeln!(out, "{:?}", control.stage).unwrap();
    let (control_index, keyring) = (or_none(control.control_index), or_none(control.keyring_version));
    writeln!(out, "control index {control_index}, keyring version {keyring}").unwrap();
    for (key, row) in control.keys.iter() {
        let kek = row.wrapping.as_ref().map_or("gone", |wrapping| wrapping.kek().key.as_str());
        let KeyRow { purpose, state, created, .. } = row;
        writeln!(out, "key {key} {purpose} {state:?}, created at {created}, wrapping {kek}").unwrap();
    }
    for (key, row) in control.writers.iter() {
        writeln!(out, "writer of {key}: {} epoch {}", row.node, row.epoch).unwrap();
    }
    if let Some(running) = &control.running {
        let steps: BTreeSet<_> = running.steps.iter().map(|(step, _)| format!("{:?}", step.kind)).collect();
        writeln!(out, "running since {}: {}, steps {steps:?}", running.begun, running.kind).unwrap();
    }
    if let Some(job) = &control.job {
        let RewriteJob { begun, rate, phase, changed, .. } = job;
        let rate = rate.map_or("no limit".to_owned(), |rate| rate.to_string());
        writeln!(out, "job {} since {begun}: {phase:?} since {changed}, at {rate}", job.id()).unwrap();
    }
    for (at, OperationRecord { operation, kind, actor, outcome, .. }) in control.history.iter() {
        let outcome = match outcome {
            Ok(done) => answer(&CommandAnswer::Done(Ok(*done))),
            Err(rejection) => format!("refused [{}] {rejection}", rejection.code()),
        };
        writeln!(out, "history at {at}: {operation}, {kind} by {actor}: {outcome}").unwrap();
    }
}
