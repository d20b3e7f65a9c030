//! Refuses the writes to resources that have reached their quota (ADR 96).
//!
//! A write reads no usage and changes no counter in the store. The leader of the control group measures the resources in
//! the background, and tells each node which ones are full. In return, it learns which ones are being written.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use elastickv_fsm::{Mutation, Mutations};
use elastickv_sys::safety_rules::SafetyRule;
use parking_lot::Mutex;

use super::authenticator::Authenticator;
use crate::error::StoreError;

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
    state: Mutex<QuotaState>,
}

#[derive(Default)]
struct QuotaState {
    /// The measured sizes of the resources that have reached their quota.
    full: BytesByResource,
    /// The writes since the last exchange, including the refused ones.
    written: BytesByResource,
}

impl Quotas {
    pub(crate) fn new(authenticator: Arc<dyn Authenticator>) -> Arc<Self> {
        Arc::new(Self { authenticator, state: Mutex::default() })
    }

    pub fn are_in_use(&self) -> bool {
        !self.authenticator.users().rules().quotas.is_empty()
    }

    /// Checks a write that adds about `bytes` to a resource.
    pub fn admit(&self, resource: impl Display, bytes: usize) -> Result<(), StoreError> {
        self.admit_up_to(1, resource, bytes)
    }

    /// Checks a write that a consumer needs in order to free a full resource, but that can also add data.
    pub fn admit_consumer(&self, resource: impl Display, bytes: usize) -> Result<(), StoreError> {
        self.admit_up_to(CONSUMER_QUOTA_FACTOR, resource, bytes)
    }

    pub fn apply_to(&self, resource: &str) -> bool {
        self.authenticator.users().rules().quota_of(resource).is_some()
    }

    fn admit_up_to(&self, factor: u64, resource: impl Display, bytes: usize) -> Result<(), StoreError> {
        let rules = self.authenticator.users().rules();
        if rules.quotas.is_empty() || SafetyRule::Quotas.is_disabled() {
            return Ok(());
        }
        let resource = resource.to_string();
        let Some((_, limit)) = rules.quota_of(&resource) else { return Ok(()) };
        let QuotaState { full, written } = &mut *self.state.lock();
        let is_full = full.get(&resource).is_some_and(|used| *used >= limit.saturating_mul(factor));
        if written.len() < MAX_WRITTEN_RESOURCES || written.contains_key(&resource) {
            let sum = written.entry(resource).or_default();
            *sum = sum.saturating_add(bytes as u64).saturating_add(WRITE_OVERHEAD_BYTES);
        }
        if is_full { Err(StoreError::QuotaExceeded { limit }) } else { Ok(()) }
    }

    /// Checks the puts of a gRPC client. A key counts for all its prefixes that have a quota.
    pub(crate) fn admit_keys(&self, mutations: &Mutations) -> Result<(), StoreError> {
        for (resource, prefix) in self.authenticator.users().rules().key_prefixes() {
            let puts = mutations.iter().filter(|mutation| matches!(mutation, Mutation::Put { key, .. } if key.starts_with(prefix.as_bytes())));
            if let bytes @ 1.. = puts.map(|put| put.bytes()).sum::<usize>() {
                self.admit(resource, bytes)?;
            }
        }
        Ok(())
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
