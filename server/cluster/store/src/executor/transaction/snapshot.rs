//! The data that a [`Transaction`](crate::Transaction) reads. All functions block the thread.
//!
//! A snapshot reads the store of its *home group*, which this node leads. It may also have a fixed set of other groups,
//! whose leaders it asks. Any other row is an *obstacle*. Such a row seems to be missing, so that one run finds many
//! obstacles. The executor discards that run, removes the obstacles, and runs the request again.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_engine::Direction;
use elastickv_fsm::{Catalog, KeySet, PreparedTransaction};
use elastickv_mvcc::{
    DeletableKeys, DeleteRangeLimit, Gaps, PageLimit, ReadValue, RowError, ScanRequest, ScannedPair,
    newer_version,
};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use elastickv_txn::{Consistency, RangeScan, ReadAt, ReadFailure, TimestampedView};
use elastickv_types::{GroupId, KeySpan, Span, Timestamp, TransactionId};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::calls::{Call, Procedure, Router};
use crate::error::{ErrorKind, StoreError};
use crate::executor::commit::within;
use crate::groups::Group;
use crate::names::{NameHash, NameSecret};

/// The most keys that are read in advance from other groups.
pub(crate) const MAX_PREFETCHED_KEYS: usize = 10_000;

#[derive(Debug)]
pub(crate) struct Snapshot {
    router: Router,
    names: Arc<NameSecret>,
    pub group: Arc<Group>,
    view: TimestampedView,
    /// The groups that may be asked. If there is one, the snapshot also waits for the prepared transactions at home.
    others: BTreeSet<GroupId>,
    /// Set in a shared lane. It limits the wait for another group.
    stall_timeout: Option<Duration>,
    pub remote_reads: Cell<RemoteReads>,
    /// Whether a job has waited for a call that no other job has shared.
    pub has_single_calls: Cell<bool>,
    at: Timestamp,
    catalog: OnceCell<Arc<Catalog>>,
    obstacles: RefCell<Obstacles>,
    /// The first temporary failure of a read.
    failure: OnceCell<StoreError>,
}

/// What happens if a job needs a row that is not fetched yet, and that only a call can get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RemoteReads {
    Call,
    /// A single row is an obstacle, so that one call can fetch the rows of many jobs. Other reads make their call.
    Defer,
    /// Like `Defer`, but no read makes a call of its own.
    DeferOrRefuse,
    Refuse,
}

#[derive(Default, derive_more::Debug)]
#[debug("Obstacles({groups:?}, {prepared:?})")]
pub(crate) struct Obstacles {
    /// The groups of the keys that were out of reach, according to the catalog.
    pub groups: BTreeSet<GroupId>,
    /// The transactions that hold keys of the home group. They may be committed already.
    pub prepared: BTreeSet<TransactionId>,
    pub needs_name_secret: bool,
    /// The job has reads that no commit validates, so its timestamp must cover the commits of all its groups.
    pub needs_group_times: bool,
    /// A guest needs calls of its own. At its home, most of them would be local reads.
    pub needs_home: bool,
    /// The keys that could not be read.
    pub keys: Vec<Bytes>,
}

/// Where a snapshot can read a row: in the local store, from the leader of a group, or not in this run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RowLocation {
    Here,
    At(GroupId),
    OutOfReach,
}

/// The stored rows of a part of a span, and where the rest of the span begins.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct StoredPage {
    pub pairs: Vec<ScannedPair>,
    pub next: Option<Bytes>,
}

#[derive(Serialize, Deserialize)]
enum RowQuery {
    Values(Vec<Bytes>),
    LastChange(Bytes),
    Page(RangeScan, Gaps),
}

/// Only the field that belongs to the [`RowQuery`] is set.
#[derive(Default, Serialize, Deserialize)]
struct RowAnswer {
    /// Later keys have no result if the values are large.
    values: Vec<Option<ReadValue>>,
    last_change: Option<Timestamp>,
    page: StoredPage,
}

/// Reads rows for the snapshot of another leader, at the timestamp of that snapshot.
struct ReadRows;

