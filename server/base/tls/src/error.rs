//! Errors in certificates and their files.

use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot use {}: {cause}", path.display())]
    File { path: PathBuf, cause: io::Error },
    #[error("{} contains no {what} in PEM format", path.display())]
    MissingPem { path: PathBuf, what: &'static str },
    #[error("invalid certificate in {}: {reason}", path.display())]
    Certificate { path: PathBuf, reason: String },
    #[error("{} and {} do not match: {reason}", certificate.display(), key.display())]
    KeyMismatch { certificate: PathBuf, key: PathBuf, reason: String },
    #[error("cannot replace {}, which may belong to another tool: {cause}", path.display())]
    NotReplaceable { path: PathBuf, cause: io::Error },
    #[error("the other TLS files of the node have changed, and it has not loaded them")]
    FilesChanged,
    #[error("{name:?} is not a valid server name")]
    ServerName { name: String },
    #[error("cannot set up TLS: {0}")]
    Setup(String),
}

impl TlsError {
    pub(crate) fn certificate(path: &Path, reason: impl ToString) -> Self {
        TlsError::Certificate { path: path.to_owned(), reason: reason.to_string() }
    }

    pub(crate) fn key_mismatch(certificate: &Path, key: &Path, error: rustls::Error) -> Self {
        let (certificate, key) = (certificate.to_owned(), key.to_owned());
        TlsError::KeyMismatch { certificate, key, reason: error.to_string() }
    }

    pub(crate) fn setup(error: impl ToString) -> Self {
        TlsError::Setup(error.to_string())
    }
}
