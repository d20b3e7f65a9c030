//! The journal says who did what (ADR 121). Its entries are ordinary rows, so they are replicated, encrypted and backed up.
//!
//! A destructive call gets two entries. Its *intent* is committed before the call may take effect, and its *outcome*
//! follows in the background. On each node, one task sends the records of the [`Backlog`] to the [`leader`], in batches.
//!
//! Only a node that authenticates its clients writes records. Without authentication, any client could forge them.

mod chain;
mod leader;
mod rows;

use std::sync::Arc;
use std::time::Duration;

use elastickv_access::{
    AuditedCall, Backlog, CallEffect, CallRecord, CallerRank, Draft, DraftKind, IntentState, OpenEntry,
    Record, RecordKind,
};
use elastickv_sys::backoff::Backoff;
use elastickv_sys::random;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::ReadAt;
use elastickv_types::key_spaces::JOURNALS;
use elastickv_types::{ClusterId, Timestamp, millis};
use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::leader::{JournalLeader, RecordBatch};
use crate::calls::{Call, CallKind, Procedure, Router};
use crate::error::{ErrorKind, StoreError};
use crate::kv::KeyValues;
use crate::kv::Requester;
use crate::node::HostNode;
use crate::users::UserRegistry;

pub use chain::{Chain, JournalEntry, JournalHead, JournalKeys, Link, Verification};
pub use rows::{JournalFilter, JournalPage, JournalQuery, JournalRows, JournalStatus};

/// A repair waits long enough for an election.
const MAX_REPAIR_DELAY: Duration = Duration::from_secs(2);
const FLUSH_TIMEOUT: Duration = Duration::from_millis(450);
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(5);
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// If a group does not answer, a restore point is this much before its call. The clocks of nodes differ by less.
const RESTORE_POINT_MARGIN_MS: u64 = 1_000;

#[derive(Clone, derive_more::Debug)]
#[debug("Journal")]
pub struct Journal {
    rows: JournalRows,
    node: Arc<dyn HostNode>,
    /// `None` without authentication.
    backlog: Option<Arc<Backlog>>,
    /// Why the last attempt to write has failed.
    obstacle: watch::Sender<Option<StoreError>>,
}

/// Makes a member write its records now.
impl Procedure for Journal {
    const NAME: &'static str = "journal.flush";
    type Request = ();
    type Response = ();

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<(), StoreError> {
        self.flush().await;
        Ok(())
    }
}

impl Journal {
    pub(crate) fn start(
        kv: &KeyValues,
        users: &UserRegistry,
        node: Arc<dyn HostNode>,
        backlog: Option<Arc<Backlog>>,
    ) -> Self {
        let journal =
            Self { rows: JournalRows(kv.clone()), node, backlog, obstacle: watch::Sender::default() };
        let leader = JournalLeader::new(journal.rows.clone(), users.clone(), journal.node.clone());
        let router = kv.router();
        router.register(leader.clone());
        router.register(Arc::new(journal.clone()));
        if let Some(backlog) = &journal.backlog {
            router.supervisor().start("journal", journal.clone().write_all(backlog.clone(), leader.clone()));
            router
                .groups()
                .while_leading("journal retention", move |group| leader.clone().expire_regularly(group));
        }
        journal
    }

    fn router(&self) -> &Router {
        self.rows.0.router()
    }

    pub fn rows(&self) -> &JournalRows {
        &self.rows
    }

    pub fn is_enabled(&self) -> bool {
        self.backlog.is_some() && self.router().groups().has_cluster()
    }

    /// Records an action that has already happened.
    pub fn record(&self, action: CallRecord, result: &str) {
        if let Some(backlog) = &self.backlog {
            backlog.add_event(action, result);
        }
    }

    /// Like [`Self::begin`], for a call of an adapter. Does nothing if the call already has its entry.
    pub async fn announce(&self, call: &mut AuditedCall, effect: CallEffect) -> Result<(), StoreError> {
        if call.entry.is_none() && self.is_enabled() {
            call.entry = self.begin(call.record(), call.rank, effect).boxed().await?;
        }
        Ok(())
    }

    /// Returns when the call may take effect. After an error, it must have none. `None` means that it gets no entry.
    pub async fn begin(
        &self,
        call: CallRecord,
        rank: CallerRank,
        effect: CallEffect,
    ) -> Result<Option<OpenEntry>, StoreError> {
        let Some(backlog) = self.backlog.as_ref().filter(|_| self.is_enabled()) else { return Ok(None) };
        let is_repair = is_repair(rank, effect);
        let user = call.user.clone();
        let Some(entry) = backlog.add_intent(call, rank != CallerRank::Administrator, effect) else {
            return if is_repair { Ok(None) } else { Err(StoreError::TooManyCalls) };
        };
        if SafetyRule::EntryBeforeEffect.is_disabled() {
            return Ok(Some(entry.proceed()));
        }
        // Deletions must be able to free a full disk.
        let is_excused = |error: &StoreError| is_repair || error.kind() == ErrorKind::StorageFull;
        let limit = self.router().request_timeout();
        let limit = if is_repair { MAX_REPAIR_DELAY.min(limit / 2) } else { limit };
        let mut states = entry.ticket.subscribe();
        let mut obstacles = self.obstacle.subscribe();
        let excused =
            async { obstacles.wait_for(|obstacle| obstacle.as_ref().is_some_and(is_excused)).await.is_ok() };
        let settled = async { states.wait_for(|state| *state != IntentState::Waiting).await.is_ok() };
        let may_proceed = tokio::select! {
            _ = settled => true,
            _ = excused => true,
            () = sleep(limit) => is_repair,
        };
        let state = *entry.ticket.borrow();
        match state {
            IntentState::Refused => Err(StoreError::JournalFull { user }),
            IntentState::Waiting if !may_proceed => Err(self.refusal()),
            _ => Ok(Some(entry.proceed())),
        }
    }

