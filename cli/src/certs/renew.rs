//! `certs renew`: renews the files of a CA's directory, the caller's certificate and those of the nodes (ADR 120).
//!
//! The files are renewed even if no node answers, because a node that is down needs them.

use std::path::{Path, PathBuf};

use elastickv_proto::v1;
use elastickv_sys::files::{Files, SystemFiles};
use elastickv_sys::private_files::OthersAccess;
use elastickv_types::PeerAddress;
use futures_util::future::join_all;

use super::args::RenewArgs;
use super::issue::{DAY, read_text};
use super::renewer::{CertificateSubject, Renewer, read_certificate};
use super::reports::{NodeRenewal, RenewReport};
use crate::client::{ClientCredentials, Session, Survey, SurveyedMember, TimeLimit, rpc};
use crate::error::{CliError, Code, Warning};
use crate::local_files;
use crate::output::amounts::utc;
use crate::report::CommandOutput;
use crate::runner::leader::query_members;
use crate::runner::{CommandResult, CommandRunner, file_error};

const COPY_FILES: &str =
    "if the nodes are down or their certificates have expired, copy each file to its node";

struct RenewedFile {
    path: PathBuf,
    subject: CertificateSubject,
    pem: String,
}

/// A certificate that is signed, but not installed yet.
struct Installation {
    address: PeerAddress,
    chain: String,
}

pub(crate) async fn run(runner: CommandRunner<'_>, args: &RenewArgs) -> CommandResult<RenewReport> {
    let session = runner.session;
    let renewer = Renewer::load(&args.dir, args.valid_for.unwrap_or(DAY * args.days), session.unix_ms())?;
    if renewer.authority_ends_ms < renewer.valid_until_ms() {
        let text =
            format!("the CA expires at {}; no certificate works after that", utc(renewer.authority_ends_ms));
        session.warn(Warning::new(Code::CertificateEnds, text));
    }
    // Sign all certificates first, so that an unusable file changes nothing.
    let own = session.credentials().certificate();
    let files = sign_files(&renewer, &args.dir, own)?;
    let mut report = RenewReport {
        valid_until: utc(renewer.valid_until_ms()),
        files: files.iter().map(|file| file.path.display().to_string()).collect(),
        nodes: Vec::new(),
    };
    // With --local, or without a context that uses TLS, there is no node to ask.
    if session.credentials().loaded.dialer().is_none() {
        check_has_work(&files, &args.dir)?;
        session.describe_effects(effects(&files));
        write(session, &files)?;
        return Ok(CommandOutput::changed(report, true));
    }

    let own_file = own.and_then(|own| files.iter().find(|file| local_files::is_same(&file.path, own)));
    let reconnected = reconnect_if_expired(runner, own_file, &files)?;
    let cluster = reconnected.as_ref().unwrap_or(session);
    let survey = query_members(cluster).await;
    let mut installations = Vec::new();
    if let Ok(survey) = &survey {
        cluster.expect_cluster(survey, args.expect.expect_cluster.as_deref())?;
        warn_of_other_certificates(session, survey, &renewer, own.filter(|_| own_file.is_none()));
        let signing = survey.members.iter().map(|member| sign_for_node(cluster, member, &renewer, &files));
        installations =
            survey.members.iter().map(|member| &member.entry.name).zip(join_all(signing).await).collect();
    }
    let node_effects = installations.iter().map(|(name, installation)| match installation {
        Ok(_) => format!("{name} installs a new certificate"),
        Err(cause) => format!("{name} keeps its certificate: {cause}"),
    });
    let outage =
        survey.as_ref().err().map(|error| format!("no node gets a new certificate: {}", error.message()));
    session.describe_effects(effects(&files).chain(node_effects).chain(outage.clone()));

    write(session, &files)?;
    cluster.begin_step();
    session.begin_concurrent_changes("run the command again");
    report.nodes =
        join_all(installations.into_iter().map(|(name, signed)| install(cluster, name, signed))).await;
    session.end_concurrent_changes();
    let problem = outage.map(|text| CliError::new(Code::CertificateNotInstalled, text).hint(COPY_FILES));
    let problem = problem.or_else(|| report.problem());
    let has_changed = !files.is_empty() || report.nodes.iter().any(|node| node.error.is_none());
    CommandOutput::changed(report, has_changed)
        .with_problem(problem)
        .unless_refused_preview(session.is_dry_run())
}

fn check_has_work(files: &[RenewedFile], dir: &Path) -> Result<(), CliError> {
    if files.is_empty() {
        let text = format!("{} contains no certificate of its CA with a key", dir.display());
        return Err(CliError::new(Code::BadCredentials, text).hint("pass the directory of the CA with --dir"));
    }
    Ok(())
}

fn effects(files: &[RenewedFile]) -> impl Iterator<Item = String> {
    files.iter().map(|file| format!("{} is replaced", file.path.display()))
}

