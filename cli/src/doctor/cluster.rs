//! Examines a running cluster.

use std::net::IpAddr;

use elastickv_proto::v1;
use futures_util::TryFutureExt;
use futures_util::future::{OptionFuture, join, join_all};

use super::reports::{self, DoctorReport, Examination, Finding};
use crate::args::PROGRAM;
use crate::backup;
use crate::backup::reports::BackupsReport;
use crate::client::{NodeReply, Session, Survey, SurveyedMember, TimeLimit, rpc};
use crate::cluster::placement;
use crate::encryption::args::KeyPurpose;
use crate::encryption::operation::{EncryptionStep, run_preflight_checks};
use crate::encryption::reports::{EncryptionStage, EncryptionStatusReport, MemberKek};
use crate::encryption::{rewrite, status};
use crate::error::Code;
use crate::report::CommandOutput;
use crate::report::service::ServiceView;
use crate::runner::leader::query_members;
use crate::runner::{CommandResult, warn_all};

const KEK_CHECK: &str = "KEKs, with a test on each member";
const BACKUP_CHECK: &str = "backups";
const CREDENTIAL_CHECK: &str = "ends of tokens and access keys";
const FILE_CHECK: &str = "stored files";
const JOB_CHECK: &str = "jobs";
const RANGE_CHECK: &str = "ranges, replicas, moves";

pub(crate) async fn run(session: &Session, cli: &str) -> CommandResult<DoctorReport> {
    let survey = query_members(session).await?;
    let mut examination = Examination::default();
    examination.clients = Some(ServiceView::of(&survey.health()));
    let members = "members, leader, majority, lag, disks, clocks, certificates, builds";
    let mut findings = reports::of_survey(&survey);
    let own = session.credentials();
    findings.extend(reports::of_certificates(
        &survey,
        own.expiry_ms(),
        &own.renewal_hint(),
        session.unix_ms(),
    ));
    examination
        .examined(members, findings.into_iter().map(|finding| with_addresses(session, &survey, finding)));
    examine_scrub(&survey, &mut examination);
    examine_credentials(session, &survey, &mut examination).await;
    match placement::query(session, &survey).await {
        Some(Ok(status)) => examination.examined(RANGE_CHECK, reports::of_placement(&survey, &status)),
        Some(Err(error)) => examination.not_examined(RANGE_CHECK, error),
        None => {}
    }
    let report = status::of(session, &survey).await;
    examine_keys(session, &survey, &report, &mut examination);
    if survey.working_leader().is_some() {
        examine_leader(session, &survey, &report, &mut examination).await;
        examine_backups(session, &survey, &mut examination).await;
    } else {
        examination.not_named(BACKUP_CHECK, survey.missing_leader_text());
        examination.not_examined(KEK_CHECK, survey.missing_leader_text());
        examination.not_examined(JOB_CHECK, survey.missing_leader_text());
    }
    let examined = examination.report(&survey.cluster_name, session.unix_ms(), cli);
    Ok(finished(session, DoctorReport { keks: MemberKek::of(&report), ..examined }))
}

pub fn finished(session: &Session, report: DoctorReport) -> CommandOutput<DoctorReport> {
    warn_all(session, report.remarks());
    let problem = report.problem();
    CommandOutput::read(report).with_problem(problem)
}

/// Inserts the real addresses into the advice about an endpoint that is not a member.
fn with_addresses(session: &Session, survey: &Survey, finding: Finding) -> Finding {
    let is_subject =
        |reply: &&NodeReply| reply.answer.as_ref().is_ok_and(|node| node.name == finding.subject);
    let stranger = survey.strangers.iter().find(is_subject).and_then(|reply| reply.answer.as_ref().ok());
    match (finding.code, session.context_of_endpoints(), stranger) {
        (Code::EndpointSilent, Some(context), _) => {
            let members = survey.members.iter().filter_map(SurveyedMember::address);
            let endpoints = Vec::from_iter(members.map(|address| address.to_string())).join(",");
            finding.with_try(format!("{PROGRAM} context add {context} --endpoint {endpoints} --replace"))
        }
        (Code::Stranger, _, Some(node)) if node.cluster_id.is_empty() => finding
            .with_try(format!("{{cli}} cluster add {}={}   # or stop that node", node.name, node.address)),
        (Code::Stranger, _, Some(node)) => finding.with_try(format!(
            "stop {}, and remove its address from --endpoint, ELASTICKV_ENDPOINT or the context",
            node.name
        )),
        _ => finding,
    }
}

