//! Signs a certificate again, with the same names and the same public key.
//!
//! The old certificate serves as the signing request. The signature of the CA on it proves that its names belong to its
//! key, so a node cannot ask for other names.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use elastickv_sys::private_files::OthersAccess;
use elastickv_tls::{CertificateNames, NodeUri};
use rcgen::SubjectPublicKeyInfo;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;

use super::issue::{Authority, client_params, node_params, read_text, unusable, valid_until};
use crate::error::{CliError, Code};

/// What a renewal keeps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateSubject {
    pub node: Option<NodeUri>,
    common_name: String,
    hosts: Vec<String>,
    public_key: Vec<u8>,
}

pub struct Renewer {
    authority: Authority,
    /// The certificate of the CA, in DER format.
    issuer: Vec<u8>,
    pub authority_ends_ms: u64,
    lifetime: Duration,
    now_ms: u64,
}

impl Renewer {
    pub fn load(dir: &Path, lifetime: Duration, now_ms: u64) -> Result<Self, CliError> {
        let hint = "pass the directory of the CA with --dir; if another tool, such as cert-manager, issues the \
                    certificates, renew them there";
        let authority = Authority::load(dir).map_err(|error| error.hint(hint))?;
        let file = dir.join("ca.crt");
        let issuer = read_certificate(&file)?;
        let names = CertificateNames::read(&issuer).map_err(|error| unusable(&file, error))?;
        Ok(Self { authority, issuer, authority_ends_ms: names.not_after_ms, lifetime, now_ms })
    }

    pub fn valid_until_ms(&self) -> u64 {
        valid_until(self.lifetime, self.now_ms)
    }

    /// `None` unless this CA has signed the certificate for a node or a client.
    pub fn subject_of(&self, der: &[u8]) -> Option<CertificateSubject> {
        let (_, issuer) = X509Certificate::from_der(&self.issuer).ok()?;
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        certificate.verify_signature(Some(issuer.public_key())).ok()?;
        let names = CertificateNames::read(der).ok().filter(|_| !certificate.is_ca())?;
        Some(CertificateSubject {
            node: names.node,
            common_name: names.common.unwrap_or_default(),
            hosts: hosts(&certificate),
            public_key: certificate.public_key().raw.to_vec(),
        })
    }

    /// Returns the new certificate as PEM.
    pub fn sign(&self, subject: &CertificateSubject) -> Result<String, CliError> {
        let params = match &subject.node {
            Some(uri) => node_params(uri, &subject.hosts, self.lifetime, self.now_ms)?,
            None => client_params(&subject.common_name, self.lifetime, self.now_ms),
        };
        let key = SubjectPublicKeyInfo::from_der(&subject.public_key).map_err(|error| {
            CliError::new(Code::BadCredentials, format!("the key of {}: {error}", subject.common_name))
        })?;
        self.authority.sign(params, &key)
    }
}

/// Returns the first certificate of a file, in DER format.
pub fn read_certificate(file: &Path) -> Result<Vec<u8>, CliError> {
    let text = read_text(file, OthersAccess::Read)?;
    let (_, pem) =
        parse_x509_pem(text.as_bytes()).map_err(|_| unusable(file, "it contains no certificate"))?;
    pem.parse_x509().map_err(|error| unusable(file, error))?;
    Ok(pem.contents)
}

fn hosts(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(host) => Some(host.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let address = <[u8; 4]>::try_from(bytes)
                .map(IpAddr::from)
                .or(<[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    };
    names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certs::args::{CaArgs, ClientCertificateArgs};
    use crate::certs::issue;

    #[test]
    fn another_authority_with_the_same_name_renews_nothing() {
        const NOW: u64 = 1_800_000_000_000;
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [ours, theirs] = dirs.each_ref().map(|dir| {
            let args =
                CaArgs { dir: dir.path().into(), name: "ca".into(), days: 9, consent: Default::default() };
            issue::authority(&args, NOW).unwrap();
            Renewer::load(dir.path(), issue::DAY, NOW).unwrap()
        });
        let dir = dirs[0].path();
        let args = ClientCertificateArgs {
            name: "alice".into(),
            dir: dir.into(),
            days: 1,
            consent: Default::default(),
        };
        issue::client(&args, NOW).unwrap();
        let old = read_certificate(&dir.join("alice.crt")).unwrap();
        assert_eq!(theirs.subject_of(&old), None);
        assert_eq!(ours.subject_of(&ours.issuer), None);

        let subject = ours.subject_of(&old).unwrap();
        let (_, new) = parse_x509_pem(ours.sign(&subject).unwrap().as_bytes()).unwrap();
        assert_eq!(ours.subject_of(&new.contents), Some(subject));
    }
}
