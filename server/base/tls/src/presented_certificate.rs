//! The certificate that a client presented. It is kept as long as the connection is open.
//!
//! The handshake verified the certificate against the authorities that were trusted at that time. An
//! authority may be removed later, for example because its key was compromised. The certificate is therefore
//! verified again whenever the certificate files are replaced.

use std::sync::atomic::{AtomicU64, Ordering};

use rustls::pki_types::CertificateDer;

use crate::{CertificateNames, ReloadingCertificates};

#[derive(Debug)]
pub struct PresentedCertificate {
    pub names: CertificateNames,
    /// The certificate and the intermediates.
    chain: Vec<CertificateDer<'static>>,
    /// The version of the files with which the certificate was last verified.
    verified_generation: AtomicU64,
}

impl PresentedCertificate {
    /// Reads the chain from a handshake. `generation` is the version of the certificate files. Read it before the
    /// handshake, so that it is never newer than the files that the handshake used.
    pub fn read(chain: &[CertificateDer<'_>], generation: u64) -> Result<Option<Self>, String> {
        let Some(own) = chain.first() else { return Ok(None) };
        let chain = chain.iter().map(|certificate| certificate.clone().into_owned()).collect();
        Ok(Some(Self {
            names: CertificateNames::read(own)?,
            chain,
            verified_generation: AtomicU64::new(generation),
        }))
    }

    pub fn is_accepted_by(&self, certificates: &ReloadingCertificates, now_ms: u64) -> bool {
        // Read the generation first. If the files change after that, the next call verifies the certificate again.
        let generation = certificates.generation();
        if self.verified_generation.load(Ordering::Relaxed) == generation {
            return true;
        }
        let accepted = certificates.accepts(&self.chain, now_ms);
        if accepted {
            self.verified_generation.store(generation, Ordering::Relaxed);
        }
        accepted
    }
}
