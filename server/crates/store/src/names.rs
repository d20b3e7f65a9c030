//! Row keys are never encrypted. So an adapter puts a keyed hash of a name into the key, and the name into the value.
//!
//! The secret of that hash is a row that never changes. The first request that needs it creates it.

use std::sync::{Arc, OnceLock};

use aws_lc_rs::hmac;
use bytes::Bytes;
use elastickv_types::key_spaces::NAME_SECRET;
use zeroize::Zeroizing;

use crate::{
    Call, Change, Consistency, ErrorKind, ExpectedKeyState, Expiry, KeyCondition, Procedure, ReadAt,
    Requester, Store, StoreError, Write,
};

pub type NameHash = [u8; 16];

#[derive(Default, derive_more::Debug)]
#[debug("NameSecret")]
pub(crate) struct NameSecret {
    known: OnceLock<(Zeroizing<Vec<u8>>, hmac::Key)>,
    loading: tokio::sync::Mutex<()>,
}

impl NameSecret {
    /// Returns `None` until the secret is loaded.
    pub fn hash(&self, name: &[u8]) -> Option<NameHash> {
        hmac::sign(&self.known.get()?.1, name).as_ref().first_chunk().copied()
    }
}

impl Procedure for NameSecret {
    const NAME: &'static str = "names.secret";
    type Request = ();
    type Response = Option<Bytes>;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<Option<Bytes>, StoreError> {
        Ok(self.known.get().map(|(secret, _)| Bytes::copy_from_slice(secret)))
    }
}

pub(crate) fn register(store: &Store) {
    store.register(Arc::clone(&store.name_secret));
}

impl Store {
    pub(crate) async fn load_name_secret(&self) -> Result<(), StoreError> {
        let NameSecret { known, loading } = &*self.name_secret;
        let load = async {
            let _loading = loading.lock().await;
            if known.get().is_none() {
                let secret = self.find_name_secret().await?;
                known.get_or_init(|| (secret.to_vec().into(), hmac::Key::new(hmac::HMAC_SHA256, &secret)));
            }
            Ok(())
        };
        tokio::time::timeout(self.request_timeout(), load).await.unwrap_or(Err(StoreError::NoLeader))
    }

    async fn find_name_secret(&self) -> Result<Bytes, StoreError> {
        // The group that stores the row may be down, and that must not stop the keys of other groups.
        if self.is_distributed()
            && let Some(secret) =
                self.call_members::<NameSecret>(&()).await.into_iter().find_map(|(_, it)| it)
        {
            return Ok(secret);
        }
        let key = Bytes::from_static(NAME_SECRET);
        loop {
            let stored =
                self.get(Requester::INTERNAL, &key, ReadAt::Newest, Consistency::Linearizable).await?;
            if let Some(stored) = stored.found {
                return Ok(stored.value);
            }
            let mut value = vec![0; 32];
            self.parts.random.fill(&mut value);
            let conditions = &[KeyCondition { key: key.clone(), expected: ExpectedKeyState::Absent }];
            let changes = &[Change::Put { key: key.clone(), value: value.into(), expiry: Expiry::Never }];
            match self.write(Requester::INTERNAL, &Write { conditions, changes, ..Write::default() }).await {
                Err(error) if !matches!(error.kind(), ErrorKind::Conflict | ErrorKind::OutcomeUnknown) => {
                    return Err(error);
                }
                _ => {}
            }
        }
    }
}