/// A dry run only checks the directories.
fn write<'a>(session: &Session, files: impl IntoIterator<Item = &'a RenewedFile>) -> Result<(), CliError> {
    for RenewedFile { path, pem, .. } in files {
        let written = if session.is_dry_run() {
            local_files::check_creatable(path)
        } else {
            local_files::replace_public(path, pem.as_bytes())
        };
        written.map_err(file_error(path.display()))?;
    }
    Ok(())
}

/// Skips the certificates of other CAs.
fn sign_files(renewer: &Renewer, dir: &Path, own: Option<&Path>) -> Result<Vec<RenewedFile>, CliError> {
    let mut paths = find_certificates(dir);
    let own = own.filter(|own| !paths.iter().any(|path| local_files::is_same(path, own)));
    paths.extend(own.filter(|own| has_only_a_certificate(own)).map(Path::to_owned));
    let mut files = Vec::new();
    for path in paths {
        if let Some(subject) = renewer.subject_of(&read_certificate(&path)?) {
            files.push(RenewedFile { pem: renewer.sign(&subject)?, path, subject });
        }
    }
    Ok(files)
}

/// A renewal replaces the whole file, so it would lose intermediates or a key.
fn has_only_a_certificate(file: &Path) -> bool {
    read_text(file, OthersAccess::Read).is_ok_and(|text| text.matches("-----BEGIN ").count() == 1)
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

/// The nodes reject a caller whose certificate has expired, so that file is replaced before the first call.
fn reconnect_if_expired(
    runner: CommandRunner<'_>,
    own: Option<&RenewedFile>,
    files: &[RenewedFile],
) -> Result<Option<Session>, CliError> {
    let session = runner.session;
    let has_expired = session.credentials().expiry_ms().is_some_and(|at| at <= session.unix_ms());
    let Some(own) = own.filter(|_| has_expired) else { return Ok(None) };
    write(session, [own])?;
    session.note_unchecked("whether the nodes accept their certificates, because yours has expired");
    session.preview(effects(files).chain(["the nodes are asked with your new certificate".to_owned()]))?;
    Ok(Some(session.with_credentials(ClientCredentials::load(&runner.settings.credential_args())?)))
}

/// Names the certificates that this command leaves to their own tools, and that expire before the new ones.
fn warn_of_other_certificates(session: &Session, survey: &Survey, renewer: &Renewer, own: Option<&Path>) {
    let own = own.zip(session.credentials().expiry_ms()).map(|(path, at)| (path.display().to_string(), at));
    let nodes = survey.members.iter().filter_map(SurveyedMember::facts);
    let ports_ms =
        nodes.filter_map(|node| node.evidence.certificate_expiries.as_ref()?.client_ports_ms).min();
    let ports = ports_ms.map(|at| ("the certificate of the client ports".to_owned(), at));
    for (what, at) in own.into_iter().chain(ports).filter(|(_, at)| *at < renewer.valid_until_ms()) {
        let text = format!("{what} still expires at {}; renew it with the tool that has issued it", utc(at));
        session.warn(Warning::new(Code::CertificateEnds, text));
    }
}

/// The error says why the node keeps its certificate.
async fn sign_for_node(
    session: &Session,
    member: &SurveyedMember,
    renewer: &Renewer,
    files: &[RenewedFile],
) -> Result<Installation, String> {
    let name = &member.entry.name;
    let is_its =
        |subject: &CertificateSubject| subject.node.as_ref().is_some_and(|uri| uri.name.as_str() == name);
    let needs_file = |cause: String| match files.iter().find(|file| is_its(&file.subject)) {
        Some(file) => format!("{cause}; copy {} to it", file.path.display()),
        None => cause,
    };
    if let Some(error) = member.error() {
        return Err(needs_file(error));
    }
    let address = session.address_of(member).map_err(|error| error.message().to_owned())?;
    let request = v1::GetCertificateRequest {};
    let response = session.ask(&address, TimeLimit::Write, &request, rpc::get_certificate).await;
    let current = response.map_err(|failure| failure.brief())?.message;
    let subject = renewer.subject_of(&current.certificate).filter(is_its);
    let subject =
        subject.ok_or("another CA has issued its certificate; renew it with the tool of that CA")?;
    // If the node reads that very file, it has nothing to write. So only the installation can show an obstacle.
    if let Some(file) = files.iter().find(|file| file.subject == subject) {
        return Ok(Installation { address, chain: file.pem.clone() });
    }
    if !current.obstacle.is_empty() {
        return Err(current.obstacle);
    }
    Ok(Installation { address, chain: renewer.sign(&subject).map_err(|error| error.message().to_owned())? })
}

async fn install(session: &Session, name: &str, signed: Result<Installation, String>) -> NodeRenewal {
    let installed = async {
        let Installation { address, chain } = signed?;
        let request = v1::InstallCertificateRequest { chain };
        let response =
            session.change_member(&address, TimeLimit::Write, &request, rpc::install_certificate).await;
        response.map_err(|failure| failure.brief())
    };
    NodeRenewal { name: name.to_owned(), error: installed.await.err() }
}
