//! Creates a certificate authority (CA), and certificates that the CA signs.

use std::path::Path;
use std::time::Duration;

use elastickv_sys::private_files::{self, OthersAccess};
use elastickv_sys::random::SystemRandom;
use elastickv_tls::NodeUri;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PublicKeyData, SanType, date_time_ymd,
};

use super::args::{CaArgs, ClientCertificateArgs, NodeCertificateArgs};
use super::reports::{Credential, CredentialReport};
use super::{check_name, make_files, report};
use crate::args::ConsentArgs;
use crate::error::{CliError, Code};
use crate::output::amounts::utc;

const MAX_FILE_BYTES: u64 = 1 << 20;
pub(super) const DAY: Duration = Duration::from_hours(24);
/// A certificate becomes valid this long before its creation, because the clocks of other machines may be behind.
const BACKDATING: Duration = Duration::from_hours(1);

pub fn authority(args: &CaArgs, now_ms: u64) -> Result<CredentialReport, CliError> {
    let mut params = params(&args.name, DAY * args.days, now_ms);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().map_err(creation_error)?;
    let certificate = params.self_signed(&key).map_err(creation_error)?;
    let files = write_pair(args.consent, &args.dir, "ca", certificate.pem(), &key)?;
    Ok(issued(Credential::Authority, &args.name, files, args.days, now_ms))
}

/// Writes the files `NAME.crt` and `NAME.key` into the given directory.
pub fn node(
    args: &NodeCertificateArgs,
    (dir, name): (&Path, &str),
    now_ms: u64,
) -> Result<CredentialReport, CliError> {
    let uri = NodeUri { cluster: args.cluster_name.clone(), name: args.name.clone() };
    let params = node_params(&uri, &args.host, DAY * args.days, now_ms)?;
    let files = Authority::load(&args.dir)?.issue(args.consent, params, dir, name)?;
    Ok(issued(Credential::Node, args.name.as_str(), files, args.days, now_ms))
}

pub(super) fn node_params(
    uri: &NodeUri,
    hosts: &[String],
    lifetime: Duration,
    now_ms: u64,
) -> Result<CertificateParams, CliError> {
    let mut params = params(uri.name.as_str(), lifetime, now_ms);
    let text = |text: &str| text.try_into().map_err(creation_error);
    params.subject_alt_names = vec![SanType::URI(text(&uri.to_string())?)];
    for host in hosts {
        params.subject_alt_names.push(match host.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(text(host_name(host)?)?),
        });
    }
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

pub(super) fn client_params(name: &str, lifetime: Duration, now_ms: u64) -> CertificateParams {
    let mut params = params(name, lifetime, now_ms);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params
}

pub fn client(args: &ClientCertificateArgs, now_ms: u64) -> Result<CredentialReport, CliError> {
    check_name(&args.name)?;
    let params = client_params(&args.name, DAY * args.days, now_ms);
    let files = Authority::load(&args.dir)?.issue(args.consent, params, &args.dir, &args.name)?;
    Ok(CredentialReport {
        access_list: Some("certificates"),
        access_entry: Some(format!("- name: {}\n  roles: [read]", args.name)),
        ..issued(Credential::Client, &args.name, files, args.days, now_ms)
    })
}

fn host_name(host: &str) -> Result<&str, CliError> {
    let plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '.' | '_');
    // A wildcard covers the buckets of an S3 domain.
    let name = host.trim_prefix("*.");
    match !name.is_empty() && host.len() <= 253 && name.chars().all(plain) {
        true => Ok(host),
        false => Err(CliError::new(Code::BadName, format!("{host:?} is not a host name or an address"))
            .hint("elastickv-admin certs node --help")),
    }
}

fn params(common_name: &str, lifetime: Duration, now_ms: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(now_ms);
    params.not_before = now - BACKDATING;
    params.not_after = now + lifetime;
    params.use_authority_key_identifier_extension = true;
    params
}

pub(super) fn valid_until(lifetime: Duration, now_ms: u64) -> u64 {
    now_ms.saturating_add(elastickv_types::millis(lifetime))
}

fn issued(kind: Credential, name: &str, files: Vec<String>, days: u32, now_ms: u64) -> CredentialReport {
    CredentialReport { valid_until: Some(utc(valid_until(DAY * days, now_ms))), ..report(kind, name, files) }
}

pub(super) fn unusable(path: &Path, cause: impl std::fmt::Display) -> CliError {
    CliError::new(Code::BadCredentials, format!("{}: {cause}", path.display()))
}

pub(super) fn read_text(path: &Path, others: OthersAccess) -> Result<String, CliError> {
    let bytes = private_files::read(path, others, MAX_FILE_BYTES).map_err(|error| unusable(path, error))?;
    String::from_utf8(bytes).map_err(|error| unusable(path, error))
}

fn read_key(path: &Path) -> Result<KeyPair, CliError> {
    KeyPair::from_pem(&read_text(path, OthersAccess::Nothing)?).map_err(|error| unusable(path, error))
}

pub(crate) struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    pub fn load(dir: &Path) -> Result<Self, CliError> {
        let path = dir.join("ca.crt");
        let read = || Ok((read_key(&dir.join("ca.key"))?, read_text(&path, OthersAccess::Read)?));
        let (key, pem) = read().map_err(|error: CliError| {
            error.hint(format!("elastickv-admin certs ca --dir {}", dir.display()))
        })?;
        // The certificates of another key would replace the working ones.
        let (_, block) =
            x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|error| unusable(&path, error))?;
        let certificate = block.parse_x509().map_err(|error| unusable(&path, error))?;
        if *certificate.public_key().subject_public_key.data != *key.der_bytes() {
            let error = unusable(&dir.join("ca.key"), "it is not the key of ca.crt");
            return Err(error.hint("put the right ca.key into the directory"));
        }
        Issuer::from_ca_cert_pem(&pem, key).map(Self).map_err(|error| unusable(&path, error))
    }

    /// Returns the certificate as PEM.
    pub fn sign(&self, mut params: CertificateParams, key: &impl PublicKeyData) -> Result<String, CliError> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // By default, the serial number depends only on the key, so a renewal would repeat it.
        params.serial_number = Some(SystemRandom::shared().bytes16().to_vec().into());
        Ok(params.signed_by(key, &self.0).map_err(creation_error)?.pem())
    }

    fn issue(
        &self,
        consent: ConsentArgs,
        params: CertificateParams,
        dir: &Path,
        name: &str,
    ) -> Result<Vec<String>, CliError> {
        let key = KeyPair::generate().map_err(creation_error)?;
        write_pair(consent, dir, name, self.sign(params, &key)?, &key)
    }
}

fn write_pair(
    consent: ConsentArgs,
    dir: &Path,
    name: &str,
    certificate: String,
    key: &KeyPair,
) -> Result<Vec<String>, CliError> {
    let key = (format!("{name}.key"), key.serialize_pem(), OthersAccess::Nothing);
    make_files(consent, dir, &[key, (format!("{name}.crt"), certificate, OthersAccess::Read)])
}

fn creation_error(error: impl std::fmt::Display) -> CliError {
    CliError::new(Code::Unexpected, format!("cannot create a certificate: {error}"))
}
