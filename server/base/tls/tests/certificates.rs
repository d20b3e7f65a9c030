//! Validation and replacement of a node's certificates.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a test makes its own files and may panic"
)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use elastickv_tls::{
    CertificateNames, CertificatePaths, PresentedCertificate, ReloadResult, ReloadingCertificates, TlsError,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
    date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// The Unix time at which all certificates become valid. They are valid for one hour.
const NOW: u64 = 1_800_000_000;
const HOUR: u64 = 3600;

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(1970, 1, 1) + Duration::from_secs(NOW);
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(NOW + HOUR);
    params
}

fn authority() -> Authority {
    let key = KeyPair::generate().unwrap();
    let mut params = params("authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Authority { pem: params.self_signed(&key).unwrap().pem(), issuer: Issuer::new(params, key) }
}

/// Issues a certificate with these URIs and key usages.
fn issue(authority: &Authority, uris: &[&str], uses: &[ExtendedKeyUsagePurpose]) -> (String, String) {
    issue_for(&KeyPair::generate().unwrap(), authority, uris, uses)
}

fn issue_for(
    key: &KeyPair,
    authority: &Authority,
    uris: &[&str],
    uses: &[ExtendedKeyUsagePurpose],
) -> (String, String) {
    let mut params = params("some one");
    params.subject_alt_names = uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())).collect();
    params.extended_key_usages = uses.to_vec();
    (params.signed_by(key, &authority.issuer).unwrap().pem(), key.serialize_pem())
}

const BOTH: [ExtendedKeyUsagePurpose; 2] =
    [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

fn node(authority: &Authority, name: &str) -> (String, String) {
    issue(authority, &[&format!("elastickv:node:demo/{name}")], &BOTH)
}

fn put(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

/// Writes the three files to a directory.
fn sources(dir: &Path, authority: &Authority, (certificate, key): &(String, String)) -> CertificatePaths {
    let sources = CertificatePaths {
        client_ports: None,
        certificate: dir.join("n1.crt"),
        key: dir.join("n1.key"),
        authority: dir.join("ca.crt"),
    };
    put(&sources.certificate, certificate);
    put(&sources.key, key);
    put(&sources.authority, &authority.pem);
    sources
}

fn load(sources: CertificatePaths, at: u64) -> Result<ReloadingCertificates, TlsError> {
    ReloadingCertificates::load(sources, "n1".parse().unwrap(), at * 1000)
}

#[test]
fn invalid_certificates_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, theirs) = (authority(), authority());
    let validate = |issued: &(String, String), at: u64| {
        load(sources(dir.path(), &ours, issued), at).map(|certificates| certificates.not_after_ms())
    };
    let good = node(&ours, "n1");
    assert_eq!(validate(&good, NOW).unwrap(), (NOW + HOUR) * 1000);
    let refused = |issued: &(String, String), at: u64| validate(issued, at).unwrap_err().to_string();
    assert!(refused(&good, NOW - 1).contains("not valid yet"), "{}", refused(&good, NOW - 1));
    assert!(refused(&good, NOW + HOUR + 1).contains("expired"));
    assert!(refused(&node(&ours, "n2"), NOW).contains("belongs to node n2, not to n1"));
    assert!(refused(&node(&theirs, "n1"), NOW).contains("n1.crt: "));
    assert!(refused(&issue(&ours, &[], &BOTH), NOW).contains("not a node certificate"));
    assert!(refused(&issue(&ours, &["elastickv:node:n1"], &BOTH), NOW).contains("CLUSTER/NAME"));
    for use_ in BOTH {
        assert!(
            refused(&issue(&ours, &["elastickv:node:demo/n1"], &[use_]), NOW).contains("invalid certificate")
        );
    }
    let two = issue(&ours, &["elastickv:node:demo/n1", "elastickv:node:demo/n2"], &BOTH);
    assert!(refused(&two, NOW).contains("several nodes"));
    let mixed = (good.0.clone(), node(&ours, "n1").1);
    assert!(matches!(validate(&mixed, NOW), Err(TlsError::KeyMismatch { .. })));
    let swapped = (good.1.clone(), good.0.clone());
    assert!(matches!(validate(&swapped, NOW), Err(TlsError::MissingPem { .. })));
}

