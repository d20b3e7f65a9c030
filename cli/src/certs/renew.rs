//! `certs renew`: signs the certificates in a directory again, with the same names and keys.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use elastickv_sys::files::{Files, SystemFiles};
use elastickv_sys::private_files::OthersAccess;
use elastickv_tls::CertificateNames;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::{Pem, parse_x509_pem};

use super::args::RenewArgs;
use super::issue::{Authority, client_params, node_params, read_key, read_text, unusable, valid_until};
use super::reports::RenewReport;
use crate::client::Session;
use crate::error::{CliError, Code, Warning};
use crate::local_files;
use crate::output::amounts::utc;
use crate::report::CommandOutput;
use crate::runner::{CommandResult, file_error};

pub fn run(session: &Session, args: &RenewArgs) -> CommandResult<RenewReport> {
    let (authority, now_ms) = (Authority::load(&args.dir)?, session.unix_ms());
    let authority_file = args.dir.join("ca.crt");
    let authority_pem = read_pem(&authority_file)?;
    let issuer = parse(&authority_file, &authority_pem)?;
    let authority_ends = read_names(&authority_file, &authority_pem)?.not_after_ms;
    if authority_ends < valid_until(args.days, now_ms) {
        let text = format!("the CA expires at {}; no certificate works after that", utc(authority_ends));
        session.warn(Warning::new(Code::CertificateEnds, text));
    }
    // Sign all certificates first, so that an unusable file changes nothing.
    let mut renewed = Vec::new();
    for file in find_certificates(&args.dir) {
        let pem = read_pem(&file)?;
        let (certificate, names) = (parse(&file, &pem)?, read_names(&file, &pem)?);
        if certificate.is_ca() || certificate.issuer() != issuer.subject() {
            continue;
        }
        let params = match &names.node {
            Some(uri) => node_params(uri, &hosts(&certificate), args.days, now_ms)?,
            None => client_params(&names.common.unwrap_or_default(), args.days, now_ms),
        };
        renewed.push((authority.sign(params, &read_key(&file.with_extension("key"))?)?, file));
    }
    if renewed.is_empty() {
        let text = format!("{} contains no certificate of its CA with a key", args.dir.display());
        return Err(CliError::new(Code::BadCredentials, text).hint("pass the directory of the CA with --dir"));
    }
    session.preview(renewed.iter().map(|(_, file)| format!("{} is replaced", file.display())))?;
    for (pem, file) in &renewed {
        local_files::replace_public(file, pem.as_bytes()).map_err(file_error(file.display()))?;
    }
    let files = renewed.iter().map(|(_, file)| file.display().to_string()).collect();
    Ok(CommandOutput::changed(RenewReport { valid_until: utc(valid_until(args.days, now_ms)), files }, true))
}

/// The certificates that have a key, in the directory itself and in the bundles of `cluster init`.
fn find_certificates(dir: &Path) -> Vec<PathBuf> {
    let list = |dir: PathBuf| SystemFiles.list(&dir).into_iter().flatten().map(move |name| dir.join(name));
    let files = list(dir.to_owned()).chain(list(dir.join("nodes")).flat_map(list));
    let is_wanted = |file: &PathBuf| {
        file.extension().is_some_and(|it| it == "crt") && local_files::exists(&file.with_extension("key"))
    };
    let mut found: Vec<_> = files.filter(is_wanted).collect();
    found.sort();
    found
}

fn read_pem(file: &Path) -> Result<Pem, CliError> {
    let text = read_text(file, OthersAccess::Read)?;
    parse_x509_pem(text.as_bytes())
        .map(|(_, pem)| pem)
        .map_err(|_| unusable(file, "it contains no certificate"))
}

fn parse<'a>(file: &Path, pem: &'a Pem) -> Result<X509Certificate<'a>, CliError> {
    pem.parse_x509().map_err(|error| unusable(file, error))
}

fn read_names(file: &Path, pem: &Pem) -> Result<CertificateNames, CliError> {
    CertificateNames::read(&pem.contents).map_err(|error| unusable(file, error))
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
