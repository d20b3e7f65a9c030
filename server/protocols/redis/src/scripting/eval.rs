//! `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! `SCRIPT LOAD` stores a script as a row, whose key contains the hash of the script. `EVAL` only caches its script.

use bytes::Bytes;
use elastickv_store::Row;

use super::engine::ScriptRunner;
use super::interpreter::{CodeKind, ScriptCall};
use super::{is_flush_mode, scan_rows, shebang};
use crate::args::Args;
use crate::context::{Context, Sha1};
use crate::error::{CommandError, Result};
use crate::reply::Reply;
use crate::storage::CodeTable;

const NO_SCRIPT: CommandError = CommandError::fixed("NOSCRIPT No matching script. Please use EVAL.");
/// `SCRIPT FLUSH` commits after it has deleted about this many scripts.
const FLUSH_STEP: usize = 1_000;

pub fn eval(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let script = args.bytes()?;
    let key_count = args.integer()?;
    run(context, Sha1::of(script), script, ScriptCall::parse(args, key_count)?)
}

pub fn evalsha(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let hash = Sha1::from_hex(args.bytes()?).ok_or(NO_SCRIPT)?;
    let key_count = args.integer()?;
    let call = ScriptCall::parse(args, key_count)?;
    run(context, hash, &find(context, hash)?.ok_or(NO_SCRIPT)?, call)
}

fn run(context: &Context<'_>, hash: Sha1, script: &[u8], call: ScriptCall<'_>) -> Result<Reply> {
    let (access, code) = shebang::parse_script(script)?;
    let call = call.restrict(access)?;
    ScriptRunner::for_call(context, &call)?.run(|interpreter| {
        let compiled = interpreter.script(hash, code)?;
        context.shared.scripts.insert(hash, script);
        interpreter.call(context, (CodeKind::Script, compiled), hash, &call)
    })
}

pub fn load(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let script = args.bytes()?;
    let hash = Sha1::of(script);
    let (_, code) = shebang::parse_script(script)?;
    ScriptRunner::of(context)?.run(|interpreter| interpreter.script(hash, code).map(drop))?;
    let rows = context.storage.rows;
    let key = row_key(hash);
    if rows.get(&key)?.is_none() {
        rows.put(key, Row { value: script.clone(), expire_at: None })?;
    }
    context.shared.scripts.insert(hash, script);
    Ok(hash.to_string().into())
}

pub fn exists(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let exists = |text: &Bytes| match Sha1::from_hex(text) {
        Some(hash) => Ok(find(context, hash)?.is_some().into()),
        None => Ok(false.into()),
    };
    args.rest().iter().map(exists).collect::<Result<_>>().map(Reply::Array)
}

pub fn flush(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    if !is_flush_mode(args) {
        return Err(CommandError::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    let limit = if context.is_nested.get() { usize::MAX } else { FLUSH_STEP };
    let start = CodeTable::Scripts.key(&[]).max(context.resume_at.clone().unwrap_or_default());
    let scripts = scan_rows(context, start..CodeTable::Scripts.end(), limit)?;
    if scripts.len() >= limit {
        context.unfinished.set(scripts.last().map(|(key, _)| key.clone()));
    }
    scripts.into_iter().try_for_each(|(key, _)| context.storage.rows.delete(key))?;
    context.shared.scripts.clear();
    Ok(Reply::OK)
}

fn find(context: &Context<'_>, hash: Sha1) -> Result<Option<Bytes>> {
    match context.shared.scripts.get(hash) {
        Some(script) => Ok(Some(script)),
        None => Ok(context.storage.rows.get(&row_key(hash))?.map(|row| row.value)),
    }
}

fn row_key(hash: Sha1) -> Bytes {
    CodeTable::Scripts.key(&hash.0)
}
