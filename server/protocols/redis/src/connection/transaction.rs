//! What a connection remembers until `EXEC`: the queued commands and the watched keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::codec::{MAX_REQUEST_BYTES, memory_of};
use crate::context::{Command, DataAccess};
use crate::error::{CommandError, Result};
use crate::executor::WatchedKey;

#[derive(Default)]
pub struct QueuedCommands {
    pub commands: Vec<(&'static Command, Vec<Bytes>)>,
    bytes: usize,
    pub has_failed: bool,
}

impl QueuedCommands {
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn memory(&self) -> usize {
        self.bytes
    }

    pub fn push(&mut self, command: &'static Command, words: Vec<Bytes>) -> Result<()> {
        if self.has_failed {
            return Ok(());
        }
        self.bytes += memory_of(&words);
        if self.bytes > MAX_REQUEST_BYTES {
            return Err(CommandError::fixed("ERR the transaction is larger than 32 MiB"));
        }
        self.commands.push((command, words));
        Ok(())
    }

    /// Makes `EXEC` fail.
    pub fn fail(&mut self) {
        *self = Self { has_failed: true, ..Self::default() };
    }

    pub fn only_reads(&self) -> bool {
        self.commands.iter().all(|(command, _)| command.access == DataAccess::Read)
    }

    /// The commands that run on the leader.
    pub fn data_commands(&self) -> impl Iterator<Item = &(&'static Command, Vec<Bytes>)> {
        self.commands.iter().filter(|(command, _)| command.data.is_some())
    }
}

#[derive(Default)]
pub struct Watches {
    /// By database and key.
    pub keys: BTreeMap<(u32, Bytes), WatchedKey>,
    bytes: usize,
    /// A `WATCH` has failed. The client may have sent its transaction already, so `EXEC` must not run that transaction.
    pub is_incomplete: bool,
}

impl Watches {
    pub fn memory(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, watched: WatchedKey) {
        self.keys.entry((watched.database, watched.key.clone())).or_insert_with(|| {
            self.bytes += watched.key.len() + size_of::<WatchedKey>();
            watched
        });
    }
}
