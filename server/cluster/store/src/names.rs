//! Row keys are never encrypted. So an adapter puts a keyed hash of a name into the key, and the name into the value.
//!
//! The secret of that hash is a row. The first request that needs it creates it, and only a restore replaces it.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac};
use bytes::Bytes;
use elastickv_access::Subject;
use elastickv_sys::random::SharedRandom;
use elastickv_txn::{Consistency, ExpectedKeyState, KeyCondition, ReadAt};
use elastickv_types::key_spaces::NAME_SECRET;
use futures_util::future::join_all;
use zeroize::Zeroizing;

use crate::calls::{Call, Procedure};
use crate::error::{ErrorKind, StoreError};
use crate::kv::Requester;
use crate::kv::{AtomicWrite, Expiry, KeyUpdate, KeyValues};

/// An id shows the length of its name only in steps of this size.
const ID_PADDING: usize = 16;
/// This is enough for a bucket with the longest key of an object.
const MAX_ID_NAME_BYTES: usize = 1100;

pub type NameHash = [u8; 16];

/// The secret with which the cluster hashes names. A node loads it on first use.
#[derive(derive_more::Debug)]
#[debug("NameSecret")]
pub struct NameSecret {
    kv: KeyValues,
    random: SharedRandom,
    known: ArcSwapOption<NameHasher>,
    loading: tokio::sync::Mutex<()>,
}

/// HMAC-SHA256 with the secret of a cluster, truncated to a [`NameHash`].
#[derive(derive_more::Debug)]
#[debug("NameHasher")]
pub struct NameHasher {
    secret: Zeroizing<Vec<u8>>,
    key: hmac::Key,
}

impl NameHasher {
    pub fn new(secret: &[u8]) -> Self {
        Self { secret: secret.to_vec().into(), key: hmac::Key::new(hmac::HMAC_SHA256, secret) }
    }

    pub fn hash(&self, name: &[u8]) -> NameHash {
        *hmac::sign(&self.key, name).as_ref().first_chunk().expect("SHA-256 is longer than a name hash")
    }

    /// The id of a resource for logs and metrics, such as `table:5f0c…`. It is the encrypted name, so it needs no stored
    /// row, and outlives the resource. With a fixed nonce, AES-GCM-SIV reveals only whether two names are equal.
    pub fn conceal(&self, kind: &str, name: &str) -> String {
        let mut bytes = Vec::from_iter(name.bytes().take(MAX_ID_NAME_BYTES));
        bytes.resize(bytes.len().next_multiple_of(ID_PADDING), 0);
        self.id_key()
            .seal_in_place_append_tag(Nonce::from(&[0_u8; 12]), Aad::from(kind), &mut bytes)
            .expect("a name is below the size limit of the cipher");
        format!("{kind}:{}", hex::encode(bytes))
    }

    /// A resource as the subject of an audited call.
    pub fn subject(&self, kind: &str, name: &str) -> Subject {
        Subject::concealed(&format!("{kind}:{name}"), self.conceal(kind, name))
    }

    /// Reverses [`Self::conceal`]. Returns `KIND:NAME`, or `None` unless the text is an id of this cluster.
    pub fn reveal(&self, id: &str) -> Option<String> {
        let (kind, digits) = id.split_once(':')?;
        let mut bytes = hex::decode(digits).ok()?;
        let name = self.id_key().open_in_place(Nonce::from(&[0_u8; 12]), Aad::from(kind), &mut bytes).ok()?;
        Some(format!("{kind}:{}", String::from_utf8_lossy(name).trim_end_matches('\0')))
    }

    /// The key is not a [`Self::hash`], because clients choose the inputs of those, and the disk shows the outputs.
    fn id_key(&self) -> LessSafeKey {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, b"elastickv resource ids").extract(&self.secret);
        let key = extracted.expand(&[], &AES_256_GCM_SIV).expect("HKDF can produce 32 bytes");
        LessSafeKey::new(UnboundKey::from(key))
    }
}

/// Returns the secret that a member has loaded. If the request has a secret, the member first adopts it.
impl Procedure for NameSecret {
    const NAME: &'static str = "names.secret";
    type Request = Option<Bytes>;
    type Response = Option<Bytes>;

    async fn execute(&self, _: Call<'_>, new: &Option<Bytes>) -> Result<Option<Bytes>, StoreError> {
        if let Some(secret) = new {
            let _loading = self.loading.lock().await;
            self.known.store(Some(Arc::new(NameHasher::new(secret))));
        }
        Ok(self.loaded())
    }
}

