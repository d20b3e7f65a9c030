//! The interface of wrapping key providers, and the checks that apply to all of them.

use std::sync::Arc;

use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_types::{ClusterId, Commitment, KekLabel, WrappedKey};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout, timeout_at};

use crate::kms::KmsDescription;
use crate::{KekError, Result};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WrappedDataKey {
    pub key: WrappedKey,
    pub by: KekLabel,
}

/// Holds a wrapping key and uses it on request. A call may be cancelled at any point. It is always safe to repeat a
/// cancelled call.
pub trait KekProvider: Send + Sync + 'static {
    /// The current wrapping key.
    fn label(&self) -> KekLabel;

    /// Wraps a key with the context `key.context(cluster)`.
    fn wrap<'a>(&'a self, cluster: ClusterId, key: &'a KeyMaterial) -> BoxFuture<'a, Result<WrappedDataKey>>;

    /// Unwraps a key. Returns [`KekError::Mismatch`] if the key was wrapped with a different context.
    fn unwrap<'a>(
        &'a self,
        context: WrapContext,
        wrapped: &'a WrappedKey,
    ) -> BoxFuture<'a, Result<KeyMaterial>>;

    /// Returns the identity that this process has in the KMS, and the state of the key. `None` if there is no KMS.
    fn describe(&self) -> BoxFuture<'_, Option<KmsDescription>> {
        Box::pin(async { None })
    }
}

/// A wrapping key, independent of its provider.
#[derive(Clone, derive_more::Debug)]
#[debug("Kek({:?})", provider.label())]
pub struct Kek {
    provider: Arc<dyn KekProvider>,
    previous: Option<Arc<dyn KekProvider>>,
}

impl Kek {
    pub fn new(provider: Arc<dyn KekProvider>) -> Self {
        Self { provider, previous: None }
    }

    /// Adds a KEK that only unwraps, for a backup or a data directory from the middle of a KEK change. If this KEK
    /// cannot unwrap a key, the previous KEK gets the same amount of time to try.
    pub fn with_previous(self, previous: Kek) -> Self {
        Self { previous: Some(previous.provider), ..self }
    }

    pub fn label(&self) -> KekLabel {
        self.provider.label()
    }

    pub async fn describe(&self) -> Option<KmsDescription> {
        self.provider.describe().await
    }

    pub async fn wrap(
        &self,
        cluster: ClusterId,
        key: &KeyMaterial,
        deadline: Instant,
    ) -> Result<WrappedDataKey> {
        timeout_at(deadline, self.provider.wrap(cluster, key))
            .await
            .map_err(|_| timed_out(&*self.provider))?
    }

    /// Unwraps a key, and checks it against `commitment`, a hash that identifies the key.
    pub async fn unwrap(
        &self,
        context: WrapContext,
        wrapped: &WrappedKey,
        commitment: Commitment,
        deadline: Instant,
    ) -> Result<KeyMaterial> {
        let key = self.unwrap_without_commitment(context, wrapped, deadline).await?;
        match key.commitment() == commitment {
            true => Ok(key),
            false => Err(KekError::Mismatch { key: context.key, purpose: context.purpose }),
        }
    }

    /// Unwraps a key whose hash is not known yet. Only the id and the purpose of the key are verified.
    pub async fn unwrap_without_commitment(
        &self,
        context: WrapContext,
        wrapped: &WrappedKey,
        deadline: Instant,
    ) -> Result<KeyMaterial> {
        let limit = deadline.saturating_duration_since(Instant::now());
        let unwrap = |provider: Arc<dyn KekProvider>| async move {
            timeout(limit, provider.unwrap(context, wrapped)).await.map_err(|_| timed_out(&*provider))?
        };
        let key = match (unwrap(self.provider.clone()).await, self.previous.clone()) {
            (Err(error), Some(previous)) => {
                unwrap(previous).await.map_err(|other| error.or_previous(other))?
            }
            (result, _) => result?,
        };
        match (key.id(), key.purpose()) == (context.key, context.purpose) {
            true => Ok(key),
            false => Err(KekError::Mismatch { key: context.key, purpose: context.purpose }),
        }
    }
}

fn timed_out(provider: &dyn KekProvider) -> KekError {
    KekError::Deadline { provider: provider.label().provider }
}
