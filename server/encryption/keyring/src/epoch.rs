//! Local epochs. An epoch is a number that a node increases each time it starts, separately for each key. The epoch is
//! part of every nonce.
//!
//! An epoch never decreases, and it must be on disk before it is used for encryption. The types enforce this. A nonce
//! source requires a [`RecordedEpoch`], and only a [`DurableSidecar`](crate::DurableSidecar) can provide one. A
//! `DurableSidecar` is a sidecar that is known to be on disk.

use elastickv_crypto::{Dek, NonceSalt, NonceSource, Usage};
use elastickv_sys::random::Random;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{KeyId, LoadToken, LocalEpoch, Purpose, ShortNodeId};

use crate::table::RegisteredEpoch;

/// What to do if a node has used all epochs of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExhaustedEpochPolicy {
    /// Refuse to start.
    Refuse,
    /// Use the last epoch again. Nonces are then unique only because of their random salt.
    Accept,
}

/// An epoch that is already on disk, so this process may encrypt with it. The value cannot be copied, so each epoch
/// gets only one nonce source. Code outside of this module cannot create the value:
///
/// ```compile_fail,E0451
/// use elastickv_types::{KeyId, LocalEpoch};
///
/// fn forged(key: KeyId) -> elastickv_keyring::RecordedEpoch {
///     elastickv_keyring::RecordedEpoch { key, epoch: LocalEpoch::ZERO }
/// }
/// ```
#[derive(Debug)]
pub struct RecordedEpoch {
    key: KeyId,
    epoch: LocalEpoch,
}

impl RecordedEpoch {
    /// Returns `None` if this process must not use the epoch. `load` is the random token that identifies this process.
    pub(crate) fn of(
        key: KeyId,
        (epoch, token): (LocalEpoch, LoadToken),
        load: LoadToken,
        exhausted: ExhaustedEpochPolicy,
    ) -> Option<Self> {
        let accepted = epoch == LocalEpoch::EXHAUSTED && exhausted == ExhaustedEpochPolicy::Accept;
        let usable = token == load || accepted;
        usable.then_some(Self { key, epoch })
    }

    /// Creates a nonce source with a new random salt.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the only place for it, because the epoch is durable"
    )]
    pub(crate) fn nonces<U: Usage>(
        self,
        dek: &Dek<U>,
        node: ShortNodeId,
        random: &dyn Random,
    ) -> NonceSource<U> {
        assert_eq!(self.key, dek.id(), "an epoch belongs to its key");
        let mut salt = [0; 4];
        if !SafetyRule::FreshSalts.is_disabled() {
            random.fill(&mut salt);
        }
        NonceSource::new(dek, node, self.epoch, NonceSalt::new(u32::from_be_bytes(salt)))
    }
}

/// Chooses the first epoch and token for a key that is added while this process runs. The epoch must be higher than any
/// epoch that an earlier process has registered. It must also be higher than `lost`, the highest epoch that a lost
/// sidecar may have contained.
pub(crate) fn first_epoch(
    registered: Option<RegisteredEpoch>,
    lost: Option<LocalEpoch>,
    load: LoadToken,
) -> (LocalEpoch, LoadToken) {
    if let Some(registered) = registered.filter(|registered| registered.token == load) {
        return (registered.epoch, load);
    }
    let last = registered.map(|registered| registered.epoch).max(lost);
    match last.map(LocalEpoch::next) {
        None => (LocalEpoch::ZERO, load),
        Some(Some(next)) => (next, load),
        Some(None) => {
            (LocalEpoch::EXHAUSTED, registered.map_or(LoadToken::new(0), |registered| registered.token))
        }
    }
}

/// An entry for the cluster's writer registry. A node must register its epoch for a key before it encrypts with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriterRegistration {
    pub key: KeyId,
    pub purpose: Purpose,
    pub epoch: LocalEpoch,
    pub token: LoadToken,
}
