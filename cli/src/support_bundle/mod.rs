//! `support-bundle`

pub mod args;
mod bundle;
mod logs;
pub mod reports;
mod scrub;

use std::io::Write;
use std::path::{Path, PathBuf};

use elastickv_proto::v1;
use elastickv_types::{ClusterName, NodeName};
use futures_util::future::join_all;

use self::args::SupportArgs;
use self::bundle::Bundle;
use self::reports::SupportReport;
use crate::client::{Session, Survey, TimeLimit, rpc};
use crate::encryption::args::keys::KeysListArgs;
use crate::encryption::args::rewrite::JobStatusArgs;
use crate::encryption::args::{EncryptionStatusArgs, KeyPurpose};
use crate::encryption::operation::EncryptionStep;
use crate::error::{Blocker, CliError, Code};
use crate::output::amounts::utc;
use crate::report::{CommandOutput, FinishedCommand, Report, Strictness, envelope};
use crate::runner::leader::{ask_member, query_members};
use crate::runner::{CommandResult, file_error};
use crate::{cluster, doctor, encryption, local_files, tools};

pub(crate) async fn run(session: &Session, args: &SupportArgs, cli: &str) -> CommandResult<SupportReport> {
    let mut bundle = Bundle::new();
    let versions = serde_json::to_string_pretty(&tools::version().report);
    bundle.put("versions.json", versions.map_or_else(|error| error.to_string(), |text| text + "\n"));
    let name = match query_members(session).await {
        Ok(survey) => {
            collect_reports(session, &survey, cli, &mut bundle).await;
            survey.cluster_name
        }
        Err(error) => {
            bundle.leave_out("the cluster", error.message());
            "unknown".to_owned()
        }
    };
    let (silent, problem) = missing_members(session);
    for (number, path) in (1..).zip(&args.log) {
        session.progress().say(format!("reading {}", path.display()));
        log(session, path, number, &mut bundle);
    }
    let path = args.out.clone().unwrap_or_else(|| file_name(&name, session.unix_ms()));
    let failed = file_error(path.display());
    let (bytes, files, left_out) = bundle.finish(&name, session.unix_ms()).map_err(&failed)?;
    let mut file = local_files::create_new(&path).map_err(&failed)?;
    file.write_all(&bytes).and_then(|()| file.sync_all()).map_err(&failed)?;
    let report = SupportReport::new(&path, bytes.len(), files, left_out).without(silent);
    Ok(CommandOutput::read(report).with_problem(problem))
}

/// The error if some or all members did not answer.
fn missing_members(session: &Session) -> (Vec<String>, Option<CliError>) {
    let facts = session.facts();
    let unreachable = facts.members.iter().filter(|member| member.reachable == Some(false));
    let silent: Vec<String> = unreachable.map(|member| member.id.clone()).collect();
    let (text, silent) = match silent.as_slice() {
        [] if facts.members.is_empty() => ("no member answered".to_owned(), vec!["cluster".to_owned()]),
        [] => return (silent, None),
        names => (format!("{} did not answer", names.join(", ")), silent),
    };
    let blocker = |member: &String| Blocker::new(member, "no answer");
    let problem = CliError::new(Code::Partial, text).blocked_by(silent.iter().map(blocker).collect());
    (silent, Some(problem.state("the bundle contains all available data")))
}

