//! A test certificate authority (CA). It issues valid and invalid certificates, and writes the server's access file.

use std::ffi::OsString;
use std::fs;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use elastickv_tls::{Dialer, NodeUri};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

/// The client identity that has all roles.
pub const OWNER: &str = "owner";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

#[derive(Clone, Debug)]
pub struct CertificateSpec {
    pub name: String,
    /// The cluster of a node; `None` for a client.
    pub cluster: Option<&'static str>,
    /// Validity period, in seconds relative to now.
    pub valid: Range<i64>,
}

const HOUR: i64 = 3600;
/// For the CA, the owner and the client ports, so that `doctor` does not warn about them.
const LONG_VALIDITY: Range<i64> = -HOUR..1000 * 24 * HOUR;

impl CertificateSpec {
    pub fn node(name: &str) -> Self {
        Self { name: name.to_owned(), cluster: Some("test"), valid: -HOUR..HOUR }
    }

    pub fn client(name: &str) -> Self {
        Self { name: name.to_owned(), cluster: None, valid: -HOUR..HOUR }
    }

    pub fn valid(self, valid: Range<i64>) -> Self {
        Self { valid, ..self }
    }
}

#[derive(Debug)]
pub struct TestCa {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    owner: CertificateFiles,
}

impl TestCa {
    /// Create a CA in `dir`, with an access file that lists only [`OWNER`].
    pub fn new(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let key = KeyPair::generate()?;
        let mut params = params(&CertificateSpec::client("authority").valid(LONG_VALIDITY));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key)?;
        fs::write(dir.join("ca.crt"), certificate.pem())?;
        let owner = CertificateFiles { certificate: dir.join("owner.crt"), key: dir.join("owner.key") };
        let authority = Self { dir: dir.to_owned(), issuer: Issuer::new(params, key), owner };
        authority.issue(OWNER, &CertificateSpec::client(OWNER).valid(LONG_VALIDITY))?;
        authority.allow("")?;
        Ok(authority)
    }

    /// Write the certificate and the key of the CA, as `certs ca` does.
    pub fn export(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir)?;
        fs::copy(self.certificate(), dir.join("ca.crt"))?;
        let key = dir.join("ca.key");
        fs::write(&key, self.issuer.key().serialize_pem())?;
        Ok(fs::set_permissions(key, std::os::unix::fs::PermissionsExt::from_mode(0o600))?)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn certificate(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    pub fn owner(&self) -> &CertificateFiles {
        &self.owner
    }

    /// Issue a certificate and write it to `file.crt` and `file.key`. Existing files are replaced, the key file first.
    pub fn issue(&self, file: &str, spec: &CertificateSpec) -> Result<CertificateFiles> {
        let mut params = params(spec);
        if let Some(cluster) = spec.cluster {
            let uri = NodeUri { cluster: cluster.parse()?, name: spec.name.parse()? }.to_string();
            params.subject_alt_names = vec![
                SanType::IpAddress(Ipv4Addr::LOCALHOST.into()),
                SanType::DnsName("localhost".try_into()?),
                SanType::URI(uri.as_str().try_into()?),
            ];
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        self.sign(file, &params)
    }

    /// Issue a server certificate for host names or IP addresses, as a public CA does. It does not identify a node.
    pub fn issue_for_hosts(&self, file: &str, hosts: &[&str]) -> Result<CertificateFiles> {
        let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
        let mut params = params(&CertificateSpec { valid: LONG_VALIDITY, ..CertificateSpec::client(file) });
        params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        // Python 3.13 requires this extension, and the key usage of the CA.
        params.use_authority_key_identifier_extension = true;
        self.sign(file, &params)
    }

    fn sign(&self, file: &str, params: &CertificateParams) -> Result<CertificateFiles> {
        let key = KeyPair::generate()?;
        let issued = params.signed_by(&key, &self.issuer)?;
        let pair = CertificateFiles {
            certificate: self.dir.join(format!("{file}.crt")),
            key: self.dir.join(format!("{file}.key")),
        };
        replace_file(&pair.key, key.serialize_pem().as_bytes())?;
        replace_file(&pair.certificate, issued.pem().as_bytes())?;
        Ok(pair)
    }

    pub fn access_file(&self) -> PathBuf {
        self.dir.join("access.yaml")
    }

    /// Replace the access file. The new file contains [`OWNER`], followed by `entries`.
    pub fn allow(&self, entries: &str) -> Result<()> {
        let owner = format!("{{ name: {OWNER}, roles: [read, write, operate, admin] }}");
        replace_file(&self.access_file(), format!("certificates:\n  - {owner}\n{entries}").as_bytes())
    }

    /// The TLS and access control flags of a server that uses this certificate.
    pub fn arguments(&self, identity: &CertificateFiles) -> Vec<OsString> {
        let files = [
            ("tls-cert", &identity.certificate),
            ("tls-key", &identity.key),
            ("tls-ca", &self.certificate()),
            ("access-file", &self.access_file()),
        ];
        files.iter().map(|(name, file)| format!("--{name}={}", file.display()).into()).collect()
    }

    pub fn dialer(&self, identity: Option<&CertificateFiles>) -> Result<Dialer> {
        let identity = identity.map(|pair| (pair.certificate.as_path(), pair.key.as_path()));
        Ok(Dialer::load(&self.certificate(), identity, None)?)
    }

    /// The TLS configuration for the server's HTTP listener.
    pub fn http_client_config(&self, identity: Option<&CertificateFiles>) -> Result<Arc<ClientConfig>> {
        http_client_config(&self.certificate(), identity)
    }
}

fn params(spec: &CertificateSpec) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, spec.name.as_str());
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let at = |offset: i64| date_time_ymd(1970, 1, 1) + Duration::from_secs(now.saturating_add_signed(offset));
    (params.not_before, params.not_after) = (at(spec.valid.start), at(spec.valid.end));
    params
}

/// Replace a file atomically. Only its owner can read it.
pub fn replace_file(path: &Path, bytes: &[u8]) -> Result<()> {
    let temporary = path.with_added_extension("new");
    fs::write(&temporary, bytes)?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600))?;
    Ok(fs::rename(&temporary, path)?)
}

pub fn http_client_config(
    authority: &Path,
    identity: Option<&CertificateFiles>,
) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority)?)?;
    let builder =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
    Ok(Arc::new(match identity {
        None => builder.with_no_client_auth(),
        Some(pair) => {
            let chain = vec![CertificateDer::from_pem_file(&pair.certificate)?];
            let key = PrivateKeyDer::from_pem_file(&pair.key)?;
            builder.with_client_auth_cert(chain, key)?
        }
    }))
}
