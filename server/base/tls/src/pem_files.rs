//! Reads certificates, keys and certificate authorities from PEM files.

use std::path::{Path, PathBuf};

use elastickv_sys::private_files::{self, OthersAccess};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use crate::TlsError;

pub(crate) const MAX_FILE_BYTES: u64 = 1 << 20;

/// The paths of the PEM files. If the certificate file contains a chain, the node's own certificate must come first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificatePaths {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub authority: PathBuf,
    /// The certificate and the key of the client ports, if they have their own. Any authority may have issued it.
    pub client_ports: Option<(PathBuf, PathBuf)>,
}

/// The content of the files, to detect changes.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("PemContents(..)")]
pub(crate) struct PemContents {
    pub certificate: Vec<u8>,
    pub key: Zeroizing<Vec<u8>>,
    pub authority: Vec<u8>,
    pub client_ports: Option<(Vec<u8>, Zeroizing<Vec<u8>>)>,
}

impl PemContents {
    pub fn read(paths: &CertificatePaths) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: read(&paths.certificate, OthersAccess::Read)?,
            key: Zeroizing::new(read(&paths.key, OthersAccess::Nothing)?),
            authority: read(&paths.authority, OthersAccess::Read)?,
            client_ports: match &paths.client_ports {
                Some((certificate, key)) => {
                    Some((read(certificate, OthersAccess::Read)?, read(key, OthersAccess::Nothing)?.into()))
                }
                None => None,
            },
        })
    }
}

pub(crate) fn read(path: &Path, others: OthersAccess) -> Result<Vec<u8>, TlsError> {
    private_files::read(path, others, MAX_FILE_BYTES)
        .map_err(|cause| TlsError::File { path: path.to_owned(), cause })
}

pub(crate) fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(TlsError::MissingPem { path: path.to_owned(), what: "certificate" }),
    }
}

pub(crate) fn key(path: &Path, pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem)
        .map_err(|_| TlsError::MissingPem { path: path.to_owned(), what: "private key" })
}

pub(crate) fn roots(path: &Path, pem: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path, pem)? {
        roots.add(certificate).map_err(|error| TlsError::certificate(path, error))?;
    }
    Ok(roots)
}
