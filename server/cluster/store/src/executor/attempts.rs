//! What a request learns from its failed runs.
//!
//! A run that finds a new group is progress, and the number of groups limits such runs. A run that meets a conflict, a
//! prepared transaction or a moving range is a *setback*. The request timeout limits the setbacks.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::KeySet;
use elastickv_txn::{ReadFailure, WriteError};
use elastickv_types::{GroupId, Span};
use tokio::time::{Instant, sleep, timeout_at};

use super::Executors;
use super::job::Home;
use super::transaction::{MAX_PREFETCHED_KEYS, Obstacles};
use crate::calls::{Router, Venue};
use crate::error::StoreError;

/// Even a request whose runs are slow gets this many runs.
const MIN_RUNS: u32 = 3;
/// The pause while a range is moving, or while the catalog of this node is outdated.
const MOVE_PAUSE: Duration = Duration::from_millis(10);
/// A shorter wait for a prepared transaction does not show that one of its groups is down.
const MIN_SETTLE_TIME: Duration = Duration::from_secs(1);

#[derive(Default, derive_more::Debug)]
#[debug("Attempts(with {others:?}, {setbacks} setbacks)")]
pub(super) struct Attempts {
    /// The groups that the next run may ask.
    pub others: BTreeSet<GroupId>,
    /// The keys that the next run will read from these groups.
    pub keys: Vec<Bytes>,
    /// The next run needs a turn in its groups.
    pub is_contended: bool,
    /// The next run must not share its batch.
    pub is_alone: bool,
    /// The next run must not wait for the groups of other requests.
    pub is_separate: bool,
    /// A shared batch was full before the rows of this job had arrived.
    pub has_missed_batch: bool,
    pub venue: Venue,
    pub setbacks: u32,
    /// The time limit begins with the first setback.
    deadline: Option<Instant>,
}

impl Attempts {
    pub fn new(router: &Router, home: Home<'_>, extra_keys: Option<&Span>) -> Self {
        let segments =
            extra_keys.into_iter().flat_map(|span| router.groups().catalog().segments(span.keys()));
        let others =
            segments.map(|segment| segment.group).filter(|group| *group != home.group.id()).collect();
        Self { others, venue: home.venue, ..Self::default() }
    }

    pub fn add_keys(&mut self, keys: Vec<Bytes>) {
        self.keys.extend(keys.into_iter().take(MAX_PREFETCHED_KEYS - self.keys.len()));
    }

    /// Returns whether the request may run again.
    pub fn count_setback(&mut self, router: &Router) -> bool {
        self.setbacks += 1;
        Instant::now() < self.deadline(router) || self.setbacks < MIN_RUNS
    }

    fn deadline(&mut self, router: &Router) -> Instant {
        *self.deadline.get_or_insert_with(|| Instant::now() + router.request_timeout())
    }

    /// Prepares the next run. No obstacles mean that a group has refused the keys of the last run.
    pub async fn overcome(
        &mut self,
        Executors { router, names, .. }: &Executors,
        home: Home<'_>,
        Obstacles { groups, prepared, needs_name_secret, needs_group_times, needs_home, keys }: Obstacles,
    ) -> Result<(), StoreError> {
        let is_served =
            home.group.handle().with_state(|state| state.ownership.serves(KeySet::Key(home.partition)));
        if needs_home || (!is_served && home.venue != Venue::Guest) {
            return Err(WriteError::NotOwner.into());
        }
        if needs_name_secret {
            return names.load().await;
        }
        let known = self.others.len();
        self.others.extend(groups.into_iter().filter(|group| *group != home.group.id()));
        self.add_keys(keys);
        self.is_separate |= needs_group_times;
        if self.others.len() > known || needs_group_times {
            return Ok(());
        }
        if !self.count_setback(router) {
            // The earlier waits for prepared transactions have ended, so their groups work.
            return Err(if prepared.is_empty() {
                StoreError::DataGroupUnavailable
            } else {
                WriteError::Busy.into()
            });
        }
        if prepared.is_empty() {
            // The next run finds its groups again. One of the old groups may be gone.
            self.others.clear();
            self.keys.clear();
            sleep(MOVE_PAUSE).await;
            return Ok(());
        }
        self.is_contended |= self.setbacks > 1;
        if self.is_contended {
            // Some transaction is always prepared. So the next run treats its home like another group: it waits for the
            // keys itself, keeps its turn meanwhile, and can be referred.
            self.others.insert(home.group.id());
        }
        let deadline = self.deadline(router).max(Instant::now() + MIN_SETTLE_TIME);
        let settled = timeout_at(deadline, home.group.wait_until_settled(&Vec::from_iter(prepared))).await;
        Ok(settled.map_err(|_| StoreError::DataGroupUnavailable)?.map_err(ReadFailure::from)?)
    }
}