/// The findings about damage are only as complete as the scrub.
fn examine_scrub(survey: &Survey, examination: &mut Examination) {
    let is_scrubbed =
        |group: &v1::Group| group.damage.as_ref().is_some_and(|damage| damage.scrubbed_ms.is_some());
    match survey
        .members
        .iter()
        .filter_map(|member| member.facts())
        .find(|node| !node.evidence.groups.iter().all(is_scrubbed))
    {
        Some(node) => {
            examination.not_named(FILE_CHECK, format!("{} has not finished its first scrub", node.name))
        }
        None => examination.examined(FILE_CHECK, []),
    }
}

/// Asks each member, because each has its own access file.
async fn examine_credentials(session: &Session, survey: &Survey, examination: &mut Examination) {
    let has_tls = |member: &&SurveyedMember| {
        member.facts().is_some_and(|node| node.evidence.certificate_expiries.is_some())
    };
    let ask = async |address| {
        session.ask(&address, TimeLimit::Probe, &v1::ListExpiriesRequest {}, rpc::list_expiries).await
    };
    let addresses = survey.members.iter().filter(has_tls).filter_map(SurveyedMember::address);
    let results = join_all(addresses.map(ask)).await;
    let answers = Vec::from_iter(results.iter().flatten().map(|response| &response.message));
    if let Some(failure) = results.iter().find_map(|result| result.as_ref().err()) {
        examination.not_examined(CREDENTIAL_CHECK, failure.to_string());
    }
    if answers.iter().any(|answer| !answer.lists_all) {
        examination.not_named("the ends of the credentials of others", "this needs the role admin");
    }
    if answers.iter().any(|answer| answer.own.is_some() || !answer.all.is_empty()) {
        let findings =
            answers.iter().flat_map(|answer| reports::of_expiries(answer, session.cluster_unix_ms()));
        examination.examined(CREDENTIAL_CHECK, findings);
    }
    if answers.iter().any(|answer| !answer.certificates.is_empty()) {
        let findings = reports::of_clients(&answers, session.cluster_unix_ms());
        examination.examined("certificates that clients have presented", findings);
    }
}

fn examine_keys(
    session: &Session,
    survey: &Survey,
    report: &EncryptionStatusReport,
    examination: &mut Examination,
) {
    let what = "DEKs and their limits, sidecars, stage";
    match report.members.iter().any(|member| member.answered) {
        true => examination.examined(what, reports::of_encryption(report)),
        false => examination.not_examined(what, "no member has answered"),
    }
    for member in report.members.iter().filter(|member| !member.answered) {
        if survey.member(&member.name).is_some_and(|member| member.facts().is_some()) {
            let error = member.error.as_deref().unwrap_or_default();
            examination.not_examined(&format!("the DEKs of {}", member.name), error);
        }
    }
    let unknown = report.exposure.causes.iter().find(|cause| cause.name.ends_with("Unknown"));
    if let Some(why) = unknown
        .map(|cause| cause.message.as_str())
        .or((!report.exposure.judged).then_some("this needs a leader and an operator role"))
    {
        examination.not_named("what a thief would get", why);
    }
    if report.previous_kek.as_ref().is_some_and(|previous| !previous.may_go && !previous.is_needed()) {
        examination.not_named("whether a previous KEK is needed", "not all members have answered in time");
    }
    if let Some(goal) = &report.goal {
        examination.examined("the goal for the keys", reports::of_goal(goal, session.cluster_unix_ms()));
    }
    if let Some(running) = &report.running {
        examination.examined("the running operation", reports::of_operation(running, session.unix_ms()));
    }
}

