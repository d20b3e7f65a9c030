//! The latest slow commands. An entry has the name of the command and its first key, but never a value or a token.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::clients::Client;
use crate::context::{Command, Scheduling};
use crate::reply::Reply;

/// The upper bound for `slowlog-max-len`.
const MAX_ENTRIES: usize = 10_000;
const MAX_WORD_BYTES: usize = 128;

#[derive(Default)]
pub struct SlowLog(Mutex<SlowLogEntries>);

#[derive(Default)]
struct SlowLogEntries {
    newest_first: VecDeque<Reply>,
    next_id: u64,
}

impl SlowLog {
    pub fn newest(&self, count: usize) -> Vec<Reply> {
        self.0.lock().newest_first.iter().take(count).cloned().collect()
    }

    pub fn count(&self) -> usize {
        self.0.lock().newest_first.len()
    }

    pub fn clear(&self) {
        self.0.lock().newest_first.clear();
    }

    pub fn add(
        &self,
        client: &Client,
        command: &Command,
        words: &[Bytes],
        took: Duration,
        now_ms: u64,
        max_entries: usize,
    ) {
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
            (now_ms / 1000).into(),
            (took.as_micros() as u64).into(),
            Reply::array(shown),
            client.origin.address.to_string().into(),
            client.labels.lock().name.clone().into(),
        ]);
        entries.next_id += 1;
        entries.newest_first.push_front(entry);
        entries.newest_first.truncate(max_entries.min(MAX_ENTRIES));
    }
}
