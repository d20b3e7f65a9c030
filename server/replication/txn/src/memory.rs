//! The memory budget of a node: one limit for the requests, running reads and unsent responses of all protocols
//! (ADR 66).
//!
//! Each consumer, such as a connection or a running read, has a [`MemoryAccount`]. It holds a [`MemoryCharge`] for each
//! buffer. If the accounts together need more than five eighths of the budget, the largest accounts are *evicted*:
//! their owners must close the connection or end the read. An account that is itself the largest cannot grow. Another
//! eighth is for the memory that evicted owners have not released yet. The last quarter is for memory that no account
//! counts: rows that are being loaded, short-lived copies, and freed memory that the allocator keeps.
//!
//! No request waits for memory, so the budget cannot cause a deadlock. Backups and restores do wait: they give way to
//! clients, except for one step at a time.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::safety_rules::SafetyRule;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// An account is counted in multiples of this size, rounded down. So a small request always fits.
pub const MEMORY_UNIT_BYTES: usize = 16 << 10;
/// Up to this size, an account may grow before the evicted owners have released their memory.
const SMALL_ACCOUNT_BYTES: usize = 256 << 10;
/// For eviction, an account counts once more for each second without a change, up to this limit. Otherwise, many
/// stalled connections could block every request that is larger than each of them.
const MAX_STALLED_SECONDS: u64 = 31;
const BACKGROUND_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[error(
    "the request does not fit into the memory budget of the node; try again, or send or request less data at once"
)]
pub struct MemoryExhausted;

#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    ledger: Arc<Mutex<Ledger>>,
    replication: MemoryAccount,
    unauthenticated: MemoryAccount,
    background: MemoryAccount,
    /// Locked while a step of background work waits for memory, so that the steps begin in order.
    background_queue: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct MemoryStatistics {
    pub limit: usize,
    pub used: usize,
    pub evictions: u64,
    pub refusals: u64,
}

#[derive(derive_more::Debug)]
#[debug("Ledger({statistics:?})")]
struct Ledger {
    statistics: MemoryStatistics,
    /// The accounts with at least one unit.
    entries: HashMap<usize, LedgerEntry>,
    pressure: Arc<Notify>,
}

struct LedgerEntry {
    account: MemoryAccount,
    bytes: usize,
    changed_at: Instant,
}

#[derive(Clone, derive_more::Debug)]
#[debug("MemoryAccount({} bytes)", self.bytes())]
pub struct MemoryAccount(Arc<AccountState>);

struct AccountState {
    ledger: Arc<Mutex<Ledger>>,
    /// An account with a quota can always grow up to that size, and is never evicted.
    quota: Option<usize>,
    bytes: Mutex<usize>,
    is_evicted: AtomicBool,
    eviction: Notify,
}

/// A part of an account. It is released on drop.
#[derive(Debug)]
pub struct MemoryCharge {
    account: MemoryAccount,
    /// Changes only under the lock of the account.
    bytes: AtomicUsize,
}

/// What happens if an account cannot grow.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfExhausted {
    Refuse,
    Evict,
}

impl MemoryBudget {
    pub fn new(limit: usize) -> Self {
        let statistics = MemoryStatistics { limit, ..MemoryStatistics::default() };
        let ledger =
            Arc::new(Mutex::new(Ledger { statistics, entries: HashMap::new(), pressure: Arc::default() }));
        Self(Arc::new(BudgetState {
            replication: MemoryAccount::new(&ledger, Some(limit / 4)),
            unauthenticated: MemoryAccount::new(&ledger, Some(limit / 8)),
            background: MemoryAccount::new(&ledger, Some(limit / 4)),
            background_queue: tokio::sync::Mutex::default(),
            ledger,
        }))
    }

    pub fn new_account(&self) -> MemoryAccount {
        MemoryAccount::new(&self.0.ledger, None)
    }

    /// The account for the Raft messages that this node receives. Clients cannot block it.
    pub fn replication(&self) -> &MemoryAccount {
        &self.0.replication
    }

    /// The account that all unauthenticated callers share.
    pub fn unauthenticated(&self) -> &MemoryAccount {
        &self.0.unauthenticated
    }

    /// Charges memory of background work that must not wait.
    pub fn record_background(&self, bytes: usize) -> MemoryCharge {
        let charge = self.0.background.new_charge();
        charge.record(bytes);
        charge
    }

    /// Waits until a step of background work fits into the first quarter of the budget, or is the only such step.
    pub async fn wait_for_background(&self, bytes: usize) -> MemoryCharge {
        let _first = self.0.background_queue.lock().await;
        let fits = |MemoryStatistics { used, limit, .. }| used + bytes <= limit / 4;
        while self.0.background.bytes() > 0 && !fits(self.statistics()) {
            tokio::time::sleep(BACKGROUND_POLL_INTERVAL).await;
        }
        self.record_background(bytes)
    }

