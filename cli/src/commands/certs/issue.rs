//! Creates a certificate authority (CA), and certificates that the CA signs.

use std::path::Path;
use std::time::Duration;

use elastickv_sys::private_files::{self, OthersAccess};
use elastickv_tls::NodeUri;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType, date_time_ymd,
};

use super::{check_name, make_files, report};
use crate::args::certs::{CaArgs, ClientCertificateArgs, NodeCertificateArgs};
use crate::error::{CliError, Code};
use crate::model::{Credential, CredentialReport, utc};

const MAX_FILE_BYTES: u64 = 1 << 20;
const DAY: Duration = Duration::from_secs(86_400);
/// A certificate becomes valid this long before its creation, because the clocks of other machines may be behind.
const BACKDATING: Duration = Duration::from_secs(3600);

pub fn authority(args: &CaArgs, now_ms: u64) -> Result<CredentialReport, CliError> {
    let mut params = params(&args.name, args.days, now_ms);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().map_err(creation_error)?;
    let certificate = params.self_signed(&key).map_err(creation_error)?;
    let files = write_pair(&args.dir, "ca", certificate.pem(), &key)?;
    Ok(issued(Credential::Authority, &args.name, files, args.days, now_ms))
}

pub fn node(args: &NodeCertificateArgs, now_ms: u64) -> Result<CredentialReport, CliError> {
    let mut params = params(args.name.as_str(), args.days, now_ms);
    let text = |text: &str| text.try_into().map_err(creation_error);
    let uri = NodeUri { cluster: args.cluster_name.clone(), name: args.name.clone() };
    params.subject_alt_names = vec![SanType::URI(text(&uri.to_string())?)];
    for host in &args.host {
        params.subject_alt_names.push(match host.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(text(host_name(host)?)?),
        });
    }
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let files = sign(&args.dir, args.name.as_str(), params)?;
    Ok(issued(Credential::Node, args.name.as_str(), files, args.days, now_ms))
}

pub fn client(args: &ClientCertificateArgs, now_ms: u64) -> Result<CredentialReport, CliError> {
    check_name(&args.name)?;
    let mut params = params(&args.name, args.days, now_ms);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let files = sign(&args.dir, &args.name, params)?;
    Ok(CredentialReport {
        access_list: Some("certificates"),
        access_entry: Some(format!("- name: {}\n  roles: [read]", args.name)),
        ..issued(Credential::Client, &args.name, files, args.days, now_ms)
    })
}

fn host_name(host: &str) -> Result<&str, CliError> {
    let plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '.' | '_');
    match !host.is_empty() && host.len() <= 253 && host.chars().all(plain) {
        true => Ok(host),
        false => Err(CliError::new(Code::BadName, format!("{host:?} is not a host name or an address"))
            .hint("elastickv-admin certs node --help")),
    }
}

fn params(common_name: &str, days: u32, now_ms: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(now_ms);
    params.not_before = now - BACKDATING;
    params.not_after = now + DAY * days;
    params.use_authority_key_identifier_extension = true;
    params
}

fn issued(kind: Credential, name: &str, files: Vec<String>, days: u32, now_ms: u64) -> CredentialReport {
    let span = u64::try_from((DAY * days).as_millis()).unwrap_or(u64::MAX);
    let valid_until = Some(utc(now_ms.saturating_add(span)));
    CredentialReport { valid_until, ..report(kind, name, files) }
}

/// Creates a certificate and signs it with the CA in `dir`.
fn sign(dir: &Path, name: &str, mut params: CertificateParams) -> Result<Vec<String>, CliError> {
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let (certificate, key) = (dir.join("ca.crt"), dir.join("ca.key"));
    let unusable = |path: &Path, cause: &dyn std::fmt::Display| {
        CliError::new(Code::BadCredentials, format!("{}: {cause}", path.display()))
            .hint(format!("elastickv-admin certs ca --dir {}", dir.display()))
    };
    let text = |path: &Path, others| {
        let bytes =
            private_files::read(path, others, MAX_FILE_BYTES).map_err(|error| unusable(path, &error))?;
        String::from_utf8(bytes).map_err(|error| unusable(path, &error))
    };
    let signing =
        KeyPair::from_pem(&text(&key, OthersAccess::Nothing)?).map_err(|error| unusable(&key, &error))?;
    let authority = Issuer::from_ca_cert_pem(&text(&certificate, OthersAccess::Read)?, signing)
        .map_err(|error| unusable(&certificate, &error))?;
    let own_key = KeyPair::generate().map_err(creation_error)?;
    let issued = params.signed_by(&own_key, &authority).map_err(creation_error)?;
    write_pair(dir, name, issued.pem(), &own_key)
}

fn write_pair(dir: &Path, name: &str, certificate: String, key: &KeyPair) -> Result<Vec<String>, CliError> {
    let key = (format!("{name}.key"), key.serialize_pem(), OthersAccess::Nothing);
    make_files(dir, &[key, (format!("{name}.crt"), certificate, OthersAccess::Read)])
}

fn creation_error(error: impl std::fmt::Display) -> CliError {
    CliError::new(Code::Unexpected, format!("cannot create a certificate: {error}"))
}