impl Procedure for ReadRows {
    const NAME: &'static str = "executor.read";
    type Request = (Timestamp, RowQuery);
    type Response = RowAnswer;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (at, query): &Self::Request,
    ) -> Result<RowAnswer, StoreError> {
        group.wait_for_leadership().await?;
        group.clock().advance_to(*at);
        let at = ReadAt::Timestamp(*at);
        let fresh = Consistency::Linearizable;
        let mut answer = RowAnswer::default();
        match query {
            RowQuery::Values(keys) => {
                answer.values = group.get_many(keys, at, fresh).await?.found;
                for key in keys {
                    group.sample(key, 0);
                }
            }
            RowQuery::LastChange(key) => {
                let history = group.history(key, at, Some(1), fresh).await?.found;
                answer.last_change = history.versions.first().map(|newest| newest.commit_ts);
            }
            RowQuery::Page(scan, gaps) => {
                let page = group.scan_with(scan.clone(), fresh, *gaps).await?.found;
                answer.page =
                    StoredPage { pairs: page.pairs, next: page.next.map(|token| token.position().clone()) };
            }
        }
        Ok(answer)
    }
}

pub(crate) fn register(router: &Router) {
    router.register(Arc::new(ReadRows));
}

fn unreadable(error: RowError) -> StoreError {
    ReadFailure::from(error).into()
}

impl Obstacles {
    fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.are_only_keys()
    }

    /// Whether the job can run in the same transaction, after its keys were fetched.
    pub fn are_only_keys(&self) -> bool {
        self.groups.is_empty()
            && self.prepared.is_empty()
            && !self.needs_name_secret
            && !self.needs_group_times
            && !self.needs_home
    }
}

impl Snapshot {
    pub fn new(
        router: Router,
        names: Arc<NameSecret>,
        group: Arc<Group>,
        view: TimestampedView,
        others: BTreeSet<GroupId>,
        stall_timeout: Option<Duration>,
    ) -> Self {
        // A transaction may have been settled after the timestamp of the view was chosen, and above it. Its client may
        // have had the answer long before.
        let newest = view.settled.max(view.applied().state.last_commit_ts);
        let at = if others.is_empty() { newest } else { view.settled };
        Self {
            router,
            names,
            group,
            view,
            others,
            stall_timeout,
            remote_reads: Cell::new(RemoteReads::Call),
            has_single_calls: Cell::new(false),
            at,
            catalog: OnceCell::new(),
            obstacles: RefCell::default(),
            failure: OnceCell::new(),
        }
    }

    pub fn is_local(&self) -> bool {
        self.others.is_empty()
    }

    /// The current time of the leader.
    pub fn now(&self) -> Timestamp {
        self.view.at.max(self.at)
    }

    pub fn timestamp(&self) -> Timestamp {
        self.at
    }

    pub fn last_restore(&self) -> Timestamp {
        self.view.applied().state.ownership.last_restore
    }

    pub fn catalog(&self) -> &Arc<Catalog> {
        self.catalog.get_or_init(|| self.router.groups().catalog())
    }

    pub fn has_obstacles(&self) -> bool {
        !self.obstacles.borrow().is_empty()
    }

    pub fn take_obstacles(&self) -> Option<Obstacles> {
        self.has_obstacles().then(|| self.obstacles.take())
    }

    /// Fails if a read has failed for a temporary reason. The caller may have continued after that error, so its results
    /// may be only a part of what it intended.
    pub fn check_reads(&self) -> Result<(), StoreError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// If the secret is not loaded, this records an obstacle and returns a placeholder.
    pub fn hash_name(&self, name: &[u8]) -> NameHash {
        self.names.hash(name).unwrap_or_else(|| {
            self.obstacles.borrow_mut().needs_name_secret = true;
            NameHash::default()
        })
    }

    /// A shared lane does not ask the other groups for their time. So its timestamp may miss acknowledged writes, and
    /// only the validation finds them.
    pub fn require_group_times(&self) {
        self.obstacles.borrow_mut().needs_group_times |= self.stall_timeout.is_some();
    }

    pub fn view(&self) -> &TimestampedView {
        &self.view
    }

    pub fn serves(&self, keys: KeySet<'_>) -> bool {
        self.view.check_owner(keys).is_ok()
    }

    fn locate_at_home(&self, is_blocking: impl Fn(&PreparedTransaction) -> bool) -> RowLocation {
        let mut prepared = self.view.applied().state.transactions.prepared.iter();
        match prepared.find(|(_, other)| is_blocking(other)) {
            None => RowLocation::Here,
            Some(_) if SafetyRule::PreparedKeys.is_disabled() => RowLocation::Here,
            Some(_) if !self.is_local() => RowLocation::At(self.group.id()),
            Some((id, _)) => {
                self.obstacles.borrow_mut().prepared.insert(*id);
                RowLocation::OutOfReach
            }
        }
    }

