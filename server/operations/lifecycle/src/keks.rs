//! The KEKs of a node. The current KEK wraps keys. The previous KEK only unwraps keys.

use std::sync::Arc;
use std::time::Duration;

use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_kek::{Kek, KekError, WrappedDataKey};
use elastickv_types::KekLabel;
use elastickv_types::{ClusterId, Commitment, WrappedKey};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::metrics::{EncryptionMetrics, KekCall, KekOperation, KekOutcome};

/// Timeout of one wrap or unwrap. It must allow four requests to a KMS, including the login. But it must stay well
/// below 10 seconds, the default time limit of an admin command. Callers with more time can retry.
pub const KEK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Keks {
    pub current: Kek,
    /// The KEK before the last KEK change. It is needed while some keys are still wrapped with it.
    pub previous: Option<Kek>,
    pub metrics: Option<Arc<dyn EncryptionMetrics>>,
}

/// The KEKs of a running node. They change when the node reloads its settings.
#[derive(Clone, Debug)]
pub struct SharedKeks(Arc<Mutex<Keks>>);

impl SharedKeks {
    pub fn new(keks: Keks) -> Self {
        Self(Arc::new(Mutex::new(keks)))
    }

    pub fn get(&self) -> Keks {
        self.0.lock().clone()
    }

    pub fn replace(&self, keks: Keks) {
        *self.0.lock() = keks;
    }
}

/// The KEK that unwrapped a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UsedKek {
    Current,
    Previous,
}

impl Keks {
    pub fn new(current: Kek, previous: Option<Kek>) -> Self {
        Self { current, previous, metrics: None }
    }

    /// One KEK that wraps with the current one, and unwraps with both.
    pub fn combined(self) -> Kek {
        self.previous.into_iter().fold(self.current, Kek::with_previous)
    }

    pub async fn wrap(&self, cluster: ClusterId, key: &KeyMaterial) -> Result<WrappedDataKey, KekError> {
        let call = self.current.wrap(cluster, key, Instant::now() + KEK_TIMEOUT);
        self.measure(&self.current, KekOperation::Wrap, call).await
    }

    /// Unwraps a key whose identifying hash (commitment) is not known yet. Only the current KEK is used.
    pub async fn unwrap_without_commitment(
        &self,
        context: WrapContext,
        wrapped: &WrappedKey,
    ) -> Result<KeyMaterial, KekError> {
        let call = self.current.unwrap_without_commitment(context, wrapped, Instant::now() + KEK_TIMEOUT);
        self.measure(&self.current, KekOperation::Unwrap, call).await
    }

    /// Unwraps a key with the current or the previous KEK. If one KEK is unavailable, it may still be the correct KEK.
    /// So the result is a mismatch only if both KEKs report a mismatch.
    pub async fn unwrap(
        &self,
        context: WrapContext,
        wrapped: &WrappedKey,
        commitment: Commitment,
        timeout: Duration,
    ) -> Result<(KeyMaterial, UsedKek), KekError> {
        let unwrap = |kek| {
            let call = Kek::unwrap(kek, context, wrapped, commitment, Instant::now() + timeout);
            self.measure(kek, KekOperation::Unwrap, call)
        };
        match (unwrap(&self.current).await, &self.previous) {
            (Ok(key), _) => Ok((key, UsedKek::Current)),
            (Err(error), None) => Err(error),
            (Err(error), Some(previous)) => match unwrap(previous).await {
                Ok(key) => Ok((key, UsedKek::Previous)),
                Err(other) => Err(error.or_previous(other)),
            },
        }
    }

    /// Tests only the KEK that has wrapped a key. An error of the other KEK could hide a revocation.
    pub async fn refusal(
        &self,
        context: WrapContext,
        wrapped: &WrappedKey,
        wrapped_by: &KekLabel,
    ) -> Option<KekError> {
        let previous = self.previous.as_ref().filter(|kek| kek.label().version == wrapped_by.version);
        let call = previous.unwrap_or(&self.current).unwrap_without_commitment(
            context,
            wrapped,
            Instant::now() + KEK_TIMEOUT,
        );
        call.await.err()
    }

    async fn measure<T>(
        &self,
        kek: &Kek,
        operation: KekOperation,
        call: impl Future<Output = Result<T, KekError>>,
    ) -> Result<T, KekError> {
        let began = Instant::now();
        let result = call.await;
        let outcome = match &result {
            Ok(_) => KekOutcome::Ok,
            Err(KekError::Mismatch { .. }) => KekOutcome::Mismatch,
            Err(error) if error.is_transient() => KekOutcome::Unavailable,
            Err(_) => KekOutcome::Failed,
        };
        if let Some(metrics) = &self.metrics {
            let (provider, took) = (kek.label().provider, began.elapsed());
            metrics.kek_called(KekCall { provider, operation, outcome, took });
        }
        result
    }
}
