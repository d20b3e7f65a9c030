//! Measures the resources that have a quota, and tells all nodes which ones are full (ADR 96).
//!
//! This runs on the leader of the control group. It keeps nothing on disk: each size comes from a scan of the rows. A
//! move, a restore or a new leader therefore cannot make the sizes drift.

mod ledger;
mod measure;
mod resources;

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use elastickv_access::{BytesByResource, ResourceKeys};
use elastickv_store::{Call, Procedure, Store, StoreError};
use elastickv_sys::periodic;
use elastickv_sys::worker::{Worker, WorkerError};
use elastickv_types::GroupId;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::ledger::QuotaUsage;
use self::ledger::{Ledger, Urgency};
use self::resources::Listing;
pub(crate) use self::resources::{containers, tighter_quotas};

const TICK: Duration = Duration::from_millis(400);
/// Without writes to an unknown resource, the definitions are read this often.
const LISTING_INTERVAL: Duration = Duration::from_secs(5);
/// The pauses after a listing and after a routine scan, as multiples of their duration.
const LISTING_PAUSE_FACTOR: u32 = 10;
const ROUTINE_PAUSE_FACTOR: u32 = 20;
/// With several, a large resource does not delay the small ones.
const URGENT_SCANNERS: usize = 3;

#[derive(derive_more::Debug)]
#[debug("QuotaAccounting")]
pub struct QuotaAccounting {
    store: Store,
    /// Empty unless this node leads the control group.
    ledger: Mutex<Ledger>,
}

/// See [`elastickv_access::Quotas::exchange`].
struct Exchange(Store);

impl Procedure for Exchange {
    const NAME: &'static str = "quotas.exchange";
    type Request = BytesByResource;
    type Response = BytesByResource;

    async fn execute(&self, _: Call<'_>, full: &BytesByResource) -> Result<BytesByResource, StoreError> {
        Ok(self.0.quotas().exchange(full.clone()))
    }
}

/// See [`elastickv_access::Quotas::set_resources`].
struct SetResources(Store);

impl Procedure for SetResources {
    const NAME: &'static str = "quotas.resources";
    type Request = Vec<ResourceKeys>;
    type Response = ();

    async fn execute(&self, _: Call<'_>, resources: &Vec<ResourceKeys>) -> Result<(), StoreError> {
        self.0.quotas().set_resources(resources);
        Ok(())
    }
}

impl Procedure for QuotaAccounting {
    const NAME: &'static str = "quotas.usage";
    type Request = bool;
    type Response = Vec<QuotaUsage>;

    async fn execute(&self, _: Call<'_>, lists_again: &bool) -> Result<Vec<QuotaUsage>, StoreError> {
        if *lists_again {
            self.store.users().load_rules().await?;
            self.list_resources().await?;
        }
        Ok(self.local_usage())
    }
}

impl QuotaAccounting {
    pub fn new(store: &Store) -> Arc<Self> {
        Arc::new(Self { store: store.clone(), ledger: Mutex::default() })
    }

    pub fn start(self: Arc<Self>) {
        let store = self.store.clone();
        store.register(self.clone());
        store.register(Arc::new(Exchange(store.clone())));
        store.register(Arc::new(SetResources(store.clone())));
        store.register(Arc::new(measure::MeasureSpans));
        store.users().follow_rules();
        store.groups().control().handle().while_leading("quotas", move || self.clone().lead());
    }

    /// Asks the leader. A new listing finds the resources of the last seconds, but reads all definitions.
    pub async fn usage(&self, lists_again: bool) -> Result<Vec<QuotaUsage>, StoreError> {
        self.store.call_group(self, GroupId::CONTROL, &lists_again, self.store.request_timeout()).await
    }

    pub fn local_usage(&self) -> Vec<QuotaUsage> {
        self.ledger.lock().usage()
    }

    async fn lead(self: Arc<Self>) {
        let control = self.store.groups().control();
        let _clear = DropGuard::new((), |()| *self.ledger.lock() = Ledger::default());
        while !self.store.quotas().are_in_use() {
            periodic::sleep(TICK).await;
        }
        let listing = control.handle().worker("quota listing");
        let scans = control.handle().worker("quota scans");
        let urgent = (0..URGENT_SCANNERS).map(|_| self.scan_regularly(&scans, Urgency::Urgent));
        tokio::join!(
            self.list_regularly(&listing),
            self.exchange_regularly(),
            self.scan_regularly(&scans, Urgency::Routine),
            join_all(urgent),
        );
    }

    async fn list_resources(&self) -> Result<(), StoreError> {
        let Listing { limited, unlisted } =
            resources::with_quota(&self.store, &self.store.users().rules()).await?;
        let mut keys = vec![ResourceKeys { resource: None, spans: unlisted }];
        // The prefixes of gRPC keys can overlap. Each node finds them in the rules.
        for (name, resource) in limited.iter().filter(|(name, _)| !name.starts_with("kv:")) {
            keys.push(ResourceKeys { resource: Some(name.clone()), spans: resource.spans.clone() });
        }
        self.ledger.lock().set_resources(limited);
        self.store.quotas().set_resources(&keys);
        self.store.call_members::<SetResources>(&keys).await;
        Ok(())
    }

    async fn list_regularly(&self, worker: &Worker) {
        loop {
            let rules = self.store.users().rules();
            let began = Instant::now();
            worker.record_round(self.list_resources().await);
            periodic::sleep((began.elapsed() * LISTING_PAUSE_FACTOR).clamp(TICK, LISTING_INTERVAL)).await;
            while began.elapsed() < LISTING_INTERVAL
                && !self.ledger.lock().lacks_resources()
                && rules == self.store.users().rules()
            {
                periodic::sleep(TICK).await;
            }
        }
    }

    async fn exchange_regularly(&self) {
        let quotas = self.store.quotas();
        loop {
            periodic::sleep(TICK).await;
            let full = self.ledger.lock().full_resources(quotas.full_resources());
            let others = self.store.call_members::<Exchange>(&full).await;
            let all = others.into_iter().flat_map(|(_, written)| written).chain(quotas.exchange(full));
            self.ledger.lock().record_writes(all);
        }
    }

    async fn scan_regularly(&self, worker: &Worker, urgency: Urgency) {
        loop {
            let Some((resource, spans)) = self.ledger.lock().begin_scan(urgency) else {
                periodic::sleep(TICK).await;
                continue;
            };
            let size =
                worker.record_round(measure::size_of(&self.store, &spans).await.map_err(WorkerError::from));
            self.ledger.lock().end_scan(&resource, size);
            if let (Urgency::Routine, Some(size)) = (urgency, size) {
                tokio::time::sleep(size.scan_time * ROUTINE_PAUSE_FACTOR).await;
            }
        }
    }
}