    /// The preview of [`Self::begin`]. Fails if the call would wait for a journal that does not answer.
    pub async fn check(&self, rank: CallerRank, effect: CallEffect) -> Result<(), StoreError> {
        if !self.is_enabled() || is_repair(rank, effect) {
            return Ok(());
        }
        self.rows.statuses().await.map(drop).map_err(|_| self.refusal())
    }

    fn refusal(&self) -> StoreError {
        match self.obstacle.borrow().clone() {
            Some(damage) if damage.kind() == ErrorKind::Damaged => damage,
            _ => StoreError::JournalUnavailable,
        }
    }

    /// Ends the period of the summaries, and waits briefly until this node has written all records.
    pub async fn flush(&self) {
        let Some(backlog) = &self.backlog else { return };
        backlog.end_period();
        let written = async {
            while !backlog.is_written() {
                sleep(FLUSH_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(FLUSH_TIMEOUT, written).await;
    }

    pub async fn flush_all_members(&self) {
        tokio::join!(self.flush(), self.router().call_members::<Self>(&()));
    }

    async fn write_all(self, backlog: Arc<Backlog>, leader: Arc<JournalLeader>) {
        let worker = self.router().supervisor().worker("journal");
        loop {
            let drafts = backlog.next_batch().await;
            let Some(cluster) = self.node.cluster_id().filter(|_| self.is_enabled()) else {
                drafts.iter().for_each(|draft| settle(draft, None));
                continue;
            };
            let (drafts, batch) = self.prepare(cluster, drafts).await;
            let mut backoff = RETRY_DELAYS;
            let numbers = loop {
                let result = self.router().call_home(&*leader, JOURNALS, &batch, CallKind::Write).await;
                self.obstacle.send_replace(result.as_ref().err().cloned());
                match worker.record_round(result) {
                    Some(numbers) => break numbers,
                    None => sleep(backoff.next_delay()).await,
                }
            };
            drafts.iter().zip(numbers).for_each(|(draft, number)| settle(draft, number));
        }
    }

    /// Also returns the draft of each record.
    async fn prepare(&self, cluster: ClusterId, drafts: Vec<Draft>) -> (Vec<Draft>, RecordBatch) {
        let router = self.router();
        let destroys_data =
            |draft: &Draft| matches!(draft.kind, DraftKind::Intent { effect: CallEffect::DestroysData, .. });
        let mut before_effects = None;
        if drafts.iter().any(destroys_data) {
            let begin = self.rows.0.begin(Requester::INTERNAL, ReadAt::Newest);
            before_effects = timeout(router.request_timeout() / 4, begin).await.ok().and_then(Result::ok);
        }
        let now_ms = router.groups().control().clock().wall_time().unix_ms();
        let me = router.members().into_iter().find(|member| member.is_me);
        let node = me.map_or_default(|me| me.name.to_string());
        let (drafts, records): (Vec<_>, Vec<_>) = drafts
            .into_iter()
            .filter_map(|draft| {
                let time_ms = now_ms.saturating_sub(millis(draft.at.elapsed()));
                let is_waiting = matches!(&draft.kind, DraftKind::Intent { ticket, .. } if *ticket.borrow() == IntentState::Waiting);
                let mut kind = draft.record_kind()?;
                if destroys_data(&draft) {
                    let earlier = Timestamp::from_unix_ms(time_ms.saturating_sub(RESTORE_POINT_MARGIN_MS));
                    let restore_point = Some(before_effects.filter(|_| is_waiting).unwrap_or(earlier));
                    kind = RecordKind::Intent { restore_point };
                }
                // A destructive call that has already gone on must not lose its entry. Only a full disk lets it go on.
                let is_repair = matches!(draft.kind, DraftKind::Intent { effect: CallEffect::Repairs, .. });
                let is_limited = matches!(kind, RecordKind::Summary { .. }) || (draft.is_limited && (is_waiting || is_repair));
                let record = Record { time_ms, node: node.clone(), call: draft.call.clone(), kind };
                Some((draft, (record, is_limited)))
            })
            .unzip();
        (drafts, RecordBatch { cluster, node: router.me(), id: random::fast_u64(), records })
    }
}

/// Such a call goes on without its entry.
fn is_repair(rank: CallerRank, effect: CallEffect) -> bool {
    effect == CallEffect::Repairs && rank != CallerRank::User
}

fn settle(draft: &Draft, number: Option<u64>) {
    if let DraftKind::Intent { ticket, .. } = &draft.kind {
        ticket.send_replace(number.map_or(IntentState::Refused, IntentState::Written));
    }
}
