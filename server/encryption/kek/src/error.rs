//! Errors of wrapping keys. They never contain key bytes. They also never quote invalid input, because an operator may
//! have entered a secret by mistake.

use std::io;
use std::path::PathBuf;

use elastickv_types::{KeyId, Purpose};

use crate::kms::{KmsError, KmsProblem, KmsService, KmsUri};

const SUPPORTED_URIS: &str =
    "file:/path, env:NAME, aws-kms://, gcp-kms://, vault-transit://, azure-kv:// or pkcs11:";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KekError {
    #[error("invalid KEK location: {0}")]
    Uri(InvalidKekUri),
    #[error("{path} is not a valid KEK: {reason}", path = path.display())]
    File { path: PathBuf, reason: InvalidKeyFile },
    /// An I/O error. Its kind tells whether a retry may help.
    #[error("{doing} {path}: {text}", path = path.display())]
    Io { doing: &'static str, path: PathBuf, kind: io::ErrorKind, text: String },
    #[error("the environment variable {name} is not a valid KEK: {reason}")]
    Environment { name: String, reason: InvalidKeyText },
    /// The data key was wrapped with another KEK or for another purpose. This error also reports a wrong unwrapped key.
    #[error("this KEK cannot unwrap {purpose} key {key}")]
    Mismatch { key: KeyId, purpose: Purpose },
    /// The provider did not answer in time. The key may be fine.
    #[error("{provider} did not answer in time")]
    Deadline { provider: String },
    /// The provider is unreachable or overloaded.
    #[error("{provider} is currently unavailable: {reason}")]
    Unavailable { provider: String, reason: String },
    #[error("{uri}: {error}")]
    Kms { uri: KmsUri, error: KmsError },
}

/// Why a text is not a valid location of a wrapping key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKekUri {
    #[error("expected {}", SUPPORTED_URIS)]
    NoScheme,
    #[error("unknown scheme; expected {}", SUPPORTED_URIS)]
    UnknownScheme,
    #[error("a file needs an absolute path, without host, user, query or fragment")]
    Path,
    #[error(
        "the name of a variable has at most 40 letters, digits and underscores, and does not start with a \
         digit"
    )]
    Variable,
    #[error("expected {}", .0.uri_template())]
    Kms(KmsService),
    #[error("pin-value would show the PIN to other users in the process list; use pin-source=/FILE")]
    PinValue,
}

/// Why a file is not accepted as a wrapping key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKeyFile {
    #[error("it is a directory")]
    Directory,
    #[error("it is a pipe")]
    Pipe,
    #[error("it is a device")]
    Device,
    #[error("it is not a regular file")]
    Kind,
    #[error("other users can access it (mode {mode:04o}); set its mode to 0600 or 0400")]
    Mode { mode: u32 },
    #[error("it belongs to user {owner}, but this process runs as user {expected}")]
    Owner { owner: u32, expected: u32 },
    #[error("it has {len} bytes instead of {expected}", expected = elastickv_crypto::WrappingKey::BYTES)]
    Length { len: u64 },
    #[error("it contains only zeros")]
    Zero,
}

/// Why a text is not accepted as a wrapping key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKeyText {
    #[error("it is not set")]
    Missing,
    #[error("it is neither 64 hexadecimal digits nor 32 bytes in Base64")]
    Malformed,
    #[error("it contains only zeros")]
    Zero,
}

impl KekError {
    /// Chooses the error to report if both the current KEK (`self`) and the previous KEK have failed. A temporary error
    /// has the highest priority, because a retry may succeed. A mismatch has the lowest priority, because it only shows
    /// that one of the two KEKs is not the correct KEK.
    pub fn or_previous(self, previous: Self) -> Self {
        let rank = |error: &Self| (error.is_transient(), !matches!(error, Self::Mismatch { .. }));
        if rank(&previous) > rank(&self) { previous } else { self }
    }

    pub(crate) fn io(doing: &'static str, path: &std::path::Path, error: &io::Error) -> Self {
        Self::Io { doing, path: path.to_owned(), kind: error.kind(), text: error.to_string() }
    }

    /// Whether the KMS says that the owner of the key has withdrawn it. A missing permission or an unknown key does not
    /// count, because expired credentials and a wrong endpoint can look the same.
    pub fn is_revocation(&self) -> bool {
        matches!(self, Self::Kms { error, .. } if matches!(error.problem, KmsProblem::KeyDisabled | KmsProblem::KeyDeleted))
    }

    /// Whether a retry may succeed without any change by an operator.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Deadline { .. } | Self::Unavailable { .. } => true,
            Self::Kms { error, .. } => error.problem.is_transient(),
            Self::Io { kind, .. } => !matches!(
                kind,
                io::ErrorKind::NotFound
                    | io::ErrorKind::PermissionDenied
                    | io::ErrorKind::AlreadyExists
                    | io::ErrorKind::NotADirectory
                    | io::ErrorKind::InvalidInput
            ),
            Self::Uri(_) | Self::File { .. } | Self::Environment { .. } | Self::Mismatch { .. } => false,
        }
    }
}

pub type Result<T, E = KekError> = std::result::Result<T, E>;
