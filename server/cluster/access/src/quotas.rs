//! Refuses the writes to resources that have reached their quota (ADR 96).
//!
//! A write reads no usage and changes no counter in the store. The leader of the control group measures the resources in
//! the background, and tells each node which ones are full. In return, it learns which ones are being written.
//!
//! A quota limits the current rows. The old versions are limited by the [write budget](crate::write_budgets).

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{Mutation, Mutations};
use elastickv_sys::safety_rules::SafetyRule;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::authenticator::Authenticator;
use crate::refusal::AccessRefusal;
use crate::write_budgets::{BudgetAccount, BudgetTerms, Payer, ResourceKeys, WriteBudgets, WrittenBytes};

/// Further resources wait for their routine measurement.
const MAX_WRITTEN_RESOURCES: usize = 10_000;
/// The approximate size of the keys and the metadata of one write.
const WRITE_OVERHEAD_BYTES: u64 = 512;
const CONSUMER_QUOTA_FACTOR: u64 = 2;

/// Sizes by the text of a resource, such as `bucket:photos`.
pub type BytesByResource = BTreeMap<String, u64>;

#[derive(derive_more::Debug)]
#[debug("Quotas")]
pub struct Quotas {
    authenticator: Arc<dyn Authenticator>,
    /// The free bytes of the disk above its reserve.
    disk_room: Box<dyn Fn() -> u64 + Send + Sync>,
    state: Mutex<QuotaState>,
    budgets: Mutex<WriteBudgets>,
}

#[derive(Default)]
struct QuotaState {
    /// The measured sizes of the resources that have reached their quota.
    full: BytesByResource,
    /// The writes since the last exchange, including the refused ones.
    written: BytesByResource,
}

impl QuotaState {
    fn check(&self, resource: &str, limit: u64, factor: u64) -> Result<(), AccessRefusal> {
        let is_full = self.full.get(resource).is_some_and(|used| *used >= limit.saturating_mul(factor));
        if is_full { Err(AccessRefusal::QuotaExceeded { limit }) } else { Ok(()) }
    }
}

impl Quotas {
    pub fn new(
        authenticator: Arc<dyn Authenticator>,
        disk_room: impl Fn() -> u64 + Send + Sync + 'static,
        retention: Duration,
    ) -> Arc<Self> {
        let budgets = Mutex::new(WriteBudgets::new(retention));
        Arc::new(Self { authenticator, disk_room: Box::new(disk_room), state: Mutex::default(), budgets })
    }

    pub fn authenticator(&self) -> &dyn Authenticator {
        &*self.authenticator
    }

    pub fn are_in_use(&self) -> bool {
        !self.authenticator.users().rules().quotas.is_empty()
    }

    /// Checks a write that adds about `bytes` to a resource.
    pub fn admit(&self, resource: impl Display, bytes: usize) -> Result<(), AccessRefusal> {
        self.admit_up_to(1, resource, bytes)
    }

    /// Checks a write that a consumer needs in order to free a full resource, but that can also add data.
    pub fn admit_consumer(&self, resource: impl Display, bytes: usize) -> Result<(), AccessRefusal> {
        self.admit_up_to(CONSUMER_QUOTA_FACTOR, resource, bytes)
    }

    pub fn apply_to(&self, resource: &str) -> bool {
        self.authenticator.users().rules().quota_of(resource).is_some()
    }

    fn admit_up_to(&self, factor: u64, resource: impl Display, bytes: usize) -> Result<(), AccessRefusal> {
        let rules = self.authenticator.users().rules();
        if rules.quotas.is_empty() || SafetyRule::Quotas.is_disabled() {
            return Ok(());
        }
        let resource = resource.to_string();
        let Some((_, limit)) = rules.quota_of(&resource) else { return Ok(()) };
        let mut state = self.state.lock();
        let admitted = state.check(&resource, limit, factor);
        let written = &mut state.written;
        if written.len() < MAX_WRITTEN_RESOURCES || written.contains_key(&resource) {
            let sum = written.entry(resource).or_default();
            *sum = sum.saturating_add(bytes as u64).saturating_add(WRITE_OVERHEAD_BYTES);
        }
        admitted
    }

