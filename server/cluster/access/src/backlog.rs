//! The records that this node has not yet written to the journal (ADR 121).
//!
//! Intents and outcomes wait in a queue. Frequent calls are only counted, and become one summary for each minute. Both
//! have a bound, because the journal can be unavailable for any time.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::record::{CallEffect, CallRecord, RecordKind, shortened};

const SUMMARY_PERIOD: Duration = Duration::from_mins(1);
/// Administrators and the cluster may queue twice as many records, so users cannot displace them.
const MAX_QUEUED_OF_USERS: usize = 4096;
const MAX_QUEUED_OF_ONE_USER: usize = 512;
const MAX_BATCH_RECORDS: usize = 100;
/// Further calls of one user in one period are counted without their subjects. Successes and failures each have this limit.
const MAX_SUMMARIES_OF_USER: usize = 24;
const MAX_SUMMARIES: usize = 10_000;
const MAX_SUMMARY_SUBJECT_BYTES: usize = 300;

const NOT_EXECUTED: &str = "NotExecuted";
const OUTCOME_UNKNOWN: &str = "OutcomeUnknown";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IntentState {
    Waiting,
    /// The call goes on without its entry.
    Deferred,
    Written(u64),
    /// The user has filled its share of the journal.
    Refused,
}

pub(crate) type IntentTicket = watch::Sender<IntentState>;

#[derive(Debug)]
pub enum DraftKind {
    Intent { ticket: IntentTicket, effect: CallEffect },
    Outcome { ticket: Option<IntentTicket>, result: String },
    Summary { result: String, count: u64 },
}

/// A record before it has a time and a node.
#[derive(Debug)]
pub struct Draft {
    pub at: Instant,
    pub call: CallRecord,
    /// The caller is neither an administrator nor the cluster.
    pub is_limited: bool,
    pub kind: DraftKind,
}

#[derive(Default, derive_more::Debug)]
#[debug("Backlog")]
pub struct Backlog {
    state: Mutex<BacklogState>,
    added: Notify,
}

#[derive(Default)]
struct BacklogState {
    queue: VecDeque<Draft>,
    /// The summaries of the last period.
    summaries: VecDeque<Draft>,
    /// When the current period ends. It begins with its first call.
    period_end: Option<Instant>,
    counted: BTreeMap<SummaryKey, Draft>,
    /// By the user, and by whether the calls have succeeded.
    summaries_by_user: HashMap<(String, bool), usize>,
    /// The number of records and calls for which there was no room.
    omitted: u64,
    is_writing: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SummaryKey {
    actor: String,
    call: String,
    subject: String,
    result: String,
}

/// A call whose intent is queued or written. Dropping it records the outcome.
#[derive(Debug)]
#[must_use]
pub struct OpenEntry {
    backlog: Arc<Backlog>,
    pub(crate) call: CallRecord,
    is_limited: bool,
    pub ticket: IntentTicket,
    /// `None` until the call may take effect.
    result: Option<String>,
}

impl SummaryKey {
    fn of(call: &CallRecord, result: &str) -> Self {
        let CallRecord { actor, call, subject, .. } = call;
        Self { actor: actor.clone(), call: call.clone(), subject: subject.clone(), result: result.to_owned() }
    }
}

impl Draft {
    fn new(call: CallRecord, is_limited: bool, kind: DraftKind) -> Self {
        Self { at: Instant::now(), call, is_limited, kind }
    }

    /// An outcome names the number of its intent, so it cannot be in the same batch.
    fn awaits_intent(&self) -> bool {
        matches!(&self.kind, DraftKind::Outcome { ticket: Some(ticket), .. }
            if matches!(*ticket.borrow(), IntentState::Waiting | IntentState::Deferred))
    }

    /// `None` for the outcome of a call that the journal has refused.
    pub fn record_kind(&self) -> Option<RecordKind> {
        Some(match &self.kind {
            DraftKind::Intent { .. } => RecordKind::Intent { restore_point: None },
            DraftKind::Summary { result, count } => {
                RecordKind::Summary { result: result.clone(), count: *count }
            }
            DraftKind::Outcome { ticket, result } => {
                let intent = match ticket.as_ref().map(|ticket| *ticket.borrow()) {
                    Some(IntentState::Written(number)) => Some(number),
                    Some(_) => return None,
                    None => None,
                };
                RecordKind::Outcome { intent, result: result.clone() }
            }
        })
    }
}

impl BacklogState {
    fn begin_period(&mut self) {
        self.period_end.get_or_insert_with(|| Instant::now() + SUMMARY_PERIOD);
    }

    fn end_period_if_due(&mut self) {
        if !self.summaries.is_empty() || self.period_end.take_if(|end| *end <= Instant::now()).is_none() {
            return;
        }
        let mut summaries = Vec::from_iter(std::mem::take(&mut self.counted).into_values());
        summaries.sort_by_key(|summary| summary.at);
        if let count @ 1.. = std::mem::take(&mut self.omitted) {
            let call = CallRecord::of_cluster("OmitRecords", "the node had no room for further records");
            summaries.push(Draft::new(call, false, DraftKind::Summary { result: "Ok".to_owned(), count }));
        }
        self.summaries = summaries.into();
        self.summaries_by_user.clear();
    }

