//! Limits the old versions that a resource with a quota can cause (ADR 105). This module has no I/O.
//!
//! Each write leaves garbage that stays on the disk for the retention period. So a resource has a *budget* of bytes that
//! it may write within that period. The budget is a share of the free disk space. It shrinks as the disk fills, so even
//! several resources together leave room for the others.
//!
//! Once half of the budget is used, each write is followed by a pause. A write that does not fit is refused.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::token_bucket::{self, TokenBucket};
use elastickv_types::{SpanSet, key_spaces};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Beyond its quota, a resource may write this fraction of the free space.
const ROOM_DIVISOR: u64 = 8;
/// Even on a full disk, clients must be able to delete.
const MIN_BUDGET_BYTES: u64 = 16 << 20;
/// The values of a full resource, and definitions, count this many times.
const PENALTY_FACTOR: u64 = 8;
/// Garbage collection and compaction need about this time, even if the retention is shorter.
const MIN_PERIOD: Duration = Duration::from_mins(1);
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// The store has the key of a row twice, and this many bytes of metadata.
const ROW_OVERHEAD_BYTES: usize = 70;
/// With more accounts, the idle ones are dropped.
const MAX_IDLE_ACCOUNTS: usize = 1024;

/// The keys of a resource that has a quota.
#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("ResourceKeys")]
pub struct ResourceKeys {
    /// `None` for the keys that belonged to no table, queue or bucket at the time of the listing.
    pub resource: Option<String>,
    pub spans: SpanSet,
}

/// The user of a request, as a hash of its name.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Payer(u64);

impl Payer {
    pub fn named(user: &str) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(user))
    }
}

/// Whose budget a row uses. Without a payer, it is that of background work and of callers with roles.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum BudgetAccount {
    Resource(Arc<str>),
    /// A row that defines a table, a queue or a bucket. It lies outside of the keys of its resource.
    Definition(Bytes, Option<Payer>),
    /// The resources that the leader has not listed yet. Otherwise, a user could escape by creating its table again.
    Unlisted(Option<Payer>),
}

/// The disk space that the rows of one request need.
#[derive(Clone, Copy, Default)]
pub(crate) struct WrittenBytes {
    values: u64,
    /// Tombstones, and the stored responses to requests. A client needs them to free a full resource.
    overhead: u64,
}

impl WrittenBytes {
    /// `value_bytes` is `None` for a deletion.
    pub fn add_row(&mut self, key: &[u8], value_bytes: Option<usize>) {
        let is_data = value_bytes.is_some() && !key_spaces::is_bookkeeping(key);
        let sum = if is_data { &mut self.values } else { &mut self.overhead };
        *sum += (2 * key.len() + ROW_OVERHEAD_BYTES + value_bytes.unwrap_or(0)) as u64;
    }
}

/// What the budget of an account depends on.
#[derive(Clone, Copy)]
pub(crate) struct BudgetTerms {
    pub quota: u64,
    pub is_full: bool,
    /// The free disk space above the reserve.
    pub room: u64,
}

impl BudgetTerms {
    /// A resource must be able to fill its quota at once, unless that would fill the disk.
    pub fn budget(self) -> u64 {
        MIN_BUDGET_BYTES.max(self.room / ROOM_DIVISOR + self.quota.min(self.room / 4) * 2)
    }
}

struct SpanOwner {
    end: Bytes,
    resource: Option<Arc<str>>,
}

pub(crate) struct WriteBudgets {
    period: Duration,
    /// By the start of each span. `None` until the leader has sent the resources.
    spans: Option<BTreeMap<Bytes, SpanOwner>>,
    buckets: HashMap<BudgetAccount, TokenBucket<Instant>>,
    /// The number of accounts at which the idle ones are dropped next.
    cleanup_at: usize,
}

impl WriteBudgets {
    pub fn new(retention: Duration) -> Self {
        Self {
            period: retention.max(MIN_PERIOD),
            spans: None,
            buckets: HashMap::new(),
            cleanup_at: MAX_IDLE_ACCOUNTS,
        }
    }

    /// The spans must not overlap.
    pub fn set_resources(&mut self, resources: &[ResourceKeys]) {
        let spans = resources.iter().flat_map(|keys| {
            let resource = keys.resource.as_deref().map(Arc::from);
            keys.spans.iter().map(move |span| {
                (span.start.clone(), SpanOwner { end: span.end.clone(), resource: resource.clone() })
            })
        });
        self.spans = Some(spans.collect());
    }

    /// The account for a row of an adapter.
    pub fn account_of(&self, key: &Bytes, payer: Option<Payer>) -> Option<BudgetAccount> {
        let spans = self.spans.as_ref()?;
        if key_spaces::directory_of(key).is_some() {
            return Some(BudgetAccount::Definition(key.clone(), payer));
        }
        let (_, SpanOwner { end, resource }) = spans.range::<Bytes, _>(..=key).next_back()?;
        (end.is_empty() || key < end)
            .then(|| resource.clone().map_or(BudgetAccount::Unlisted(payer), BudgetAccount::Resource))
    }

