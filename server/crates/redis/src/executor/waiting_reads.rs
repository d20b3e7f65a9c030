//! `XREAD` with the option `BLOCK`. It only reads, so it neither runs nor waits on the writer.
//!
//! After each commit, the writer wakes the reads that wait for the changed streams. These reads then run again. A read
//! registers only short hashes of its keys, which limits the work for a read of very many keys. A collision of hashes
//! only causes another run.

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{Freshness, StoreError, Transaction};
use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::execution::{Execution, Interruption, database_index};
use super::request::{Request, RequestKind, Response};
use super::{SharedState, UNBLOCKED};
use crate::error::BlockedCommand;
use crate::reply::Reply;
use crate::storage::{KeyType, root_key, root_type};

type KeyHash = u16;
/// Contains the kind of the request that has ended the wait, if there is one.
type Signal = watch::Sender<Option<RequestKind>>;

#[derive(Default, derive_more::Debug)]
#[debug("WaitingReads")]
pub struct WaitingReads(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    last_id: u64,
    /// The session and the signal of each read.
    reads: HashMap<u64, (Bytes, Signal)>,
    by_key: BTreeSet<(KeyHash, u64)>,
}

struct Registration<'a> {
    owner: &'a WaitingReads,
    id: u64,
    keys: BTreeSet<KeyHash>,
    signal: watch::Receiver<Option<RequestKind>>,
}

enum Attempt {
    Answered(Response),
    Blocked(Box<BlockedCommand>, BTreeSet<KeyHash>),
}

fn hash(root_key: &Bytes) -> KeyHash {
    FxBuildHasher.hash_one(root_key) as KeyHash
}

pub fn written_streams(rows: &Transaction) -> BTreeSet<KeyHash> {
    let mut streams = BTreeSet::new();
    rows.for_each_written_key(|key| {
        if matches!(root_type(rows, key), Ok(Some(KeyType::Stream))) {
            streams.insert(hash(key));
        }
    });
    streams
}

impl WaitingReads {
    pub fn len(&self) -> usize {
        self.0.lock().reads.len()
    }

    pub fn wake(&self, streams: BTreeSet<KeyHash>) {
        for key in streams {
            let registry = self.0.lock();
            let waiting = registry.by_key.range((key, 0)..=(key, u64::MAX));
            waiting
                .filter_map(|(_, id)| registry.reads.get(id))
                .for_each(|(_, signal)| signal.send_modify(|_| {}));
        }
    }

    /// Executes `CLIENT UNBLOCK`. Returns false if the session has no waiting read.
    pub fn unblock(&self, request: &Request) -> bool {
        let registry = self.0.lock();
        let mut is_found = false;
        for (_, signal) in registry.reads.values().filter(|(session, _)| *session == request.session) {
            signal.send_replace(Some(request.kind));
            is_found = true;
        }
        is_found
    }

    fn register(&self, session: Bytes, keys: BTreeSet<KeyHash>) -> Registration<'_> {
        let (sender, signal) = watch::channel(None);
        let mut registry = self.0.lock();
        registry.last_id += 1;
        let id = registry.last_id;
        registry.reads.insert(id, (session, sender));
        drop(registry);
        // The writer needs the lock too, so it is released after each key.
        for key in &keys {
            self.0.lock().by_key.insert((*key, id));
        }
        Registration { owner: self, id, keys, signal }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.owner.0.lock().reads.remove(&self.id);
        for key in &self.keys {
            self.owner.0.lock().by_key.remove(&(*key, self.id));
        }
    }
}

pub async fn read(shared: &Arc<SharedState>, mut request: Arc<Request>) -> Result<Response, StoreError> {
    let (blocked, keys) = match attempt(shared, &request).await? {
        Attempt::Answered(response) => return Ok(response),
        Attempt::Blocked(blocked, keys) => (*blocked, keys),
    };
    if let Some(words) = blocked.repeat_as
        && let Some(command) = Arc::make_mut(&mut request).commands.first_mut()
    {
        command.words = words;
    }
    let (began, time_limit) = (Instant::now(), blocked.timeout.unwrap_or(Duration::MAX));
    let mut registration = shared.waiting_reads.register(request.session.clone(), keys);
    loop {
        let unblocked = *registration.signal.borrow_and_update();
        if unblocked == Some(RequestKind::UnblockWithError) {
            return Ok(request.single_reply(&Reply::error(UNBLOCKED)));
        }
        // After its deadline, the command runs one last time. So a timeout is a linearizable read too.
        let is_last = unblocked.is_some() || began.elapsed() >= time_limit;
        let term = shared.store.leading_term().ok_or(StoreError::NoLeader)?;
        if let Attempt::Answered(response) = attempt(shared, &request).await? {
            return Ok(response);
        }
        if is_last {
            return Ok(request.single_reply(&blocked.timeout_reply));
        }
        tokio::select! {
            _ = timeout(time_limit.saturating_sub(began.elapsed()), registration.signal.changed()) => {}
            () = shared.store.leadership_ended(term) => {}
        }
    }
}

async fn attempt(shared: &Arc<SharedState>, request: &Arc<Request>) -> Result<Attempt, StoreError> {
    let (store, time_limit) = (&shared.store, shared.script_time());
    let (shared, request) = (shared.clone(), request.clone());
    let read = move |rows: &Transaction| {
        let mut execution = Execution::new(rows, &shared, None, &request);
        let Err(Interruption::Blocked(blocked)) = execution.step() else {
            return Attempt::Answered(execution.response);
        };
        let database = database_index(request.commands.first().map_or(0, |command| command.database));
        let keys = blocked.keys.iter().map(|key| hash(&root_key(database, key))).collect();
        Attempt::Blocked(blocked, keys)
    };
    // The writer may have given up on a commit that still takes effect. It would not wake this read again.
    store.read_local(Freshness::Settled, time_limit, read).await
}
