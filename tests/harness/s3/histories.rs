//! Clients that read, list, replace and delete objects through random nodes, and record what they see.
//!
//! An object is a list of numbers, and a conditional write appends to it. The ETags of a listing name such lists, so a
//! listing is a read of many keys. A *ticket* is an object that is created once. Its deletion counts as a last append.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use elastickv_check::CommitOutcome;
use elastickv_check::lists::{Element, Key, Transaction};
use elastickv_types::key_spaces::{S3_CHUNKS, S3_SHARDS, tag_of};
use md5::{Digest, Md5};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use super::{CHUNK_BYTES, S3Client, elements, rows};
use crate::client::NodeClient;
use crate::endpoint::Endpoint;
use crate::histories::recorder::{Conflict, Recorder, SLOTS};
use crate::process::locked;
use crate::wait::{self, TIMEOUT};

pub const BUCKET: &str = "histories";
const FIRST_TICKET: u64 = 1 << 40;
const TICKETS: usize = 4;
/// The list of a deleted ticket, until the end of the run shows which deletion has succeeded.
const DELETED: Element = Element(u64::MAX);
const ERROR_PAUSE: Duration = Duration::from_millis(50);
/// An object of this size needs a chunk.
const LARGE_BYTES: usize = 65 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Method {
    Read,
    List,
    Write,
    Delete,
}

#[derive(Default, Debug)]
pub struct ObjectRecorder {
    pub calls: Recorder<Method>,
    by_etag: Mutex<BTreeMap<String, Vec<Element>>>,
    /// The tickets whose creation is acknowledged.
    tickets: Mutex<BTreeSet<Key>>,
    deletions: Mutex<BTreeSet<Element>>,
    problems: Mutex<Vec<String>>,
}

#[derive(Debug)]
pub struct ObjectClients {
    pub recorder: Arc<ObjectRecorder>,
    running: JoinSet<()>,
    last: HistoryClient,
}

#[derive(Debug)]
struct HistoryClient {
    id: u32,
    nodes: Vec<S3Client>,
    random: StdRng,
    recorder: Arc<ObjectRecorder>,
}

fn name(key: Key) -> String {
    format!("{:014}", key.0)
}

/// The last element decides the size. Spaces compress well, so large objects cost little.
fn body(list: &[Element]) -> Vec<u8> {
    let mut text = String::from_iter(list.iter().map(|element| format!("{element} "))).into_bytes();
    let size = match list.last().map(|last| last.0 % 97) {
        Some(0) => CHUNK_BYTES + 1,
        Some(1..16) => LARGE_BYTES,
        _ => text.len(),
    };
    text.resize(size, b' ');
    text
}

fn etag(body: &[u8]) -> String {
    format!("\"{}\"", hex::encode(Md5::digest(body)))
}

fn absent(key: Key) -> Vec<Element> {
    Vec::from_iter((key.0 >= FIRST_TICKET).then_some(DELETED))
}

impl ObjectClients {
    /// The bucket must exist.
    pub fn start(nodes: &[Endpoint], count: u32, seed: u64) -> Self {
        let recorder = Arc::new(ObjectRecorder::default());
        let client = |id| HistoryClient {
            id,
            nodes: nodes.iter().cloned().map(S3Client::new).collect(),
            random: StdRng::seed_from_u64(seed ^ u64::from(id)),
            recorder: recorder.clone(),
        };
        let running = (0..count).map(|id| client(id).run()).collect();
        Self { last: client(count), recorder, running }
    }

