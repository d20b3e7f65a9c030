//! `SLOWLOG`. An entry has the name of the command and its first key, but never a value or a token.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::help_command;
use crate::args::Args;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::context::{Command, Scheduling};
use crate::error::{CommandError, Result};
use crate::reply::Reply;

/// The upper bound for `slowlog-max-len`.
const MAX_ENTRIES: usize = 10_000;
const MAX_WORD_BYTES: usize = 128;
const DEFAULT_COUNT: usize = 10;

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new(
        "slowlog|get",
        -2,
        SessionHandler::new(get).for_operators(),
        "Return the latest slow commands",
    ),
    SessionCommand::new(
        "slowlog|len",
        2,
        SessionHandler::new(len).for_operators(),
        "Count the logged commands",
    ),
    SessionCommand::new("slowlog|reset", 2, SessionHandler::new(reset).for_operators(), "Clear the slow log"),
    help_command("slowlog|help"),
];

#[derive(Default)]
pub struct SlowLog(Mutex<SlowLogEntries>);

#[derive(Default)]
struct SlowLogEntries {
    newest_first: VecDeque<Reply>,
    next_id: u64,
}

impl SlowLog {
    pub fn add(&self, session: &Session, command: &Command, words: &[Bytes], took: Duration) {
        // A blocking command spends most of its time waiting for a key, so it does not count as slow.
        if command.scheduling == Scheduling::Blocking {
            return;
        }
        let name = words.iter().take(command.name.split('|').count());
        let first_key = command.keys.select(words).and_then(|keys| keys.first().copied());
        let shown = name.chain(first_key).map(|word| word.get(..MAX_WORD_BYTES).unwrap_or(word).to_vec());
        let mut entries = self.0.lock();
        let entry = Reply::Array(vec![
            entries.next_id.into(),
            (session.now_ms() / 1000).into(),
            (took.as_micros() as u64).into(),
            Reply::array(shown),
            session.client.origin.address.to_string().into(),
            session.client.labels.lock().name.clone().into(),
        ]);
        entries.next_id += 1;
        entries.newest_first.push_front(entry);
        entries.newest_first.truncate(session.service.parameters.slow_log_entries().min(MAX_ENTRIES));
    }
}

fn get(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    let count = match (!args.is_empty()).then(|| args.integer()).transpose()? {
        None => DEFAULT_COUNT,
        Some(..-1) => return Err(CommandError::fixed("ERR count should be greater than or equal to -1")),
        Some(count) => count.try_into().unwrap_or(usize::MAX),
    };
    args.end()?;
    Ok(Reply::array(session.service.slow_log.0.lock().newest_first.iter().take(count).cloned()))
}

fn len(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok(session.service.slow_log.0.lock().newest_first.len().into())
}

fn reset(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    session.service.slow_log.0.lock().newest_first.clear();
    Ok(Reply::OK)
}