#[test]
fn a_key_file_readable_by_others_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let ours = authority();
    let sources = sources(dir.path(), &ours, &node(&ours, "n1"));
    fs::set_permissions(&sources.key, fs::Permissions::from_mode(0o644)).unwrap();
    let refused = load(sources, NOW).unwrap_err().to_string();
    assert!(refused.contains("n1.key") && refused.contains("0644"), "{refused}");
}

#[test]
fn a_new_certificate_is_used_once_its_key_matches_and_errors_are_reported_once() {
    let dir = tempfile::tempdir().unwrap();
    let ours = authority();
    let (first, second) = (node(&ours, "n1"), node(&ours, "n1"));
    let files = sources(dir.path(), &ours, &first);
    let certificates = load(files.clone(), NOW).unwrap();
    // `reload` uses new content only after it has seen the same content twice.
    let reload = || match certificates.reload(NOW * 1000) {
        ReloadResult::Unchanged => certificates.reload(NOW * 1000),
        other => other,
    };
    assert!(matches!(reload(), ReloadResult::Unchanged));
    let before = certificates.grpc_config();
    put(&files.certificate, &second.0);
    assert!(matches!(reload(), ReloadResult::Rejected(TlsError::KeyMismatch { .. })));
    assert!(matches!(reload(), ReloadResult::Unchanged), "the error is reported once");
    assert!(std::sync::Arc::ptr_eq(&before, &certificates.grpc_config()), "the old files stay in use");
    put(&files.key, &second.1);
    assert!(matches!(reload(), ReloadResult::Replaced));
    assert!(!std::sync::Arc::ptr_eq(&before, &certificates.grpc_config()));
    assert_eq!(certificates.generation(), 1);
    sources(dir.path(), &ours, &issue(&ours, &["elastickv:node:other/n1"], &BOTH));
    assert!(matches!(reload(), ReloadResult::Rejected(error) if error.to_string().contains("cluster other")));
    sources(dir.path(), &ours, &second);
    fs::remove_file(&files.key).unwrap();
    assert!(matches!(reload(), ReloadResult::Rejected(TlsError::File { .. })));
    assert!(matches!(reload(), ReloadResult::Unchanged));
    put(&files.key, &second.1);
    assert!(matches!(reload(), ReloadResult::Unchanged));
    fs::remove_file(&files.key).unwrap();
    assert!(matches!(reload(), ReloadResult::Rejected(_)), "a new error after a recovery is reported");
}

#[test]
fn a_partially_written_list_of_authorities_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, other) = (authority(), authority());
    let files = sources(dir.path(), &ours, &node(&ours, "n1"));
    let certificates = load(files.clone(), NOW).unwrap();
    let both = format!("{}{}", ours.pem, other.pem);
    // A half-written file contains only the first certificate, so it looks like a valid list.
    for text in [&both, &format!("{}\n", ours.pem), &both] {
        put(&files.authority, text);
        assert!(matches!(certificates.reload(NOW * 1000), ReloadResult::Unchanged));
    }
    assert!(matches!(certificates.reload(NOW * 1000), ReloadResult::Replaced));
}