impl NameSecret {
    pub(crate) fn start(kv: &KeyValues, random: SharedRandom) -> Arc<Self> {
        let secret = Arc::new(Self {
            kv: kv.clone(),
            random,
            known: ArcSwapOption::empty(),
            loading: tokio::sync::Mutex::default(),
        });
        kv.router().register(secret.clone());
        secret
    }

    /// Returns `None` until the secret is loaded.
    pub(crate) fn hash(&self, name: &[u8]) -> Option<NameHash> {
        self.known.load().as_ref().map(|hasher| hasher.hash(name))
    }

    fn loaded(&self) -> Option<Bytes> {
        self.known.load().as_ref().map(|hasher| Bytes::copy_from_slice(&hasher.secret))
    }

    async fn ask_members(&self) -> Option<Bytes> {
        let answers = self.kv.router().call_members::<Self>(&None).await;
        answers.into_iter().find_map(|(_, secret)| secret)
    }

    /// For the node of a client, which needs a hash to find the home of a request.
    pub async fn hasher(&self) -> Result<Arc<NameHasher>, StoreError> {
        loop {
            match self.known.load_full() {
                Some(hasher) => return Ok(hasher),
                None => Box::pin(self.load()).await?,
            }
        }
    }

    pub(crate) async fn load(&self) -> Result<(), StoreError> {
        let Self { known, loading, .. } = self;
        let load = async {
            let _loading = loading.lock().await;
            if known.load().is_none() {
                let secret = self.find().await?;
                known.store(Some(Arc::new(NameHasher::new(&secret))));
            }
            Ok(())
        };
        tokio::time::timeout(self.kv.router().request_timeout(), load)
            .await
            .unwrap_or(Err(StoreError::NoLeader))
    }

    async fn find(&self) -> Result<Bytes, StoreError> {
        // The group that stores the row may be down, and that must not stop the keys of other groups.
        if self.kv.router().is_distributed()
            && let Some(secret) = self.ask_members().await
        {
            return Ok(secret);
        }
        let mut value = vec![0; 32];
        self.random.fill(&mut value);
        self.read_or_create(value.into()).await
    }

    /// Makes all members use the secret of a restored cluster. No client may use the adapters meanwhile.
    pub async fn replace(&self, secret: Bytes) -> Result<(), StoreError> {
        let request = Some(secret);
        let members = self.kv.router().members();
        // A member that restarts during the first round may get the old secret from a member that still has it.
        for _ in 0..2 {
            let calls = members.iter().map(|it| {
                self.kv.router().call_member(self, it.id, &request, self.kv.router().request_timeout())
            });
            join_all(calls).await.into_iter().try_for_each(|answer| answer.map(drop))?;
        }
        Ok(())
    }

    /// Writes the row again if a recovery has lost it. The keys of other groups still depend on the secret.
    pub async fn rescue(&self) -> Result<(), StoreError> {
        let own = self.loaded();
        let others = self.ask_members().await;
        let Some(secret) = own.or(others) else { return Ok(()) };
        self.read_or_create(secret).await.map(drop)
    }

    /// Reads the row. If it is absent, creates it with `value`.
    async fn read_or_create(&self, value: Bytes) -> Result<Bytes, StoreError> {
        let key = Bytes::from_static(NAME_SECRET);
        loop {
            let stored =
                self.kv.get(Requester::INTERNAL, &key, ReadAt::Newest, Consistency::Linearizable).await?;
            if let Some(stored) = stored.found {
                return Ok(stored.value);
            }
            let conditions = &[KeyCondition { key: key.clone(), expected: ExpectedKeyState::Absent }];
            let changes = &[KeyUpdate::Put { key: key.clone(), value: value.clone(), expiry: Expiry::Never }];
            match self
                .kv
                .write(Requester::INTERNAL, &AtomicWrite { conditions, changes, ..AtomicWrite::default() })
                .await
            {
                Err(error) if !matches!(error.kind(), ErrorKind::Conflict | ErrorKind::OutcomeUnknown) => {
                    return Err(error);
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_stable_and_only_its_cluster_can_resolve_it() {
        let hasher = NameHasher::new(b"secret");
        let id = hasher.conceal("table", "orders");
        assert_eq!(id, NameHasher::new(b"secret").conceal("table", "orders"));
        assert_eq!(id.len(), hasher.conceal("table", "a").len());
        assert_eq!(hasher.reveal(&id).unwrap(), "table:orders");
        assert_eq!(hasher.reveal(&id.replace("table", "queue")), None);
        assert_eq!(NameHasher::new(b"other").reveal(&id), None);
    }
}