    fn locate_elsewhere(&self, key: &[u8]) -> RowLocation {
        let group = self.catalog().range_of(key).group;
        if self.others.contains(&group) {
            return RowLocation::At(group);
        }
        self.obstacles.borrow_mut().groups.insert(group);
        RowLocation::OutOfReach
    }

    fn locate(&self, key: &[u8], is_blocking: fn(&PreparedTransaction, KeySet<'_>) -> bool) -> RowLocation {
        if self.serves(KeySet::Key(key)) {
            self.locate_at_home(|other| is_blocking(other, KeySet::Key(key)))
        } else {
            self.locate_elsewhere(key)
        }
    }

    /// Records the obstacles for a write of the key.
    pub fn check_write(&self, key: &[u8]) {
        self.locate(key, PreparedTransaction::uses_any);
    }

    /// Records the obstacles for a read of all these keys.
    pub fn check_span(&self, keys: KeySpan<'_>) {
        for segment in self.catalog().segments(keys) {
            let keys = KeySet::Span(segment.span.keys());
            if self.serves(keys) {
                self.locate_at_home(|other| other.writes_any(keys))
            } else {
                self.locate_elsewhere(&segment.span.start)
            };
        }
    }

    /// Sends the queries in parallel. After a temporary failure, all later queries fail too.
    fn ask(&self, queries: Vec<(GroupId, RowQuery)>) -> Result<Vec<RowAnswer>, StoreError> {
        self.check_reads()?;
        let router = self.router.clone();
        let at = self.at;
        let stall_timeout = self.stall_timeout;
        let answers = task::wait_for(async move {
            let ask = async |(group, query)| router.call_other_group(&ReadRows, group, &(at, query)).await;
            within(stall_timeout, try_join_all(queries.into_iter().map(ask).collect::<Vec<_>>())).await
        });
        answers.unwrap_or(Err(StoreError::Stopping)).inspect_err(|error| {
            if !matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Damaged) {
                self.failure.get_or_init(|| error.clone());
            }
        })
    }

    fn ask_one(&self, group: GroupId, query: RowQuery) -> Result<RowAnswer, StoreError> {
        if matches!(self.remote_reads.get(), RemoteReads::Refuse | RemoteReads::DeferOrRefuse) {
            self.obstacles.borrow_mut().needs_home = true;
            return Ok(RowAnswer::default());
        }
        self.has_single_calls.set(true);
        self.ask(vec![(group, query)])?.pop().ok_or(StoreError::MalformedMessage)
    }

    /// The outer `None` means that the row is out of reach.
    pub fn get(&self, key: &Bytes) -> Result<Option<Option<ReadValue>>, StoreError> {
        match self.locate(key, PreparedTransaction::writes_any) {
            RowLocation::Here => {
                self.group.sample(key, 0);
                self.view.rows().get(key, self.at).map(Some).map_err(unreadable)
            }
            RowLocation::At(group)
                if matches!(self.remote_reads.get(), RemoteReads::Call | RemoteReads::Refuse) =>
            {
                Ok(self.ask_one(group, RowQuery::Values(vec![key.clone()]))?.values.pop())
            }
            RowLocation::At(_) | RowLocation::OutOfReach => {
                let keys = &mut self.obstacles.borrow_mut().keys;
                if keys.len() < MAX_PREFETCHED_KEYS {
                    keys.push(key.clone());
                }
                Ok(None)
            }
        }
    }

    /// Reads those of the keys that need a call, with one call to each group. Large values may be omitted.
    pub fn get_from_others(
        &self,
        keys: BTreeSet<Bytes>,
    ) -> Result<Vec<(Bytes, Option<ReadValue>)>, StoreError> {
        let prepared = &self.view.applied().state.transactions.prepared;
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        for key in keys {
            let group = if self.serves(KeySet::Key(&key)) {
                let is_locked = prepared.values().any(|other| other.writes_any(KeySet::Key(&key)));
                (is_locked && !self.is_local()).then(|| self.group.id())
            } else {
                Some(self.catalog().range_of(&key).group).filter(|group| self.others.contains(group))
            };
            if let Some(group) = group {
                by_group.entry(group).or_default().push(key);
            }
        }
        if by_group.is_empty() {
            return Ok(Vec::new());
        }
        let answers =
            self.ask(by_group.iter().map(|(id, keys)| (*id, RowQuery::Values(keys.clone()))).collect())?;
        let pair = |(keys, answer): (Vec<Bytes>, RowAnswer)| keys.into_iter().zip(answer.values);
        Ok(by_group.into_values().zip(answers).flat_map(pair).collect())
    }