    /// Checks the mutations of a gRPC client. A key counts for all its prefixes that have a quota. Returns how long the
    /// client must wait.
    pub fn admit_keys(&self, mutations: &Mutations) -> Result<Duration, AccessRefusal> {
        let mut pause = Duration::ZERO;
        for (resource, prefix) in self.authenticator.users().rules().key_prefixes() {
            let own = || mutations.iter().filter(|mutation| mutation.key().starts_with(prefix.as_bytes()));
            let puts = own().filter(|mutation| matches!(mutation, Mutation::Put { .. }));
            if let bytes @ 1.. = puts.map(|put| put.bytes()).sum::<usize>() {
                self.admit(resource, bytes)?;
            }
            let mut written = None::<WrittenBytes>;
            for mutation in own() {
                let value_bytes = match mutation {
                    Mutation::Put { value, .. } => Some(value.len()),
                    Mutation::Delete { .. } => None,
                };
                written.get_or_insert_default().add_row(mutation.key(), value_bytes);
            }
            if let Some(written) = written {
                pause = pause.max(self.spend(BudgetAccount::Resource(resource.into()), written)?);
            }
        }
        Ok(pause)
    }

    /// The preview of [`Self::admit_keys`]. It counts no bytes, and spends no budget.
    pub fn check_keys(&self, mutations: &Mutations) -> Result<(), AccessRefusal> {
        let rules = self.authenticator.users().rules();
        for (resource, prefix) in rules.key_prefixes() {
            let mut puts = mutations.iter().filter(|mutation| matches!(mutation, Mutation::Put { .. }));
            if puts.any(|put| put.key().starts_with(prefix.as_bytes()))
                && let Some((_, limit)) = rules.quota_of(resource)
            {
                self.state.lock().check(resource, limit, 1)?;
            }
        }
        Ok(())
    }

    /// Checks a row that does not pass through the executor, and waits if its resource writes too fast.
    pub async fn admit_row(&self, resource: &str, key: &[u8], value: &[u8]) -> Result<(), AccessRefusal> {
        self.admit(resource, value.len())?;
        let mut written = WrittenBytes::default();
        written.add_row(key, Some(value.len()));
        wait_for_budget(self.spend(BudgetAccount::Resource(resource.into()), written)?).await;
        Ok(())
    }

    /// Charges the rows of a request of an adapter to their write budgets. Returns how long the client must wait.
    pub fn spend_for_rows<'a>(
        &self,
        rows: impl Iterator<Item = (&'a Bytes, Option<usize>)>,
        payer: Option<Payer>,
    ) -> Result<Duration, AccessRefusal> {
        if !self.are_in_use() {
            return Ok(Duration::ZERO);
        }
        let mut accounts = HashMap::<_, WrittenBytes>::new();
        let budgets = self.budgets.lock();
        for (key, value_bytes) in rows {
            if let Some(account) = budgets.account_of(key, payer) {
                accounts.entry(account).or_default().add_row(key, value_bytes);
            }
        }
        drop(budgets);
        let mut pauses = accounts.into_iter().map(|(account, written)| self.spend(account, written));
        pauses.try_fold(Duration::ZERO, |longest, pause| Ok(longest.max(pause?)))
    }

    fn spend(&self, account: BudgetAccount, written: WrittenBytes) -> Result<Duration, AccessRefusal> {
        let mut terms = BudgetTerms { quota: 0, is_full: false, room: (self.disk_room)() };
        if let BudgetAccount::Resource(resource) = &account {
            let rules = self.authenticator.users().rules();
            let Some((_, quota)) = rules.quota_of(resource) else { return Ok(Duration::ZERO) };
            terms.quota = quota;
            terms.is_full = self.state.lock().full.get(&**resource).is_some_and(|used| *used >= quota);
        }
        // A full disk accepts only deletes, and they should be fast.
        if terms.room == 0 || SafetyRule::WriteBudgets.is_disabled() {
            return Ok(Duration::ZERO);
        }
        let pause = self.budgets.lock().spend(account, written, terms, Instant::now());
        pause.ok_or(AccessRefusal::WriteBudgetExceeded)
    }

    /// Replaces the list of the resources of the adapters that have a quota.
    pub fn set_resources(&self, resources: &[ResourceKeys]) {
        self.budgets.lock().set_resources(resources);
    }

    pub fn full_resources(&self) -> BytesByResource {
        self.state.lock().full.clone()
    }

    /// Replaces the list of full resources, and returns the writes since the last call.
    pub fn exchange(&self, full: BytesByResource) -> BytesByResource {
        let mut state = self.state.lock();
        state.full = full;
        std::mem::take(&mut state.written)
    }
}

/// Most writes have no pause, and should not wait for the next tick of the timer.
pub async fn wait_for_budget(pause: Duration) {
    if !pause.is_zero() {
        Box::pin(sleep(pause)).await;
    }
}