    /// Stops the clients, reads all objects, and checks the history. Returns some counts.
    pub async fn finish(self) -> Result<[(&'static str, usize); 3]> {
        self.recorder.calls.progress.stop();
        self.running.join_all().await;
        let client = tokio::sync::Mutex::new(self.last);
        let all = BTreeSet::from_iter(
            self.recorder.calls.history().transactions.iter().flat_map(|it| &it.reads).map(|(key, _)| *key),
        );
        // The creation of other tickets has failed, or a client has seen their deletion.
        let tickets = locked(&self.recorder.tickets).clone();
        for key in all.into_iter().filter(|key| key.0 < FIRST_TICKET).chain(tickets) {
            wait::until("a last read", TIMEOUT, || async { client.lock().await.read(key).await }).await?;
        }
        let problems = locked(&self.recorder.problems).join("\n");
        ensure!(problems.is_empty(), "S3: {problems}");
        resolve_deletions(
            &mut self.recorder.calls.history().transactions,
            &locked(&self.recorder.deletions),
        )?;
        let listings = split_listings(&mut self.recorder.calls.history().transactions);
        let findings = self.recorder.calls.check();
        ensure!(findings.is_clean(), "S3: {findings}");
        let history = self.recorder.calls.history();
        let committed = |method| history.committed_appends.get(&method).copied().unwrap_or(0);

        Ok([
            ("writes", committed(Method::Write)),
            ("deletes", committed(Method::Delete)),
            ("listings", listings),
        ])
    }
}

/// Replaces [`DELETED`] by the list that a deletion has left.
fn resolve_deletions(history: &mut [Transaction], deletions: &BTreeSet<Element>) -> Result<()> {
    let mut last_lists = BTreeMap::new();
    for Transaction { call, reads, appends } in
        history.iter().filter(|it| it.call.outcome != CommitOutcome::Aborted)
    {
        if let ([(key, base)], [(_, element)]) = (&reads[..], &appends[..])
            && deletions.contains(element)
        {
            // Of several deletions with an unknown outcome, the earliest one on the longest list explains the most.
            let rank = (call.outcome == CommitOutcome::Committed, base.len(), std::cmp::Reverse(call.begun));
            let candidate = (rank, [&base[..], &[*element]].concat());
            let best = last_lists.entry(*key).or_insert_with(|| candidate.clone());
            *best = candidate.max(best.clone());
        }
    }
    for Transaction { call, reads, .. } in history {
        let method = if reads.len() > 1 { Method::List } else { Method::Read };
        for (key, list) in reads.iter_mut().filter(|(_, list)| *list == [DELETED]) {
            let problem = || format!("S3: lost object: {key} is absent in {method:?} {call:?}");
            list.clone_from(&last_lists.get(key).with_context(problem)?.1);
        }
    }
    Ok(())
}

impl HistoryClient {
    async fn run(mut self) {
        while !self.recorder.calls.progress.is_stopped() {
            if self.step().await.is_err_and(|error| !error.is::<Conflict>()) {
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }

    async fn step(&mut self) -> Result<()> {
        let tickets = locked(&self.recorder.tickets).clone();
        let list = self.recorder.calls.current_key(self.random.random_range(0..SLOTS));
        let ticket = tickets.iter().copied().choose(&mut self.random).filter(|_| tickets.len() >= TICKETS);
        match (self.random.random_range(0..8), ticket) {
            (0 | 1, _) => self.list(tickets).await,
            (2 | 3, None) => {
                let key = Key(FIRST_TICKET + self.recorder.calls.unique_number());
                self.change(key, Vec::new(), Method::Write).await?;
                locked(&self.recorder.tickets).insert(key);
                Ok(())
            }
            (choice @ (2 | 3), Some(key)) => {
                let base = self.read(key).await?;
                if base == [DELETED] {
                    locked(&self.recorder.tickets).remove(&key);
                    return Ok(());
                }
                self.change(key, base, if choice == 2 { Method::Write } else { Method::Delete }).await
            }
            _ => {
                let base = self.read(list).await?;
                self.change(list, base, Method::Write).await
            }
        }
    }

    fn node(&mut self) -> Result<&mut S3Client> {
        let indexes = Vec::from_iter(0..self.nodes.len());
        indexes.choose(&mut self.random).and_then(|index| self.nodes.get_mut(*index)).context("no node")
    }

    fn record_reads(&self, begun: Instant, method: Method, keys: &[Key], result: &Result<Vec<Vec<Element>>>) {
        let call = self.recorder.calls.record_call(self.id, begun, result);
        if let Ok(lists) = result {
            let steps = Vec::from_iter(keys.iter().map(|key| (*key, None)));
            self.recorder.calls.record_transaction(call, method, &steps, lists.clone());
        }
    }

    fn report<T>(&self, problem: String) -> Result<T> {
        locked(&self.recorder.problems).push(problem.clone());
        bail!(problem)
    }

    fn list_of(&self, key: Key, etag: &str) -> Result<Vec<Element>> {
        let known = locked(&self.recorder.by_etag).get(etag).cloned();
        known.map_or_else(
            || self.report(format!("damaged object: no client has written this version of {key}")),
            Ok,
        )
    }

    async fn read(&mut self, key: Key) -> Result<Vec<Element>> {
        let begun = Instant::now();
        let response = self.node()?.call(&format!("GET /{BUCKET}/{}", name(key)), &[], "").await;
        let result = response.and_then(|response| match response.status {
            200 => Ok(vec![self.list_of(key, &etag(&response.body))?]),
            404 => Ok(vec![absent(key)]),
            _ if response.first("Message")?.contains("chunk") => self.report(format!("missing chunk: {key}")),
            _ => bail!("{response:?}"),
        });
        self.record_reads(begun, Method::Read, &[key], &result);
        result?.pop().context("no list")
    }

    async fn list(&mut self, tickets: BTreeSet<Key>) -> Result<()> {
        let keys =
            Vec::from_iter((0..SLOTS).map(|slot| self.recorder.calls.current_key(slot)).chain(tickets));
        let mut marker = keys.iter().min().copied().map_or_default(name);
        marker.pop();
        let begun = Instant::now();
        let response = self.node()?.run(&format!("GET /{BUCKET}?list-type=2&start-after={marker}"), "").await;
        let result = response.and_then(|page| {
            ensure!(page.first("IsTruncated")? == "false", "the listing is too long");
            let entries = page.all("Contents");
            let etags = BTreeMap::from_iter(
                entries.iter().map(|it| (elements(it, "Key").concat(), elements(it, "ETag").concat())),
            );
            keys.iter()
                .map(|key| etags.get(&name(*key)).map_or(Ok(absent(*key)), |etag| self.list_of(*key, etag)))
                .collect()
        });
        self.record_reads(begun, Method::List, &keys, &result);
        result.map(drop)
    }

    async fn change(&mut self, key: Key, base: Vec<Element>, method: Method) -> Result<()> {
        let element = Element(self.recorder.calls.unique_number());
        let list = [&base[..], &[element]].concat();
        let (verb, new) =
            if method == Method::Delete { ("DELETE", Vec::new()) } else { ("PUT", body(&list)) };
        if method == Method::Delete {
            locked(&self.recorder.deletions).insert(element);
        } else {
            locked(&self.recorder.by_etag).insert(etag(&new), list);
        }
        let old = etag(&body(&base));
        let condition = if base.is_empty() { ("if-none-match", "*") } else { ("if-match", old.as_str()) };
        let begun = Instant::now();
        let response = self.node()?.call(&format!("{verb} /{BUCKET}/{}", name(key)), &[condition], new).await;
        // The status 503 promises that the request has had no effect.
        let result = response.and_then(|it| {
            if [404, 412, 503].contains(&it.status) { Err(Conflict.into()) } else { it.success() }
        });
        let call = self.recorder.calls.record_call(self.id, begun, &result);
        self.recorder.calls.record_transaction(call, method, &[(key, Some(element))], vec![base]);
        result.map(drop)
    }
}

/// Across groups, a listing is linearizable for each key, but not as a whole (ADR 97). Returns the number of listings.
fn split_listings(transactions: &mut Vec<Transaction>) -> usize {
    let listings = Vec::from_iter(transactions.extract_if(.., |it| it.reads.len() > 1));
    for Transaction { call, reads, .. } in &listings {
        transactions.extend(reads.iter().map(|read| Transaction {
            call: *call,
            reads: vec![read.clone()],
            appends: Vec::new(),
        }));
    }
    listings.len()
}

/// Waits until each chunk belongs to an object, and checks that it is not newer than that object. Returns their number.
pub async fn check_chunks(node: &NodeClient, limit: Duration) -> Result<usize> {
    let id = |key: &[u8], after: usize| {
        key.get(key.len().checked_sub(16 + after)?..)?.first_chunk::<16>().copied()
    };
    let ages = wait::until("the deletion of unused chunks", limit, || async {
        let metadata = rows(node, S3_SHARDS).await?;
        let contents = metadata.iter().filter(|(key, _)| tag_of(key) == Some(b'b'));
        let contents = BTreeMap::from_iter(contents.map(|(key, at)| (id(key, 0), *at)));
        let with_object = |(key, at): (bytes::Bytes, u64)| {
            Ok((at, *contents.get(&id(&key, 4)).context("S3: orphaned chunk")?))
        };
        rows(node, S3_CHUNKS).await?.into_iter().map(with_object).collect::<Result<Vec<_>>>()
    })
    .await?;
    ensure!(ages.iter().all(|(chunk, object)| chunk <= object), "S3: a chunk is newer than its object");
    Ok(ages.len())
}