/// Adds the reports of several commands. Adds the error instead if a command fails.
async fn collect_reports(session: &Session, survey: &Survey, cli: &str, bundle: &mut Bundle) {
    session.hides_names.set(true);
    let mut reports = BundledReports { session, cli, bundle };
    reports.add("status.json", "cluster status", cluster::status::run(session).await);
    let args = EncryptionStatusArgs::default();
    let status = encryption::status::run(session, &args).await;
    reports.add("encryption-status.json", "encryption status", status);
    let keys = encryption::keys::list(session, &KeysListArgs { all: true }).await;
    reports.add("keys.json", "encryption keys list", keys);
    reports.add("history.json", "encryption history", encryption::history::run(session, 1000).await);
    match survey.working_leader() {
        Some(_) => {
            let args = JobStatusArgs::default();
            let rewrite = encryption::rewrite::status(session, &args);
            let rewrite = session.with_call_time_limit(rewrite).await;
            reports.add("rewrite.json", "encryption rewrite status", rewrite);
            let check = encryption::check::run(session, EncryptionStep::Rotate(KeyPurpose::Storage), None);
            reports.add("check.json", "encryption rotate-dek", session.with_call_time_limit(check).await);
        }
        // Without a leader, these commands would wait until the deadline.
        None => ["rewrite.json", "check.json"]
            .into_iter()
            .for_each(|name| reports.bundle.leave_out(name, "there is no leader")),
    }
    reports.add("doctor.json", "doctor", doctor::of_cluster(session, cli).await);
    session.forget();
    session.learn(survey);
    session.progress().say("collecting settings and metrics from all members");
    let request = v1::InspectRequest {};
    let inspect = |member| ask_member(session, member, TimeLimit::Read, &request, rpc::inspect);
    let inspected = join_all(survey.members.iter().map(inspect)).await;
    for (member, response) in survey.members.iter().zip(inspected) {
        let name = &member.entry.name;
        match response {
            // Validate the name, because it becomes a file name when the archive is unpacked.
            Ok(_) if name.parse::<NodeName>().is_err() => {
                bundle.leave_out(format!("settings and metrics of {name:?}"), "this is not a valid node name")
            }
            Ok(response) => {
                bundle.put(format!("nodes/{name}/metrics.txt"), response.metrics);
                bundle.put(format!("nodes/{name}/settings.txt"), settings(&response.settings));
            }
            Err(because) => bundle.leave_out(format!("settings and metrics of {name}"), because),
        }
    }
}

struct BundledReports<'a> {
    session: &'a Session,
    cli: &'a str,
    bundle: &'a mut Bundle,
}

impl BundledReports<'_> {
    fn add<R: Report>(&mut self, file: &str, command: &str, result: CommandResult<R>) {
        let finished = FinishedCommand::new(command, result, self.session.facts(), Strictness::default());
        self.session.forget();
        let text = envelope::json(&finished, self.cli).unwrap_or_else(|error| error.to_string());
        self.bundle.put(file, self.session.without_secrets(&text));
    }
}

fn settings(settings: &[v1::Setting]) -> String {
    let line = |setting: &v1::Setting| {
        let value = if setting.left_out { "(left out)" } else { setting.value.as_str() };
        format!("{:<24} {:<12} {value}\n", setting.name, setting.source)
    };
    settings.iter().map(line).collect()
}

/// Adds a log file under a numbered name, because the log files of different nodes may have the same name.
fn log(session: &Session, path: &Path, number: usize, bundle: &mut Bundle) {
    let shown = path.display().to_string();
    let kept = match logs::tail(path) {
        Ok(kept) => kept,
        Err(error) => return bundle.leave_out(shown, error.to_string()),
    };
    if kept.left_out > 0 {
        let because =
            "they may contain user data; only server lines at the levels info, warn and error are safe";
        bundle.leave_out(format!("{} lines of {shown}", kept.left_out), because);
    }
    if kept.cut {
        bundle.leave_out(format!("the beginning of {shown}"), "only the last 8 MiB are included");
    }
    let name = path.file_name().filter(|name| *name != "-").map(|name| name.to_string_lossy().into_owned());
    let name = name.unwrap_or_else(|| "standard-input.log".to_owned());
    bundle.put(format!("logs/{number}-{name}"), session.without_secrets(&kept.text));
}

fn file_name(cluster: &str, unix_ms: u64) -> PathBuf {
    let cluster =
        cluster.parse::<ClusterName>().map_or_else(|_| "unknown".to_owned(), |name| name.to_string());
    let time: String =
        utc(unix_ms).chars().take(19).filter(|letter| *letter != '-' && *letter != ':').collect();
    PathBuf::from(format!("elastickv-support-{cluster}-{time}Z.tar.gz"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_name_cannot_change_the_directory() {
        let wanted = |name| PathBuf::from(format!("elastickv-support-{name}-19700101T000000Z.tar.gz"));
        assert_eq!(file_name("prod-tokyo", 0), wanted("prod-tokyo"));
        assert_eq!(file_name("../x", 0), wanted("unknown"));
    }
}
