//! The last size of each resource with a quota, and the decision which one to scan next.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_access::BytesByResource;
use elastickv_types::{SpanSet, millis};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::measure::MeasuredSize;
use super::resources::LimitedResource;

const MIN_URGENT_PAUSE: Duration = Duration::from_millis(400);
/// Routine scans notice deletes, expiries and restores.
const MIN_ROUTINE_PAUSE: Duration = Duration::from_secs(5);
/// A client that keeps writing to a full resource causes scans for at most a fifth of the time.
const FULL_PAUSE_FACTOR: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Urgency {
    Routine,
    /// The size is unknown, or the next result may change whether writes are refused.
    Urgent,
}

#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("QuotaUsage({id})")]
pub struct QuotaUsage {
    pub resource: String,
    /// Names the resource in logs and metrics.
    pub id: String,
    pub limit: u64,
    /// `None` until this leader has measured the resource.
    pub used: Option<u64>,
    pub age_ms: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    accounts: BTreeMap<String, Account>,
    is_listed: bool,
    has_unknown_writes: bool,
}

struct Account {
    resource: LimitedResource,
    size: Option<(MeasuredSize, Instant)>,
    /// The accepted and the refused bytes since the last scan began.
    written: u64,
    /// `None` during a scan.
    idle_since: Option<Instant>,
    /// The size is missing or outdated, because the spans are new or a scan has failed.
    needs_scan: bool,
}

impl Account {
    fn used(&self) -> Option<u64> {
        self.size.map(|(size, _)| size.bytes)
    }

    fn is_due(&self, urgency: Urgency) -> bool {
        let Some(idle) = self.idle_since.map(|since| since.elapsed()) else { return false };
        let size = self.size.map_or_default(|(size, _)| size);
        let limit = self.resource.limit;
        match urgency {
            Urgency::Routine => idle >= MIN_ROUTINE_PAUSE,
            Urgency::Urgent if idle < MIN_URGENT_PAUSE => false,
            Urgency::Urgent if self.needs_scan => true,
            Urgency::Urgent if size.bytes >= limit => {
                self.written > 0 && idle >= size.scan_time * FULL_PAUSE_FACTOR
            }
            // The written bytes are only an estimate, so half of the room is enough.
            Urgency::Urgent => self.written > (limit - size.bytes) / 2 && idle >= size.scan_time,
        }
    }
}

impl Ledger {
    pub fn set_resources(&mut self, resources: BTreeMap<String, LimitedResource>) {
        let mut known = std::mem::take(&mut self.accounts);
        for (name, resource) in resources {
            let account = match known.remove(&name) {
                Some(old) => Account {
                    needs_scan: old.needs_scan || old.resource.spans != resource.spans,
                    resource,
                    ..old
                },
                None => Account {
                    resource,
                    size: None,
                    written: 0,
                    idle_since: Some(Instant::now()),
                    needs_scan: true,
                },
            };
            self.accounts.insert(name, account);
        }
        self.is_listed = true;
        self.has_unknown_writes = false;
    }

    pub fn lacks_resources(&self) -> bool {
        self.has_unknown_writes || !self.is_listed
    }

    pub fn record_writes(&mut self, writes: impl IntoIterator<Item = (String, u64)>) {
        for (name, bytes) in writes {
            match self.accounts.get_mut(&name) {
                Some(account) => account.written = account.written.saturating_add(bytes),
                None => self.has_unknown_writes = true,
            }
        }
    }

    /// A resource that was full under the previous leader stays full until it is measured.
    pub fn full_resources(&self, earlier: BytesByResource) -> BytesByResource {
        if !self.is_listed {
            return earlier;
        }
        let full = self.accounts.iter().filter_map(|(name, account)| {
            let used = account.used().or(earlier.get(name).copied())?;
            (used >= account.resource.limit).then(|| (name.clone(), used))
        });
        full.collect()
    }

    /// Chooses the due resource that has waited longest. Urgent scans prefer the resources that are being written.
    pub fn begin_scan(&mut self, urgency: Urgency) -> Option<(String, SpanSet)> {
        let due = self.accounts.iter_mut().filter(|(_, account)| account.is_due(urgency));
        let (name, account) = due.min_by_key(|(_, account)| {
            (urgency == Urgency::Urgent && account.written == 0, account.idle_since)
        })?;
        account.idle_since = None;
        account.written = 0;
        account.needs_scan = false;
        Some((name.clone(), account.resource.spans.clone()))
    }

    /// `size` is `None` if the scan has failed.
    pub fn end_scan(&mut self, name: &str, size: Option<MeasuredSize>) {
        let Some(account) = self.accounts.get_mut(name) else { return };
        account.idle_since = Some(Instant::now());
        match size {
            Some(size) => account.size = Some((size, Instant::now())),
            None => account.needs_scan = true,
        }
    }

    pub fn usage(&self) -> Vec<QuotaUsage> {
        let usage = self.accounts.iter().map(|(name, account)| QuotaUsage {
            resource: name.clone(),
            id: account.resource.id.clone(),
            limit: account.resource.limit,
            used: account.used(),
            age_ms: account.size.map_or(0, |(_, at)| millis(at.elapsed())),
        });
        usage.collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        ledger.set_resources(
            [("a".into(), LimitedResource { id: String::new(), limit: 100, spans: SpanSet::all() })].into(),
        );
        ledger
    }

    async fn scan_if_urgent(ledger: &mut Ledger, bytes: u64) -> bool {
        sleep(MIN_URGENT_PAUSE).await;
        let Some((name, _)) = ledger.begin_scan(Urgency::Urgent) else { return false };
        ledger.end_scan(&name, Some(MeasuredSize { bytes, scan_time: Duration::ZERO }));
        true
    }

    #[tokio::test(start_paused = true)]
    async fn writes_cause_a_scan_but_never_a_refusal() {
        let mut ledger = ledger();
        assert!(scan_if_urgent(&mut ledger, 20).await);
        ledger.record_writes([("a".into(), 30)]);
        assert!(!scan_if_urgent(&mut ledger, 50).await);
        ledger.record_writes([("a".into(), 1000)]);
        assert!(ledger.full_resources([].into()).is_empty());
        assert!(scan_if_urgent(&mut ledger, 100).await);
        assert_eq!(ledger.full_resources([].into()).len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_keeps_a_resource_full_until_it_has_measured_it() {
        let earlier = BytesByResource::from([("a".into(), 150)]);
        assert_eq!(Ledger::default().full_resources(earlier.clone()), earlier);
        let mut ledger = ledger();
        assert_eq!(ledger.full_resources(earlier.clone()), earlier);
        scan_if_urgent(&mut ledger, 10).await;
        assert!(ledger.full_resources(earlier).is_empty());
    }
}
