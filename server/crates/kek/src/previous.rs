//! Two KEKs that act as one, for a backup or a data directory from the middle of a KEK change.

use std::sync::Arc;

use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_types::{ClusterId, KekLabel, WrappedKey};
use futures_util::future::BoxFuture;

use crate::{Kek, KekProvider, Result, WrappedDataKey};

struct WithPrevious {
    current: Arc<dyn KekProvider>,
    previous: Arc<dyn KekProvider>,
}

impl Kek {
    /// Adds a KEK that only unwraps. It is used if this KEK cannot unwrap a key.
    pub fn with_previous(self, previous: Kek) -> Self {
        Self::new(Arc::new(WithPrevious { current: self.0, previous: previous.0 }))
    }
}

impl KekProvider for WithPrevious {
    fn label(&self) -> KekLabel {
        self.current.label()
    }

    fn wrap<'a>(&'a self, cluster: ClusterId, key: &'a KeyMaterial) -> BoxFuture<'a, Result<WrappedDataKey>> {
        self.current.wrap(cluster, key)
    }

    fn unwrap<'a>(
        &'a self,
        context: WrapContext,
        wrapped: &'a WrappedKey,
    ) -> BoxFuture<'a, Result<KeyMaterial>> {
        Box::pin(async move {
            match self.current.unwrap(context, wrapped).await {
                Ok(key) => Ok(key),
                Err(error) => {
                    self.previous.unwrap(context, wrapped).await.map_err(|other| error.or_previous(other))
                }
            }
        })
    }
}
