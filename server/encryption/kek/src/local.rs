//! A wrapping key in this process's memory.

use elastickv_crypto::{KeyMaterial, WrapContext, WrappingKey};
use elastickv_sys::random::SharedRandom;
use elastickv_types::{ClusterId, KekLabel, WrappedKey};
use futures_util::future::{BoxFuture, ready};

use crate::{KekError, KekProvider, Result, WrappedDataKey};

pub(crate) struct LocalKek {
    key: WrappingKey,
    label: KekLabel,
    random: SharedRandom,
}

impl LocalKek {
    /// The version in the label is the key's fingerprint. So the label changes if the key is replaced.
    pub(crate) fn new(key: WrappingKey, provider: &str, name: &str, random: SharedRandom) -> Self {
        let version = hex::encode(key.fingerprint());
        let label = KekLabel { provider: provider.to_owned(), key: name.to_owned(), version };
        Self { key, label, random }
    }
}

impl KekProvider for LocalKek {
    fn label(&self) -> KekLabel {
        self.label.clone()
    }

    fn wrap<'a>(&'a self, cluster: ClusterId, key: &'a KeyMaterial) -> BoxFuture<'a, Result<WrappedDataKey>> {
        let key = self.key.wrap(cluster, key, |nonce| self.random.fill(nonce));
        Box::pin(ready(Ok(WrappedDataKey { key, by: self.label() })))
    }

    fn unwrap<'a>(
        &'a self,
        context: WrapContext,
        wrapped: &'a WrappedKey,
    ) -> BoxFuture<'a, Result<KeyMaterial>> {
        let WrapContext { key, purpose, .. } = context;
        let unwrapped = self.key.unwrap(context, wrapped).map_err(|_| KekError::Mismatch { key, purpose });
        Box::pin(ready(unwrapped))
    }
}

pub(crate) fn is_all_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}