#[test]
fn presented_certificates_are_refused_once_their_authority_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, other) = (authority(), authority());
    let files = sources(dir.path(), &ours, &node(&ours, "n1"));
    let certificates = load(files.clone(), NOW).unwrap();
    let (old_client, new_client) = (node(&ours, "n2"), node(&other, "n2"));
    let present = |pem: &str| {
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().unwrap();
        PresentedCertificate::read(&chain, certificates.generation()).unwrap().unwrap()
    };
    let before = present(&old_client.0);
    assert!(before.is_accepted_by(&certificates, NOW * 1000));
    let replace = |path: &std::path::Path, text: &str| {
        put(path, text);
        drop(certificates.reload(NOW * 1000));
        certificates.reload(NOW * 1000)
    };
    let both = format!("{}{}", ours.pem, other.pem);
    assert!(matches!(replace(&files.authority, &both), ReloadResult::Replaced));
    assert!(before.is_accepted_by(&certificates, NOW * 1000), "an authority was added");
    let after = present(&new_client.0);
    let own = node(&other, "n1");
    put(&files.certificate, &own.0);
    put(&files.key, &own.1);
    assert!(matches!(replace(&files.authority, &other.pem), ReloadResult::Replaced));
    assert!(!before.is_accepted_by(&certificates, NOW * 1000), "its authority was removed");
    assert!(after.is_accepted_by(&certificates, NOW * 1000));
}

#[test]
fn a_node_installs_only_a_certificate_for_its_name_key_and_authority() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, theirs) = (authority(), authority());
    let first = node(&ours, "n1");
    let files = sources(dir.path(), &ours, &first);
    let certificates = load(files.clone(), NOW).unwrap();
    let key = KeyPair::from_pem(&first.1).unwrap();
    let renew = |authority, name| issue_for(&key, authority, &[&format!("elastickv:node:{name}")], &BOTH).0;
    let install = |pem: &str| certificates.install(pem.into(), NOW * 1000);
    let renewed = renew(&ours, "demo/n1");
    for refused in [
        renew(&theirs, "demo/n1"),
        renew(&ours, "demo/n2"),
        renew(&ours, "other/n1"),
        node(&ours, "n1").0,
        renewed.clone() + &"\n".repeat(1 << 20),
        String::new(),
    ] {
        assert!(install(&refused).is_err());
    }
    assert!(certificates.install(renewed.clone().into(), (NOW + HOUR + 1) * 1000).is_err());

    // An operator has begun to replace the key. The renewed certificate would not match it at the next start.
    put(&files.key, &node(&ours, "n1").1);
    assert!(matches!(install(&renewed), Err(TlsError::FilesChanged)));
    put(&files.key, &first.1);
    assert_eq!(fs::read_to_string(&files.certificate).unwrap(), first.0);
    assert_eq!(certificates.generation(), 0);

    install(&renewed).unwrap();
    assert_eq!(certificates.generation(), 1);
    assert_eq!(fs::read_to_string(&files.key).unwrap(), first.1);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    let expected = CertificateDer::from_pem_slice(renewed.as_bytes()).unwrap().to_vec();
    assert_eq!(certificates.own_certificate(), expected);
    assert_eq!(load(files, NOW).unwrap().own_certificate(), expected);
}

#[test]
fn a_node_leaves_the_files_of_other_tools_alone() {
    let dir = tempfile::tempdir().unwrap();
    let ours = authority();
    let first = node(&ours, "n1");
    let files = sources(dir.path(), &ours, &first);
    let certificates = load(files.clone(), NOW).unwrap();
    let (renewed, _) =
        issue_for(&KeyPair::from_pem(&first.1).unwrap(), &ours, &["elastickv:node:demo/n1"], &BOTH);
    let refusal = || certificates.install(renewed.clone().into(), NOW * 1000).unwrap_err().to_string();

    fs::set_permissions(&files.certificate, fs::Permissions::from_mode(0o400)).unwrap();
    assert!(refusal().ends_with("it is read-only"));
    let mounted = dir.path().join("mounted.crt");
    fs::rename(&files.certificate, &mounted).unwrap();
    std::os::unix::fs::symlink(&mounted, &files.certificate).unwrap();
    assert!(refusal().ends_with("it is a symbolic link"));
    assert_eq!(fs::read_to_string(&files.certificate).unwrap(), first.0);
}

#[test]
fn invalid_bytes_are_not_a_certificate() {
    for bytes in [&b""[..], b"\x30", b"\x30\x82\xff\xff", &[0x30; 4096]] {
        assert!(CertificateNames::read(bytes).is_err());
    }
}