    /// Returns if more than a quarter of the budget was in use since the last call. Otherwise, waits for that.
    pub async fn under_pressure(&self) {
        let pressure = self.0.ledger.lock().pressure.clone();
        pressure.notified().await;
    }

    pub fn statistics(&self) -> MemoryStatistics {
        self.0.ledger.lock().statistics
    }
}

impl MemoryAccount {
    fn new(ledger: &Arc<Mutex<Ledger>>, quota: Option<usize>) -> Self {
        let (bytes, is_evicted, eviction) = Default::default();
        Self(Arc::new(AccountState { ledger: ledger.clone(), quota, bytes, is_evicted, eviction }))
    }

    /// A charge of zero bytes.
    pub fn new_charge(&self) -> MemoryCharge {
        MemoryCharge { account: self.clone(), bytes: AtomicUsize::new(0) }
    }

    /// Charges memory before it is allocated.
    pub fn reserve(&self, bytes: usize) -> Result<MemoryCharge, MemoryExhausted> {
        let charge = self.new_charge();
        charge.grow(bytes).map(|()| charge)
    }

    /// Charges a buffer until its last reference is dropped. See [`MemoryCharge::record`].
    pub fn attach(&self, buffer: Bytes) -> Bytes {
        let charge = self.new_charge();
        charge.record(buffer.len());
        Bytes::from_owner(ChargedBuffer { buffer, _charge: charge })
    }

    pub fn bytes(&self) -> usize {
        *self.0.bytes.lock()
    }

    pub fn quota(&self) -> Option<usize> {
        self.0.quota
    }

    pub fn is_evicted(&self) -> bool {
        self.0.is_evicted.load(Relaxed)
    }

    /// Waits until the owner must release its memory.
    pub async fn evicted(&self) {
        let mut eviction = pin!(self.0.eviction.notified());
        eviction.as_mut().enable();
        if !self.is_evicted() {
            eviction.await;
        }
    }

    fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }
}

struct ChargedBuffer {
    buffer: Bytes,
    _charge: MemoryCharge,
}

impl AsRef<[u8]> for ChargedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl MemoryCharge {
    pub fn account(&self) -> &MemoryAccount {
        &self.account
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Adds memory before it is allocated. After an error, the charge is unchanged.
    pub fn grow(&self, bytes: usize) -> Result<(), MemoryExhausted> {
        self.resize(self.bytes().saturating_add(bytes))
    }

    /// Like [`Self::grow`], with the new size of the charge.
    pub fn resize(&self, bytes: usize) -> Result<(), MemoryExhausted> {
        self.change(bytes, IfExhausted::Refuse)
    }

    /// Sets the charge to the size of memory that is already allocated. If that does not fit, the account is evicted.
    pub fn record(&self, bytes: usize) {
        let _always_ok = self.change(bytes, IfExhausted::Evict);
    }

    fn change(&self, bytes: usize, if_exhausted: IfExhausted) -> Result<(), MemoryExhausted> {
        if bytes == self.bytes() {
            return Ok(());
        }
        let mut total = self.account.0.bytes.lock();
        let new_total = (*total - self.bytes()).saturating_add(bytes);
        let [before, after] = [*total, new_total].map(|bytes| bytes - bytes % MEMORY_UNIT_BYTES);
        if before != after {
            self.account.0.ledger.lock().change(&self.account, before, after, if_exhausted)?;
        }
        *total = new_total;
        self.bytes.store(bytes, Relaxed);
        Ok(())
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.record(0);
    }
}

impl Ledger {
    fn change(
        &mut self,
        account: &MemoryAccount,
        before: usize,
        after: usize,
        if_exhausted: IfExhausted,
    ) -> Result<(), MemoryExhausted> {
        let (used, now) = ((self.statistics.used - before).saturating_add(after), Instant::now());
        if after > before && !SafetyRule::MemoryBudget.is_disabled() && !self.admit(account, after, used, now)
        {
            if if_exhausted == IfExhausted::Refuse {
                self.statistics.refusals += 1;
                return Err(MemoryExhausted);
            }
            self.evict(account);
        }
        self.statistics.used = used;
        if used > self.statistics.limit / 4 {
            self.pressure.notify_one();
        }
        if after == 0 {
            self.entries.remove(&account.id());
        } else {
            let entry = LedgerEntry { account: account.clone(), bytes: after, changed_at: now };
            self.entries.insert(account.id(), entry);
        }
        Ok(())
    }

    /// Whether an account may grow to `bytes`. All accounts together would then have `used`.
    fn admit(&mut self, account: &MemoryAccount, bytes: usize, used: usize, now: Instant) -> bool {
        match account.0.quota {
            Some(quota) if bytes > quota => false,
            Some(_) => {
                self.make_room(account, 0, used, now);
                true
            }
            None => {
                !account.is_evicted()
                    && self.make_room(account, bytes, used, now)
                    && (bytes <= SMALL_ACCOUNT_BYTES || used <= self.statistics.limit / 4 * 3)
            }
        }
    }

