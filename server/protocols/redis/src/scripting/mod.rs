//! Lua scripts and functions.
//!
//! A script runs on the leader, inside of a transaction. Only its effects are replicated. A request may be executed
//! several times before it commits, and by different threads. So the interpreters and `ScriptCache` are only caches.
//!
//! All scripts of a thread share one interpreter. `sandbox.lua` isolates them from each other, and [`watchdog`] limits
//! their time and memory.

mod calls;
mod convert;
mod engine;
mod errors;
mod eval;
mod functions;
mod interpreter;
mod libraries;
mod shebang;
mod stdlib;
mod watchdog;

use std::num::NonZeroUsize;
use std::ops::Range;

use bytes::Bytes;
use elastickv_store::Row;

use crate::args::Args;
use crate::context::{Command, Context, KeyPositions, Scheduling, list_subcommands};
use crate::error::Result;
use crate::reply::Reply;

const SCAN_PAGE_ROWS: NonZeroUsize = NonZeroUsize::new(256).expect("the number is not zero");

pub const COMMANDS: &[Command] = &[
    runs_code(Command::write("eval", -3, eval::eval, "Run a Lua script")),
    runs_code(Command::read("eval_ro", -3, eval::eval, "Run a Lua script that only reads")),
    runs_code(Command::write("evalsha", -3, eval::evalsha, "Run the Lua script with a given hash")),
    runs_code(Command::read(
        "evalsha_ro",
        -3,
        eval::evalsha,
        "Run the read-only Lua script with a given hash",
    )),
    runs_code(Command::write("fcall", -3, functions::call, "Call a function")),
    runs_code(Command::read("fcall_ro", -3, functions::call, "Call a function that only reads")),
    manages_code(Command::read("script|exists", -3, eval::exists, "Check which script hashes are known")),
    manages_code(Command::write("script|flush", -2, eval::flush, "Delete all scripts")),
    manages_code(Command::read("script|help", 2, list_subcommands, "List the subcommands")),
    manages_code(Command::write("script|kill", 2, kill, "Stop a slow script")),
    manages_code(Command::write("script|load", 3, eval::load, "Store a script and return its hash")),
    manages_code(Command::write(
        "function|delete",
        3,
        functions::delete,
        "Delete a library and its functions",
    )),
    manages_code(Command::read("function|dump", 2, functions::dump, "Serialize all libraries")),
    manages_code(Command::write("function|flush", -2, functions::flush, "Delete all libraries")),
    manages_code(Command::read("function|help", 2, list_subcommands, "List the subcommands")),
    manages_code(Command::write("function|kill", 2, kill, "Stop a slow function")),
    manages_code(Command::read(
        "function|list",
        -2,
        functions::list,
        "Describe libraries and their functions",
    )),
    manages_code(Command::write("function|load", -3, functions::load, "Store a library of functions")),
    manages_code(Command::write("function|restore", -3, functions::restore, "Store serialized libraries")),
    manages_code(Command::read("function|stats", 2, functions::stats, "Count the libraries and functions")),
];

const fn runs_code(command: Command) -> Command {
    command
        .scheduled(Scheduling::Scripting)
        .key_positions(KeyPositions::Counted { count_at: 2, destination: false })
}

const fn manages_code(command: Command) -> Command {
    command.scheduled(Scheduling::Scripting).no_keys()
}

/// Runs only in a transaction. Otherwise, the node of the client sends the command to all nodes.
fn kill(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    context.shared.scripts.kill(args.name)
}

/// Whether the remaining arguments are valid for a flush. Both modes are synchronous.
fn is_flush_mode(args: &mut Args<'_>) -> bool {
    args.one_of(&[("sync", ()), ("async", ())]);
    args.is_empty()
}

/// Reads the rows of a range, until it has at least `limit` rows.
fn scan_rows(context: &Context<'_>, range: Range<Bytes>, limit: usize) -> Result<Vec<(Bytes, Row)>> {
    let mut rows = Vec::new();
    let mut next = Some(range.start);
    while let Some(start) = next.filter(|_| rows.len() < limit) {
        let page = context.storage.rows.scan(&start, &range.end, SCAN_PAGE_ROWS)?;
        page.rows.iter().try_for_each(|(_, row)| context.storage.charge(row.value.len()))?;
        rows.extend(page.rows);
        next = page.next;
    }
    Ok(rows)
}