    /// Returns the pause after the write, or `None` if the write does not fit.
    pub fn spend(
        &mut self,
        account: BudgetAccount,
        written: WrittenBytes,
        terms: BudgetTerms,
        now: Instant,
    ) -> Option<Duration> {
        if self.buckets.len() >= self.cleanup_at {
            self.buckets.retain(|_, bucket| bucket.full_at() > Some(now));
            self.cleanup_at = MAX_IDLE_ACCOUNTS.max(2 * self.buckets.len());
        }
        let has_penalty = terms.is_full || matches!(account, BudgetAccount::Definition(..));
        // The cleanup after a deleted resource must not hold up the new ones.
        let overhead = if account == BudgetAccount::Unlisted(None) { 0 } else { written.overhead };
        let bytes = written.values * if has_penalty { PENALTY_FACTOR } else { 1 } + overhead;
        let rate = NonZeroU64::new(terms.budget() / self.period.as_secs()).unwrap_or(NonZeroU64::MIN);
        // Even the largest write fits into an unused budget, and leaves some of it for deletes.
        let cost = token_bucket::cost(bytes, rate).min(self.period / 8 * 7);
        let bucket = self.buckets.entry(account).or_default();
        bucket.try_take(cost, self.period, now).ok()?;
        let used = bucket.full_at()? - now;
        // Several clients need a longer pause than one. So the pause grows with the used part of the budget.
        let excess = used.saturating_sub(self.period / 2);
        Some(excess.min(cost + MAX_PAUSE.mul_f64(excess.div_duration_f64(self.period / 2))).min(MAX_PAUSE))
    }
}

#[cfg(test)]
mod tests {
    use elastickv_types::Span;

    use super::*;

    const MIB: u64 = 1 << 20;
    const RETENTION: Duration = Duration::from_secs(600);
    const TERMS: BudgetTerms = BudgetTerms { quota: 8 * MIB, is_full: false, room: 1024 * MIB };

    /// One client writes for a retention period. Returns the accepted bytes, and the numbers of pauses and refusals.
    fn write(budgets: &mut WriteBudgets, values: u64, terms: BudgetTerms) -> (u64, u32, u32) {
        let mut now = Instant::now();
        let end = now + RETENTION;
        let mut accepted = 0;
        let mut pauses = 0;
        let mut refusals = 0;
        while now < end {
            let written = WrittenBytes { values, overhead: 0 };
            let pause = budgets.spend(BudgetAccount::Resource("a".into()), written, terms, now);
            assert!(pause.is_some() || pauses > 0, "a refusal before any pause");
            accepted += pause.map_or(0, |_| values);
            pauses += u32::from(pause > Some(Duration::ZERO));
            refusals += u32::from(pause.is_none());
            now += pause.unwrap_or(MAX_PAUSE) + Duration::from_millis(1);
        }
        (accepted, pauses, refusals)
    }

    #[test]
    fn small_writes_are_only_slowed_down_and_large_ones_are_refused_later() {
        let (accepted, pauses, refusals) = write(&mut WriteBudgets::new(RETENTION), 10_000, TERMS);
        assert!(accepted <= 2 * TERMS.budget() && pauses > 0 && refusals == 0, "{accepted}");
        let (accepted, _, refusals) = write(&mut WriteBudgets::new(RETENTION), 4 * MIB, TERMS);
        assert!((TERMS.budget()..=2 * TERMS.budget()).contains(&accepted) && refusals > 0, "{accepted}");
    }

    #[test]
    fn a_full_resource_writes_little_and_can_still_delete() {
        let full = BudgetTerms { is_full: true, ..TERMS };
        let (accepted, ..) = write(&mut WriteBudgets::new(RETENTION), MIB, full);
        assert!(accepted <= TERMS.room / 25, "{accepted}");

        let mut budgets = WriteBudgets::new(RETENTION);
        let mut spend = |values, overhead| {
            let written = WrittenBytes { values, overhead };
            budgets.spend(BudgetAccount::Resource("a".into()), written, full, Instant::now())
        };
        assert!(spend(15 * MIB, 0).is_some() && spend(15 * MIB, 0).is_none() && spend(0, 200).is_some());
    }

    #[test]
    fn the_unlisted_tables_of_a_user_share_one_budget() {
        let mut budgets = WriteBudgets::new(RETENTION);
        let spans = Span::with_prefix(key_spaces::DYNAMODB_DATASETS).into();
        budgets.set_resources(&[ResourceKeys { resource: None, spans }]);
        let terms = BudgetTerms { quota: 0, is_full: false, room: 1 };
        let now = Instant::now();
        let mut fits = |table: u8, user| {
            let key = Bytes::from([key_spaces::DYNAMODB_DATASETS, &[table]].concat());
            let written = WrittenBytes { values: terms.budget() * 2 / 5, overhead: 0 };
            let account = budgets.account_of(&key, Some(Payer::named(user)));
            account.is_none_or(|account| budgets.spend(account, written, terms, now).is_some())
        };
        assert_eq!([1, 2, 3].map(|table| fits(table, "noisy")), [true, true, false]);
        assert!(fits(4, "quiet"));
    }

    #[test]
    fn a_row_belongs_to_its_resource_or_is_a_definition() {
        let mut budgets = WriteBudgets::new(RETENTION);
        let definition = Bytes::from_static(b"\xff\xffdtHASH");
        assert!(budgets.account_of(&definition, None).is_none());
        let spans = Span::with_prefix(b"\xff\xffr\x01").into();
        budgets.set_resources(&[ResourceKeys { resource: Some("redis/1".into()), spans }]);
        assert!(budgets.account_of(&definition, None) == Some(BudgetAccount::Definition(definition, None)));
        let has_account = |key: &'static [u8]| budgets.account_of(&Bytes::from_static(key), None).is_some();
        assert!(
            has_account(b"\xff\xffr\x01k")
                && !has_account(b"\xff\xffr\x00k")
                && !has_account(b"\xff\xffr\x02")
        );
    }
}