/// Makes the leader run the preflight checks of the next operation, and examines the rewrite job.
async fn examine_leader(
    session: &Session,
    survey: &Survey,
    report: &EncryptionStatusReport,
    examination: &mut Examination,
) {
    let is_capable = report.members.iter().any(|member| member.capable == Some(true));
    let step = report.stage.and_then(|stage| match stage {
        EncryptionStage::Cleartext => is_capable.then_some(EncryptionStep::EnableStorage),
        _ => Some(EncryptionStep::Rotate(KeyPurpose::Storage)),
    });
    let checks = OptionFuture::from(step.map(|step| run_preflight_checks(session, survey, step)));
    let job =
        rewrite::get(session, survey).map_ok(|job| job.map(|job| reports::of_job(&job, session.unix_ms())));
    // Both requests may have to wait for members that do not answer, so send them concurrently.
    let (checks, job) = session.with_call_time_limit(join(checks, job)).await;
    match checks {
        Some(Ok(judgement)) => examination.examined(KEK_CHECK, reports::of_gate(&judgement)),
        Some(Err(error)) => examination.not_examined(KEK_CHECK, error.message()),
        None if report.stage.is_none() => {
            examination.not_examined(KEK_CHECK, "no member has reported its stage")
        }
        None => examination.not_named(KEK_CHECK, "no node was started with encryption"),
    }
    match job {
        Ok(findings) => examination.examined(JOB_CHECK, findings.unwrap_or_default()),
        Err(error) => examination.not_examined(JOB_CHECK, error.message()),
    }
}

async fn examine_backups(session: &Session, survey: &Survey, examination: &mut Examination) {
    match session.with_call_time_limit(backup::known(session, survey)).await {
        Ok(known)
            if known.schedule.is_none()
                && known.backups.is_empty()
                && !known.restoring
                && !known.recovering =>
        {
            if is_production(survey) && !known.not_needed {
                let finding =
                    Finding::new(Code::NoBackups, BACKUP_CHECK, "the cluster has no backups and no schedule");
                examination.examined(BACKUP_CHECK, [finding]);
            } else {
                examination.not_named(BACKUP_CHECK, "there are none; see `backup schedule`");
            }
        }
        Ok(known) => {
            let report = BackupsReport::of_cluster(&known, session.cluster_unix_ms());
            examination.examined(BACKUP_CHECK, reports::of_backups(&report));
            examination.backups = report.backups;
        }
        Err(error) => examination.not_examined(BACKUP_CHECK, error.message()),
    }
}

/// `cluster init` and the Helm chart always set up TLS. `elastickv dev`, the demo and the tutorial run on one machine
/// without it.
fn is_production(survey: &Survey) -> bool {
    let mut nodes = survey.members.iter().filter_map(SurveyedMember::facts);
    let remote = survey.members.iter().filter(|member| !is_loopback(&member.entry.address));
    nodes.any(|node| node.evidence.certificate_expiries.is_some()) || remote.count() > 1
}

fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::tests::{reply, three_voters};

    #[test]
    fn a_cluster_with_tls_or_on_several_machines_is_production() {
        let is_production_at = |addresses: [&str; 3], expiry: Option<u64>| {
            let [leader, ..] = three_voters();
            let mut survey = Survey::of(vec![reply("a:1", leader)]);
            let node = survey.members[0].reply.as_mut().unwrap().answer.as_mut().unwrap();
            node.evidence.certificate_expiries =
                expiry.map(|node_ms| v1::CertificateExpiries { node_ms, ..Default::default() });
            for (member, address) in survey.members.iter_mut().zip(addresses) {
                member.entry.address = address.to_owned();
            }
            is_production(&survey)
        };
        let local = ["127.0.0.2:1", "localhost:2", "[::1]:3"];
        assert!(!is_production_at(local, None));
        assert!(is_production_at(local, Some(1)));
        assert!(is_production_at(["10.0.0.11:1", "10.0.0.12:1", "n3.example:1"], None));
    }
}