    fn has_room_for(&self, draft: &Draft) -> bool {
        let of_user = || self.queue.iter().filter(|queued| queued.call.user == draft.call.user).count();
        match draft.kind {
            // Its intent had a place, and a running call has at most one outcome.
            DraftKind::Outcome { ticket: Some(_), .. } => true,
            _ if draft.is_limited => {
                self.queue.len() < MAX_QUEUED_OF_USERS && of_user() < MAX_QUEUED_OF_ONE_USER
            }
            _ => self.queue.len() < 2 * MAX_QUEUED_OF_USERS,
        }
    }

    fn take_batch(&mut self) -> Vec<Draft> {
        self.end_period_if_due();
        let ready = self.queue.iter().take(MAX_BATCH_RECORDS).take_while(|draft| !draft.awaits_intent());
        let ready = ready.count();
        let mut batch = Vec::from_iter(self.queue.drain(..ready));
        batch.extend(self.summaries.drain(..self.summaries.len().min(MAX_BATCH_RECORDS)));
        self.is_writing = !batch.is_empty();
        batch
    }

    /// `coarse` replaces the call if its user has too many summaries.
    fn count(&mut self, mut call: CallRecord, mut result: &str, coarse: fn(&mut CallRecord, &mut &str)) {
        self.begin_period();
        let is_known =
            |call: &CallRecord, result: &str| self.counted.contains_key(&SummaryKey::of(call, result));
        let kind = (call.user.clone(), result == "Ok");
        let of_user = self.summaries_by_user.get(&kind).copied().unwrap_or(0);
        if of_user >= MAX_SUMMARIES_OF_USER && !is_known(&call, result) {
            call.actor = if call.user.is_empty() { "unknown".to_owned() } else { call.user.clone() };
            coarse(&mut call, &mut result);
        }
        if !is_known(&call, result) {
            if self.counted.len() >= MAX_SUMMARIES {
                self.omitted += 1;
                return;
            }
            self.summaries_by_user.insert(kind, of_user + 1);
        }
        let summary = self.counted.entry(SummaryKey::of(&call, result)).or_insert_with(|| {
            Draft::new(call, false, DraftKind::Summary { result: result.to_owned(), count: 0 })
        });
        if let DraftKind::Summary { count, .. } = &mut summary.kind {
            *count += 1;
        }
    }
}

impl Backlog {
    /// Counts a call. Its summary names only the first resource, and the first address.
    pub fn summarize(&self, mut call: CallRecord, result: &str) {
        call.resources.truncate(1);
        call.subject = shortened(call.resources.first().unwrap_or(&call.subject), MAX_SUMMARY_SUBJECT_BYTES);
        call.resources.retain(|resource| *resource == call.subject);
        call.request_id.clear();
        call.reason.clear();
        self.state.lock().count(call, result, |call, result| {
            call.subject.clear();
            call.resources.clear();
            if *result != "Ok" {
                call.call = "OtherCalls".to_owned();
                *result = "Various";
            }
        });
        self.added.notify_one();
    }

    /// The number of marks is limited, so a user cannot hide such a read behind other calls.
    pub(crate) fn summarize_marked(&self, call: CallRecord) {
        self.state.lock().count(call, "Accepted", |_, _| {});
        self.added.notify_one();
    }

    /// Records something that has already happened.
    pub fn add_event(&self, call: CallRecord, result: &str) {
        self.push(Draft::new(call, false, DraftKind::Outcome { ticket: None, result: result.to_owned() }));
    }

    /// Returns `None` if the queue is full.
    pub fn add_intent(
        self: &Arc<Self>,
        call: CallRecord,
        is_limited: bool,
        effect: CallEffect,
    ) -> Option<OpenEntry> {
        let ticket = IntentTicket::new(IntentState::Waiting);
        let kind = DraftKind::Intent { ticket: ticket.clone(), effect };
        let is_queued = self.push(Draft::new(call.clone(), is_limited, kind));
        is_queued.then(|| OpenEntry { backlog: self.clone(), call, is_limited, ticket, result: None })
    }

    fn push(&self, draft: Draft) -> bool {
        let mut state = self.state.lock();
        let has_room = state.has_room_for(&draft);
        if has_room {
            state.queue.push_back(draft);
        } else {
            state.omitted += 1;
            state.begin_period();
        }
        self.added.notify_one();
        has_room
    }

    /// Returns false if the intent has already left the queue.
    fn withdraw(&self, intent: &IntentTicket) -> bool {
        let queue = &mut self.state.lock().queue;
        let is_intent = |draft: &Draft| matches!(&draft.kind, DraftKind::Intent { ticket, .. } if ticket.same_channel(intent));
        queue.iter().position(is_intent).and_then(|position| queue.remove(position)).is_some()
    }

