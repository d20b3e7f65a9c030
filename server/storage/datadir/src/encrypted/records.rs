//! The records of a log segment. Each record names its key, so the key can change within a segment.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::BufMut;
use elastickv_crypto::FileKey;
use elastickv_keyring::FileKeys;
use elastickv_sys::file_encryption::{RecordCipher, RecordTrailer};
use elastickv_sys::random::SharedRandom;
use elastickv_types::KeyId;
use parking_lot::Mutex;

#[derive(derive_more::Debug)]
#[debug("SegmentCipher")]
pub(super) struct SegmentCipher {
    keys: Arc<FileKeys>,
    context: Vec<u8>,
    random: SharedRandom,
    used: Mutex<UsedKeys>,
}

#[derive(Default)]
struct UsedKeys {
    derived: BTreeMap<KeyId, Arc<FileKey>>,
    has_plaintext: bool,
}

impl SegmentCipher {
    pub(super) fn new(keys: Arc<FileKeys>, context: Vec<u8>, random: SharedRandom) -> Self {
        Self { keys, context, random, used: Mutex::default() }
    }

    /// Returns `None` for an unknown key.
    fn key(&self, id: KeyId) -> io::Result<Option<Arc<FileKey>>> {
        Ok(match self.used.lock().derived.entry(id) {
            Entry::Occupied(derived) => Some(derived.get().clone()),
            Entry::Vacant(slot) => {
                let secret = self.keys.secret(id).map_err(io::Error::other)?;
                secret.map(|secret| slot.insert(Arc::new(secret.key(&self.context))).clone())
            }
        })
    }
}

impl RecordCipher for SegmentCipher {
    fn is_active(&self) -> bool {
        self.keys.current_key().is_some()
    }

    fn encrypt(&self, offset: u32, aad: &[u8], text: &mut [u8]) -> RecordTrailer {
        let (id, secret) = self.keys.current().expect("the caller has checked that the cipher is active");
        let key =
            self.used.lock().derived.entry(id).or_insert_with(|| Arc::new(secret.key(&self.context))).clone();
        let mut trailer = [0; _];
        let mut rest = trailer.as_mut_slice();
        rest.put_u32(id.get());
        rest.put_slice(&key.encrypt(offset, self.random.u64().to_be_bytes(), aad, text));
        trailer
    }

    fn decrypt(&self, offset: u32, aad: &[u8], text: &mut [u8], trailer: &RecordTrailer) -> io::Result<bool> {
        let [a, b, c, d, seal @ ..] = trailer;
        let Some(id) = KeyId::from_u32(u32::from_be_bytes([*a, *b, *c, *d])) else { return Ok(false) };
        Ok(self.key(id)?.is_some_and(|key| key.decrypt(offset, aad, text, seal)))
    }

    fn use_plaintext(&self) -> bool {
        self.used.lock().has_plaintext = true;
        self.keys.use_plaintext()
    }

    fn keys(&self) -> BTreeSet<Option<u32>> {
        let used = self.used.lock();
        used.derived.keys().map(|id| Some(id.get())).chain(used.has_plaintext.then_some(None)).collect()
    }
}
