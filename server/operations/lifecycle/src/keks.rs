//! The KEKs of a node. The current KEK wraps keys. The previous KEK only unwraps keys.

use std::sync::Arc;
use std::time::Duration;

use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_kek::{Kek, KekError, WrappedDataKey};
use elastickv_types::{ClusterId, Commitment, WrappedKey};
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
