//! HyperLogLog: a string that estimates the number of distinct elements that were added to it.

mod sketch;

use bytes::Bytes;

use super::strings::StringUpdate;
use crate::args::Args;
use crate::context::{Command, Context};
use crate::error::{CommandError, Result, quote};
use crate::reply::Reply;
use sketch::Sketch;

pub const COMMANDS: &[Command] = &[
    Command::write("pfadd", -2, pfadd, "Add elements to a HyperLogLog"),
    Command::read("pfcount", -2, pfcount, "Estimate the number of distinct elements in HyperLogLogs")
        .keys(1, -1, 1),
    Command::write("pfdebug", 3, pfdebug, "Inspect the encoding of a HyperLogLog").keys(2, 2, 1),
    Command::write("pfmerge", -2, pfmerge, "Add the elements of HyperLogLogs to another one").keys(1, -1, 1),
];

fn open<'a>(context: &Context<'a>, key: &'a Bytes) -> Result<(StringUpdate<'a>, Sketch)> {
    let string = StringUpdate::open(context.db(), key)?;
    let mut sketch = Sketch::default();
    string.old.iter().try_for_each(|encoded| sketch.merge(encoded))?;
    Ok((string, sketch))
}

fn merge_keys(context: &Context<'_>, sketch: &mut Sketch, keys: &[Bytes]) -> Result<()> {
    keys.iter()
        .try_for_each(|key| context.db().string(key)?.map_or(Ok(()), |string| sketch.merge(&string.value)))
}

fn pfadd(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let (string, mut sketch) = open(context, args.bytes()?)?;
    let mut has_changed = string.old.is_none();
    for element in args.rest() {
        has_changed |= sketch.add(element);
    }
    if has_changed {
        string.save(sketch.encode())?;
    }
    Ok(has_changed.into())
}

fn pfcount(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let mut sketch = Sketch::default();
    merge_keys(context, &mut sketch, args.rest())?;
    Ok(sketch.estimate().into())
}

fn pfmerge(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let (string, mut sketch) = open(context, args.bytes()?)?;
    merge_keys(context, &mut sketch, args.rest())?;
    string.save_if_changed(sketch.encode())?;
    Ok(Reply::OK)
}

fn pfdebug(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let subcommand = args.bytes()?;
    let (string, mut sketch) = open(context, args.bytes()?)?;
    if string.old.is_none() {
        return Err(CommandError::fixed("ERR The specified key does not exist"));
    }
    match subcommand.to_ascii_lowercase().as_slice() {
        b"encoding" => Ok(Reply::status(if sketch.is_dense { "dense" } else { "sparse" })),
        b"getreg" => Ok(Reply::array(sketch.registers().iter().map(|register| i64::from(*register)))),
        b"todense" => {
            let was_dense = std::mem::replace(&mut sketch.is_dense, true);
            string.save_if_changed(sketch.encode())?;
            Ok((!was_dense).into())
        }
        _ => Err(CommandError::new(format!("ERR Unknown PFDEBUG subcommand '{}'", quote(subcommand)))),
    }
}
