//! Ids, purposes and wrapped (encrypted) forms of data keys. These types never contain an unencrypted key.

use std::fmt;
use std::num::NonZeroU32;

use bytes::Bytes;
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The id of a data encryption key (DEK). It is random, never zero, and never reused in a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Display, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyId(NonZeroU32);

impl KeyId {
    pub fn from_u32(raw: u32) -> Option<Self> {
        NonZeroU32::new(raw).map(Self)
    }

    pub fn get(self) -> u32 {
        self.0.get()
    }
}

/// What a data key encrypts. The purpose of a key never changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Purpose {
    Storage = 1,
    Raft = 2,
}

impl Purpose {
    pub const ALL: [Purpose; 2] = [Purpose::Storage, Purpose::Raft];

    pub fn as_u8(self) -> u8 {
        self as u8
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Purpose::Storage => "storage",
            Purpose::Raft => "raft",
        }
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The number of times that a node has started with one data key. Every nonce of the node contains this number.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Display, Serialize, Deserialize,
)]
pub struct LocalEpoch(u16);

/// An epoch from a message is too large: a nonce has only two bytes for the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("local epoch {found} is above the maximum, {}", u16::MAX)]
pub struct LocalEpochOutOfRange {
    pub found: u32,
}

impl LocalEpoch {
    pub const ZERO: LocalEpoch = LocalEpoch(0);
    /// A node that has reached this epoch cannot start again with the same key.
    pub const EXHAUSTED: LocalEpoch = LocalEpoch(u16::MAX);
    /// Above this epoch, operators get a warning and the leader rotates the key.
    pub const WARN_ABOVE: LocalEpoch = LocalEpoch(0xFF00);
    /// A node may use a higher epoch only after the key was rotated. A node can restart before it has applied the
    /// rotation. It then still encrypts rows with the old key, and needs one more epoch for that key.
    pub const RESERVED_ABOVE: LocalEpoch = LocalEpoch(0xFF80);

    pub const fn new(raw: u16) -> Self {
        Self(raw)
    }

    /// Decodes an epoch from a message, where integers have 32 bits.
    pub fn from_wire(raw: u32) -> Result<Self, LocalEpochOutOfRange> {
        u16::try_from(raw).map(Self).map_err(|_| LocalEpochOutOfRange { found: raw })
    }

    pub const fn get(self) -> u16 {
        self.0
    }

    /// The epoch for the next start of the node. Returns `None` if the epochs of this key are exhausted.
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self).filter(|next| *next != Self::EXHAUSTED)
    }
}

/// A number that identifies one run of a server process. A process registers before it encrypts with a data key. If two
/// registrations have the same token, they come from the same process.
#[derive(Clone, Copy, PartialEq, Eq, Hash, derive_more::Debug, Serialize, Deserialize)]
// Tokens must not appear in logs.
#[debug("LoadToken(..)")]
pub struct LoadToken(u64);

impl LoadToken {
    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }

    pub const fn get(self) -> u64 {
        self.0
    }
}

/// A hash that identifies a data key without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Commitment([u8; 32]);

impl Commitment {
    pub const fn new(raw: [u8; 32]) -> Self {
        Self(raw)
    }

    pub fn from_slice(raw: &[u8]) -> Option<Self> {
        raw.try_into().ok().map(Self)
    }

    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for Commitment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Commitment(")?;
        self.0.iter().take(4).try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str("..)")
    }
}

/// A data key encrypted by a wrapping key (KEK). It may be stored but not logged.
#[derive(Clone, PartialEq, Eq, Hash, derive_more::Debug, Serialize, Deserialize)]
#[debug("WrappedKey({} bytes)", _0.len())]
#[serde(try_from = "Bytes")]
pub struct WrappedKey(Bytes);

impl WrappedKey {
    /// The maximum size of a wrapped key, for any KEK provider.
    pub const MAX_BYTES: usize = 4096;

    /// Returns `None` if `raw` is empty or too long.
    pub fn new(raw: Bytes) -> Option<Self> {
        (1..=Self::MAX_BYTES).contains(&raw.len()).then_some(Self(raw))
    }

    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

impl TryFrom<Bytes> for WrappedKey {
    type Error = &'static str;

    fn try_from(raw: Bytes) -> Result<Self, Self::Error> {
        Self::new(raw).ok_or("the wrapped key is empty or too long")
    }
}

/// Identifies the wrapping key (KEK) that encrypted a data key.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KekLabel {
    pub provider: String,
    pub key: String,
    pub version: String,
}

impl KekLabel {
    /// Whether the nodes read the KEK themselves, instead of calling a KMS.
    pub fn is_local(&self) -> bool {
        matches!(self.provider.as_str(), "file" | "env")
    }

    /// Equal for the same KEK. The version of a local KEK is its fingerprint, and its name can differ between members.
    pub fn identity(&self) -> String {
        let Self { provider, key, version } = self;
        if self.is_local() { version.clone() } else { format!("{provider}:{key}:{version}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exhausted_epoch_is_never_used() {
        assert_eq!(LocalEpoch::new(0xFFFD).next(), Some(LocalEpoch::new(0xFFFE)));
        assert_eq!(LocalEpoch::new(0xFFFE).next(), None);
        assert_eq!(LocalEpoch::EXHAUSTED.next(), None);
        assert_eq!(LocalEpoch::from_wire(0xFFFF), Ok(LocalEpoch::EXHAUSTED));
        assert_eq!(LocalEpoch::from_wire(0x1_0000), Err(LocalEpochOutOfRange { found: 0x1_0000 }));
    }

    #[test]
    fn debug_output_hides_tokens_and_wrapped_keys() {
        let token = LoadToken::new(0x0123_4567_89ab_cdef);
        assert_eq!(format!("{token:?}"), "LoadToken(..)");
        let wrapped = WrappedKey::new(Bytes::from_static(b"secret")).unwrap();
        assert_eq!(format!("{wrapped:?}"), "WrappedKey(6 bytes)");
    }

    #[test]
    fn purposes_match_the_documented_values() {
        assert_eq!(Purpose::ALL.map(Purpose::as_u8), [1, 2]);
    }
}
