//! Typed commands. The node of the client sends them, and a leader runs each in one transaction of the executor.

use std::sync::Arc;

use bytes::Bytes;
use elastickv_store::{
    Call, CallKind, Executor, Freshness, Home, Procedure, ReadPace, RequestNumber, Store, StoreError,
    Transaction, Work, serialized,
};
use elastickv_types::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// Code that runs in one transaction on a leader. It may run several times. `E` is the error of its protocol.
pub trait LeaderCommand<E>: Serialize + DeserializeOwned {
    const NAME: &'static str;
    type Output: Serialize + DeserializeOwned;

    /// The partition whose leader runs the command.
    fn home(&self) -> Bytes;

    /// After an error, the writes of the command are undone.
    fn run(self, rows: &Transaction) -> Result<Self::Output, E>;
}

/// All commands of one protocol.
pub trait CommandSet: Send + Sync + 'static {
    const PROCEDURE: &'static str;
    /// The name of the executor, for the log.
    const WRITER: &'static str;
    /// The partition with the definitions of the protocol's resources.
    const DIRECTORY: &'static [u8];
    const COMMANDS: &'static [CommandEntry<Self::Error>];
    type Error: From<StoreError> + Serialize + DeserializeOwned + Send + Sync + 'static;
}

#[derive(derive_more::Debug)]
#[debug("CommandEntry({name})")]
pub struct CommandEntry<E> {
    name: &'static str,
    run: fn(&[u8], &Transaction) -> Result<Bytes, E>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Mode {
    /// Recent writes may be missing, but an idle group stays idle.
    StaleRead,
    Read,
    /// For one part of a read whose parts share a timestamp.
    ReadAt(Timestamp),
    /// For a command that may run twice.
    IdempotentWrite,
    Write(RequestNumber),
}

#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("EncodedCommand({name})")]
pub struct EncodedCommand {
    name: String,
    command: Bytes,
    home: Bytes,
    mode: Mode,
    /// The writes of the command get a later timestamp.
    after: Timestamp,
}

/// Every node has this procedure, because every node can become a leader.
#[derive(derive_more::Debug)]
#[debug("Commands({})", S::PROCEDURE)]
pub struct Commands<S: CommandSet> {
    store: Store,
    executor: Executor,
    /// Changes after each request that has written to the directory on this node.
    pub directory_changes: watch::Sender<()>,
    _set: S,
}

impl<E: From<StoreError>> CommandEntry<E> {
    pub const fn of<C: LeaderCommand<E>>() -> Self {
        let run =
            |command: &[u8], rows: &Transaction| Ok(serialized::encode(&decode::<C>(command)?.run(rows)?));
        Self { name: C::NAME, run }
    }
}

impl EncodedCommand {
    fn new<E, C: LeaderCommand<E>>(command: &C, mode: Mode, after: Timestamp) -> Self {
        let name = C::NAME.to_owned();
        Self { name, command: serialized::encode(command), home: command.home(), mode, after }
    }
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StoreError> {
    serialized::decode(bytes).ok_or(StoreError::MalformedMessage)
}

impl<S: CommandSet> Commands<S> {
    pub fn start(set: S, store: &Store) -> Arc<Self> {
        let executor = Executor::new(store.executors(), S::WRITER);
        let directory_changes = watch::Sender::new(());
        let commands = Arc::new(Self { store: store.clone(), executor, directory_changes, _set: set });
        store.register(commands.clone());
        commands
    }

    pub async fn run<C: LeaderCommand<S::Error>>(
        &self,
        command: C,
        mode: Mode,
    ) -> Result<C::Output, S::Error> {
        Ok(self.run_after(Timestamp::ZERO, command, mode).await?.0)
    }

    /// The timestamps of different groups can differ from real time. This method orders the writes of a command after a
    /// write to another group. It also returns a timestamp at or above that of its own writes.
    pub async fn run_after<C: LeaderCommand<S::Error>>(
        &self,
        after: Timestamp,
        command: C,
        mode: Mode,
    ) -> Result<(C::Output, Timestamp), S::Error> {
        let encoded = EncodedCommand::new(&command, mode, after);
        drop(command);
        let (output, at) = self.send(encoded).await?;
        Ok((decode(&output?)?, at))
    }

    /// For another procedure, which already runs on the leader of the command's home.
    pub async fn run_here<C: LeaderCommand<S::Error>>(
        &self,
        call: Call<'_>,
        command: &C,
        mode: Mode,
    ) -> Result<Result<C::Output, S::Error>, StoreError> {
        let (output, _) = self.execute(call, &EncodedCommand::new(command, mode, Timestamp::ZERO)).await?;
        Ok(output.and_then(|output| Ok(decode(&output)?)))
    }

    async fn send(&self, encoded: EncodedCommand) -> Result<<Self as Procedure>::Response, StoreError> {
        let is_read = matches!(encoded.mode, Mode::StaleRead | Mode::Read | Mode::ReadAt(_));
        let kind = if is_read { CallKind::LongRead } else { CallKind::RepeatableWrite };
        self.store.call_home(self, &encoded.home, &encoded, kind).await
    }
}

impl<S: CommandSet> Procedure for Commands<S> {
    const NAME: &'static str = S::PROCEDURE;
    type Request = EncodedCommand;
    type Response = (Result<Bytes, S::Error>, Timestamp);

    async fn execute(&self, call: Call<'_>, encoded: &EncodedCommand) -> Result<Self::Response, StoreError> {
        let entry = S::COMMANDS.iter().find(|entry| entry.name == encoded.name);
        let run_encoded = entry.ok_or(StoreError::MalformedMessage)?.run;
        if encoded.after > Timestamp::ZERO {
            call.group.wait_for_leadership().await?;
            call.group.clock().advance_to(encoded.after);
        }
        let home = Home::new(call.group, &encoded.home);
        let time_limit = self.store.request_timeout();
        let command = encoded.command.clone();
        let run = move |rows: &Transaction| {
            let output = rows.savepoint(|| rows.request(|| run_encoded(&command, rows)));
            rows.meter().release();
            output
        };
        // An error is sent after the commit too, because it may depend on an earlier write of the batch.
        let job = || {
            let run = run.clone();
            Work { work: move |rows: &Transaction| Ok(run(rows)), time_limit }
        };
        let output = match encoded.mode {
            Mode::StaleRead => {
                Some(self.executor.read(home, Freshness::Stale, ReadPace::Unlimited, run).await?)
            }
            Mode::Read => Some(
                self.executor.read(home, Freshness::Acknowledged, ReadPace::Sliced(time_limit), run).await?,
            ),
            Mode::ReadAt(at) => {
                Some(self.executor.read(home, Freshness::At(at), ReadPace::Sliced(time_limit), run).await?)
            }
            Mode::IdempotentWrite => self.executor.write(home, job()).await?,
            Mode::Write(number) => {
                let output = self.executor.write_once(home, call.origin, number, job()).await;
                if encoded.home == S::DIRECTORY {
                    self.directory_changes.send_replace(());
                }
                output?
            }
        };
        let output = output.unwrap_or_else(|| Err(StoreError::outcome_unknown().into()));
        Ok((output, call.group.clock().now()))
    }
}