    /// Evicts other accounts that weigh more than `weight`, until the remaining accounts fit. If that is impossible,
    /// evicts nothing and returns false.
    fn make_room(&mut self, account: &MemoryAccount, weight: usize, used: usize, now: Instant) -> bool {
        let threshold = self.statistics.limit / 8 * 5;
        if used <= threshold {
            return true;
        }
        let evicted = self.entries.values().filter(|entry| entry.account.is_evicted());
        let mut excess = (used - threshold).saturating_sub(evicted.map(|entry| entry.bytes).sum());
        let may_evict = |entry: &&LedgerEntry| {
            let other = &entry.account;
            other.id() != account.id() && other.0.quota.is_none() && !other.is_evicted()
        };
        let mut candidates: Vec<_> =
            self.entries.values().filter(may_evict).filter(|entry| entry.weight(now) > weight).collect();
        if candidates.iter().map(|entry| entry.bytes).sum::<usize>() < excess {
            return false;
        }
        candidates.sort_by_cached_key(|entry| entry.weight(now));
        let mut victims = Vec::new();
        while excess > 0
            && let Some(entry) = candidates.pop()
        {
            excess = excess.saturating_sub(entry.bytes);
            victims.push(entry.account.clone());
        }
        victims.iter().for_each(|victim| self.evict(victim));
        true
    }

    fn evict(&mut self, account: &MemoryAccount) {
        if account.0.quota.is_none() && !account.0.is_evicted.swap(true, Relaxed) {
            self.statistics.evictions += 1;
            account.0.eviction.notify_waiters();
        }
    }
}

impl LedgerEntry {
    fn weight(&self, now: Instant) -> usize {
        let stalled = now.duration_since(self.changed_at).as_secs().min(MAX_STALLED_SECONDS);
        self.bytes.saturating_mul(1 + stalled as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn reserve(budget: &MemoryBudget, mib: usize) -> Result<MemoryCharge, MemoryExhausted> {
        budget.new_account().reserve(mib * MIB)
    }

    #[tokio::test(start_paused = true)]
    async fn a_smaller_account_evicts_the_largest_and_the_largest_cannot_grow() {
        let budget = MemoryBudget::new(120 * MIB);
        let [largest, second] = [50, 25].map(|mib| reserve(&budget, mib).unwrap());
        assert_eq!(largest.grow(MIB), Err(MemoryExhausted));
        assert!(reserve(&budget, 50).is_err() && !largest.account().is_evicted());

        let small = reserve(&budget, 10).unwrap();
        largest.account().evicted().await;
        assert!(!second.account().is_evicted() && largest.grow(MIB).is_err());
        assert!(reserve(&budget, 20).is_err(), "the evicted owner still has its memory");
        drop(largest);
        assert!(reserve(&budget, 20).is_ok());
        drop((second, small));
        assert!(budget.statistics().used == 0 && budget.0.ledger.lock().entries.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_accounts_block_neither_small_nor_large_requests() {
        let budget = MemoryBudget::new(120 * MIB);
        let stalled: Vec<_> = std::iter::from_fn(|| reserve(&budget, 1).ok()).collect();
        assert_eq!(stalled.len(), 75);
        assert!(budget.new_account().reserve(SMALL_ACCOUNT_BYTES).is_ok() && reserve(&budget, 8).is_err());
        tokio::time::advance(Duration::from_secs(8)).await;
        assert!(reserve(&budget, 8).is_ok());
        assert_eq!(budget.statistics().evictions, 8);
    }

    #[tokio::test(start_paused = true)]
    async fn a_buffer_that_does_not_fit_evicts_its_account_and_counts_until_it_is_dropped() {
        let budget = MemoryBudget::new(MIB);
        let account = budget.new_account();
        let last_byte = account.attach(vec![0; MIB].into()).split_off(MIB - 1);
        assert!(account.is_evicted() && budget.statistics().used == MIB);
        assert!(budget.new_account().reserve(SMALL_ACCOUNT_BYTES).is_ok());
        drop(last_byte);
        assert_eq!(budget.statistics().used, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn background_work_gives_way_to_clients_but_one_step_always_runs() {
        let budget = MemoryBudget::new(120 * MIB);
        let step = || tokio::time::timeout(Duration::from_secs(1), budget.wait_for_background(12 * MIB));
        let client = reserve(&budget, 40).unwrap();
        let _first = step().await.unwrap();
        assert!(step().await.is_err());
        drop(client);
        let _second = step().await.unwrap();
        assert!(step().await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn clients_cannot_take_the_quotas_and_the_quotas_are_limits() {
        let budget = MemoryBudget::new(80 * MIB);
        let client = reserve(&budget, 50).unwrap();
        for (account, quota) in [(budget.replication(), 20 * MIB), (budget.unauthenticated(), 10 * MIB)] {
            let charge = account.reserve(quota).unwrap();
            assert!(charge.grow(MIB).is_err() && client.account().is_evicted());
        }
    }
}