    /// Waits for records. Call it again only after the last batch is written.
    pub async fn next_batch(&self) -> Vec<Draft> {
        loop {
            let (batch, period_end) = {
                let mut state = self.state.lock();
                (state.take_batch(), state.period_end)
            };
            if !batch.is_empty() {
                return batch;
            }
            match period_end {
                Some(end) => drop(timeout_at(end, self.added.notified()).await),
                None => self.added.notified().await,
            }
        }
    }

    pub fn end_period(&self) {
        if let Some(end) = &mut self.state.lock().period_end {
            *end = Instant::now();
        }
        self.added.notify_one();
    }

    /// Whether all records are written, except for the summaries of a running period.
    pub fn is_written(&self) -> bool {
        let state = self.state.lock();
        let is_due = state.period_end.is_some_and(|end| end <= Instant::now());
        state.queue.is_empty() && state.summaries.is_empty() && !state.is_writing && !is_due
    }
}

impl OpenEntry {
    /// From now on, the call may take effect.
    pub fn proceed(mut self) -> Self {
        self.ticket.send_if_modified(|state| {
            if *state == IntentState::Waiting {
                *state = IntentState::Deferred;
            }
            false
        });
        self.result = Some(OUTCOME_UNKNOWN.to_owned());
        self
    }

    pub fn finish(mut self, result: &str) {
        self.result = Some(result.to_owned());
    }
}

impl Drop for OpenEntry {
    fn drop(&mut self) {
        if self.result.is_none() && self.backlog.withdraw(&self.ticket) {
            return;
        }
        let result = self.result.take().unwrap_or_else(|| NOT_EXECUTED.to_owned());
        let kind = DraftKind::Outcome { ticket: Some(self.ticket.clone()), result };
        self.backlog.push(Draft::new(std::mem::take(&mut self.call), self.is_limited, kind));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Subject;

    fn call(user: &str, name: &str) -> CallRecord {
        CallRecord { actor: user.into(), user: user.into(), call: name.into(), ..CallRecord::default() }
    }

    fn kinds(batch: &[Draft]) -> Vec<RecordKind> {
        batch.iter().filter_map(Draft::record_kind).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_failures_hides_no_other_call() {
        let backlog = Backlog::default();
        let began = Instant::now();
        for number in 0..1000 {
            backlog.summarize(
                call("flood", "CreateTable").about(&Subject::resource(&format!("table:{number}"))),
                "NotPermitted",
            );
        }
        backlog.summarize(call("flood", "DeleteObject").about(&Subject::resource("bucket:files")), "Ok");
        backlog.summarize_marked(call("flood", "Read"));
        backlog.summarize(call("shop", "Login"), "Ok");
        backlog.summarize(call("shop", "Login"), "Ok");
        let batch = backlog.next_batch().await;
        assert_eq!(began.elapsed(), SUMMARY_PERIOD);
        assert_eq!(batch.len(), MAX_SUMMARIES_OF_USER + 4);
        let count_of = |name: &str| match batch.iter().find(|draft| draft.call.call == name).unwrap().kind {
            DraftKind::Summary { count, .. } => count,
            _ => 0,
        };
        assert_eq!(["OtherCalls", "DeleteObject", "Read", "Login"].map(count_of), [976, 1, 1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_outcome_follows_its_intent_and_names_it() {
        let backlog = Arc::new(Backlog::default());
        drop(backlog.add_intent(call("shop", "Withdrawn"), true, CallEffect::Changes));
        assert!(backlog.is_written());

        let entry = backlog
            .add_intent(call("shop", "DeleteTable"), true, CallEffect::DestroysData)
            .unwrap()
            .proceed();
        let ticket = entry.ticket.clone();
        entry.finish("Ok");
        assert_eq!(kinds(&backlog.next_batch().await), [RecordKind::Intent { restore_point: None }]);
        ticket.send_replace(IntentState::Written(7));
        let outcome = RecordKind::Outcome { intent: Some(7), result: "Ok".into() };
        assert_eq!(kinds(&backlog.next_batch().await), [outcome]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_cannot_take_the_room_of_others_or_of_outcomes() {
        let backlog = Arc::new(Backlog::default());
        let fill = |user: &str, is_limited| {
            let add = || backlog.add_intent(call(user, "flushdb"), is_limited, CallEffect::Changes);
            Vec::from_iter(std::iter::from_fn(add).map(OpenEntry::proceed))
        };
        let by_user = Vec::from_iter((0..9).map(|number| fill(&format!("user{number}"), true)));
        assert_eq!(
            Vec::from_iter(by_user.iter().map(Vec::len)),
            [[MAX_QUEUED_OF_ONE_USER; 8].as_slice(), &[0]].concat()
        );
        let of_admin = fill("admin", false);
        assert_eq!(of_admin.len(), MAX_QUEUED_OF_USERS);
        drop((by_user, of_admin));
        assert_eq!(backlog.state.lock().queue.len(), 4 * MAX_QUEUED_OF_USERS);
    }
}
