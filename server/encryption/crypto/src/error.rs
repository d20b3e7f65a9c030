//! Why a key, a nonce or an envelope was refused. No variant contains key bytes or user data.

use elastickv_types::{KeyId, Purpose};

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CryptoError {
    /// The first byte names an unknown cipher. A newer release may support it.
    #[error("an envelope has version {found:#04x}, which this version does not support")]
    EnvelopeVersion { found: u8 },
    #[error("an envelope has reserved flags set: {found:#04x}")]
    EnvelopeFlags { found: u8 },
    #[error("{len} bytes are too few for an envelope")]
    ShortEnvelope { len: usize },
    #[error("an envelope has key id 0, which is invalid")]
    NoKey,
    /// The caller used the wrong key; the envelope may be intact.
    #[error("an envelope was encrypted with key {found}, not with {asked}")]
    OtherKey { asked: KeyId, found: KeyId },
    /// The envelope was altered, moved to another place, or decrypted with the wrong context.
    #[error("cannot authenticate data that was encrypted under key {key}")]
    Integrity { key: KeyId },
    /// The envelope is authentic, but its content is invalid. This indicates a bug in the writer, not a disk error.
    #[error("cannot decompress data that was encrypted under key {key}")]
    Decompression { key: KeyId },
    #[error("{len} bytes exceed the limit of {limit} for one envelope")]
    TooLong { len: usize, limit: usize },
    /// This process has used all nonces of the current local epoch for this key. The next epoch has new nonces.
    #[error("this process has used all its nonces under key {key}")]
    NoncesExhausted { key: KeyId },
    #[error("a nonce for key {created_for} was used with key {key}")]
    ForeignNonce { created_for: KeyId, key: KeyId },
    #[error("key {key} is a {found} key, not a {asked} key")]
    OtherPurpose { key: KeyId, asked: Purpose, found: Purpose },
    /// The key is damaged, or it was wrapped with another wrapping key or for another purpose.
    #[error("{purpose} key {key} cannot be unwrapped")]
    Wrapping { key: KeyId, purpose: Purpose },
}

pub type Result<T, E = CryptoError> = std::result::Result<T, E>;