    /// Whether the key has a version after a timestamp. `None` if the row is out of reach.
    pub fn changed_after(&self, key: &Bytes, timestamp: Timestamp) -> Result<Option<bool>, StoreError> {
        let last_change = match self.locate(key, PreparedTransaction::writes_any) {
            RowLocation::Here => {
                let rows = self.view.rows();
                newer_version(rows.view, rows.keyspace, key, timestamp).map_err(unreadable)?
            }
            RowLocation::At(group) => self.ask_one(group, RowQuery::LastChange(key.clone()))?.last_change,
            RowLocation::OutOfReach => return Ok(None),
        };
        Ok(Some(last_change > Some(timestamp)))
    }

    /// A page never contains the rows of two groups.
    pub fn scan(
        &self,
        span: Span,
        direction: Direction,
        pairs: NonZeroUsize,
        bytes: usize,
        gaps: Gaps,
    ) -> Result<StoredPage, StoreError> {
        let (Span { start, end }, boundary) = self.first_segment(span, direction);
        let keys = KeySpan { start: &start, end: &end };
        let keys_only = false;
        let mut location =
            if self.serves(KeySet::Span(keys)) { RowLocation::Here } else { self.locate_elsewhere(&start) };
        let mut page = StoredPage::default();
        if location == RowLocation::Here && !self.has_obstacles() {
            let request =
                ScanRequest { start: start.clone(), end: end.clone(), at: self.at, direction, keys_only };
            let limit = PageLimit { pairs, bytes, visited: PageLimit::VISITED };
            let found = self.view.rows().scan_with(&request, None, limit, gaps).map_err(unreadable)?;
            page = StoredPage { pairs: found.pairs, next: found.next.map(|token| token.position().clone()) };
            let covered = match (&page.next, direction) {
                (None, _) => keys,
                (Some(next), Direction::Forward) => KeySpan { end: next, ..keys },
                (Some(next), Direction::Backward) => KeySpan { start: next, ..keys },
            };
            location = self.locate_at_home(|other| other.writes_any(KeySet::Span(covered)));
            self.group.sample(&start, 0);
        }
        if let RowLocation::At(group) = location
            && !self.has_obstacles()
        {
            let scan = RangeScan {
                start,
                end,
                at: ReadAt::Timestamp(self.at),
                direction,
                keys_only,
                limit: Some(pairs.get()),
                token: None,
                resumes: true,
                hold: None,
            };
            page = self.ask_one(group, RowQuery::Page(scan, gaps))?.page;
        }
        Ok(StoredPage { pairs: page.pairs, next: page.next.or(boundary) })
    }

    /// Lists keys without their values. Returns `None` unless the home group has the first part of the span.
    pub fn deletable_keys(
        &self,
        span: Span,
        keys: NonZeroUsize,
        bytes: usize,
    ) -> Result<Option<DeletableKeys>, StoreError> {
        let (span, boundary) = self.first_segment(span, Direction::Forward);
        if !self.serves(KeySet::Span(span.keys())) {
            return Ok(None);
        }
        let limit = DeleteRangeLimit { keys, bytes, visited: PageLimit::VISITED };
        let page = self.view.rows().deletable_keys(&span.start, &span.end, limit).map_err(unreadable)?;
        Ok(Some(DeletableKeys { next: page.next.or(boundary), ..page }))
    }

    /// The part of a span that a scan reads from one group, and the key at which the next part begins.
    fn first_segment(&self, span: Span, direction: Direction) -> (Span, Option<Bytes>) {
        if self.serves(KeySet::Span(span.keys())) {
            return (span, None);
        }
        match (&self.catalog().segments(span.keys())[..], direction) {
            ([first, _, ..], Direction::Forward) => (first.span.clone(), Some(first.span.end.clone())),
            ([.., _, last], Direction::Backward) => (last.span.clone(), Some(last.span.start.clone())),
            _ => (span, None),
        }
    }
}
