//! `doctor`: what is wrong, what it means, and what to do.
//!
//! Pure functions convert the answers of members to findings. If a check cannot run, `doctor` reports a warning. So the
//! cluster never looks healthy only because a check is missing. Optional checks, such as the KEK of a stopped node, are
//! different: skipping them causes no warning.

mod causes;
mod certificates;
mod credentials;
mod disks;
mod finding;
mod jobs;
mod keys;
mod members;
mod ranges;

use schemars::JsonSchema;
use serde::Serialize;

pub use finding::{Finding, Severity};

use crate::backup::reports::BackupView;
use crate::encryption::reports::MemberKek;
use crate::error::{Blocker, CliError, Code, Warning};
use crate::output::amounts::{time_of_day, utc};
use crate::output::{Cell, Table, Tone};
use crate::report::Report;
use crate::report::service::ServiceView;

pub use certificates::{of_certificates, of_clients};
pub use credentials::of_expiries;
pub use jobs::{of_backups, of_goal, of_job, of_operation};
pub use keys::{of_encryption, of_gate};
pub use members::{of_survey, replaced_store};
pub use ranges::of_placement;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DoctorReport {
    /// The cluster's name, or the data directory.
    pub patient: String,
    pub taken_at: String,
    /// What clients can do now; null if a data directory was examined.
    pub clients: Option<ServiceView>,
    pub faults: usize,
    pub warnings: usize,
    pub notes: usize,
    /// The number of checks that could not run. Each of them is also a warning.
    pub not_looked_at: usize,
    /// The most severe findings come first, but a cause comes before its consequences.
    pub findings: Vec<Finding>,
    pub examined: Vec<String>,
    pub not_examined: Vec<NotExamined>,
    /// The KEK of each member; empty if a data directory was examined.
    pub keks: Vec<MemberKek>,
    /// The backups that the cluster knows, with their last verification.
    pub backups: Vec<BackupView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct NotExamined {
    pub what: String,
    pub because: String,
}

/// Collects the results of all checks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Examination {
    findings: Vec<Finding>,
    examined: Vec<String>,
    not_examined: Vec<NotExamined>,
    pub clients: Option<ServiceView>,
    pub backups: Vec<BackupView>,
}

impl Examination {
    pub fn examined(&mut self, what: &str, found: impl IntoIterator<Item = Finding>) {
        self.examined.push(what.to_owned());
        for finding in found {
            // One member can have several of these, and each needs its own remedy.
            let may_repeat =
                matches!(finding.code, Code::RowsLost | Code::WorkerFailing | Code::CertificateEnds);
            let is_same = |known: &Finding| {
                known.code == finding.code
                    && known.subject == finding.subject
                    && (!may_repeat || known.message == finding.message)
            };
            if !self.findings.iter().any(is_same) {
                self.findings.push(finding);
            }
        }
    }

    /// Records a warning that a check could not run.
    pub fn not_examined(&mut self, what: &str, because: impl Into<String>) {
        let because = because.into();
        let text = format!("could not check: {what} ({because})");
        self.findings.push(Finding::new(Code::NotLookedAt, what, text));
        self.not_named(what, because);
    }

    /// Records a skipped check without a warning. The check does not apply, or the operator did not request it.
    pub fn not_named(&mut self, what: &str, because: impl Into<String>) {
        self.not_examined.push(NotExamined { what: what.to_owned(), because: because.into() });
    }

    /// `cli` is the program name with its connection options. Suggested commands start with this text.
    pub fn report(mut self, patient: &str, unix_ms: u64, cli: &str) -> DoctorReport {
        self.findings.iter_mut().for_each(|finding| finding.fill_in_command(cli));
        causes::sort_by_cause(&mut self.findings);
        let count = |severity| self.findings.iter().filter(|finding| finding.severity == severity).count();
        DoctorReport {
            patient: patient.to_owned(),
            taken_at: utc(unix_ms),
            clients: self.clients,
            faults: count(Severity::Fault),
            warnings: count(Severity::Warning),
            notes: count(Severity::Note),
            not_looked_at: self.findings.iter().filter(|finding| finding.code == Code::NotLookedAt).count(),
            findings: self.findings,
            examined: self.examined,
            not_examined: self.not_examined,
            keks: Vec::new(),
            backups: self.backups,
        }
    }
}

impl DoctorReport {
    pub fn problem(&self) -> Option<CliError> {
        let faults: Vec<&Finding> =
            self.findings.iter().filter(|finding| finding.severity == Severity::Fault).collect();
        let blocker = |finding: &&Finding| Blocker::new(&finding.subject, &finding.message);
        let first = faults.first()?;
        let affected = self.clients.filter(|clients| !clients.is_normal());
        let more = match faults.len() - 1 {
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        let error = CliError::new(Code::SeriousFinding, format!("{}{more}", first.message))
            .state(affected.map_or_else(|| first.means.clone(), ServiceView::text))
            .hint(&first.r#try)
            .caused_by(first.code);
        Some(error.blocked_by(faults.iter().map(blocker).collect()))
    }

    /// The warnings, for `--fail-on warn`.
    pub fn remarks(&self) -> Vec<Warning> {
        let warnings = self.findings.iter().filter(|finding| finding.severity == Severity::Warning);
        warnings.map(|finding| Warning::new(finding.code, &finding.message)).collect()
    }

    fn heading(&self) -> Cell {
        let unchecked = self.not_looked_at;
        let warnings = self.warnings.saturating_sub(unchecked);
        let counted = [(self.faults, "fault"), (warnings, "warning"), (self.notes, "note")];
        let texts = counted.iter().filter(|(count, _)| *count > 0);
        let texts: Vec<String> = texts
            .map(|(count, word)| format!("{count} {word}{}", if *count == 1 { "" } else { "s" }))
            .collect();
        let tone = match (self.faults, self.warnings) {
            (0, 0) => Tone::Good,
            (0, _) => Tone::Warn,
            _ => Tone::Bad,
        };
        let found = if texts.is_empty() { "no problems found".to_owned() } else { texts.join(", ") };
        let unchecked = if unchecked > 0 { format!("; {unchecked} not checked") } else { String::new() };
        Cell::new(tone, format!("{}   {found}{unchecked}   {}", self.patient, time_of_day(&self.taken_at)))
    }
}

impl Report for DoctorReport {
    const KIND: &'static str = "Doctor";

    fn table(&self) -> Table {
        let has_warning = |what: &str| {
            self.findings.iter().any(|found| found.subject == what && found.code == Code::NotLookedAt)
        };
        let skipped = self.not_examined.iter().filter(|check| !has_warning(&check.what));
        let skipped = skipped.map(|check| format!("Not checked: {} ({})", check.what, check.because));
        let mut table = Table::new().line(self.heading()).lines(self.clients.map(ServiceView::line));
        for findings in self.findings.chunk_by(|one, next| one.consequence == next.consequence) {
            let title = findings.iter().any(|finding| finding.consequence).then_some("As a consequence:");
            table = table.lines(title).lines(findings.iter().flat_map(Finding::lines));
        }
        let verified = self.backups.iter().map(|BackupView { id, verified_at, .. }| {
            Cell::new(
                Tone::Dim,
                format!("Backup {id} last verified: {}", verified_at.as_deref().unwrap_or("never")),
            )
        });
        MemberKek::append(table, &self.keks)
            .lines(verified)
            .line(Cell::new(Tone::Dim, format!("Checked: {}", self.examined.join(", "))))
            .lines(skipped.map(|text| Cell::new(Tone::Warn, text)))
    }

    fn short(&self) -> String {
        let line = |finding: &Finding| {
            format!("{} {} {} {}\n", finding.severity.word(), finding.code, finding.subject, finding.message)
        };
        self.findings.iter().map(line).collect()
    }

    fn tells(&self, warning: &Warning) -> bool {
        self.findings.iter().any(|finding| finding.message == warning.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(codes: &[Code]) -> DoctorReport {
        let mut examination = Examination::default();
        let findings = codes.iter().map(|code| Finding::of(&Warning::new(*code, "why").about("n1")));
        examination.examined("everything", findings);
        examination.report("demo", 0, "elastickv-admin")
    }

    #[test]
    fn sorts_findings_and_removes_duplicates() {
        let report = report(&[Code::MixedBuilds, Code::LogStillClear, Code::StorageFull, Code::MixedBuilds]);
        let codes: Vec<Code> = report.findings.iter().map(|finding| finding.code).collect();
        assert_eq!(codes, [Code::StorageFull, Code::MixedBuilds, Code::LogStillClear]);
        assert_eq!((report.faults, report.warnings, report.notes), (1, 1, 1));
        assert_eq!(report.remarks().len(), 1);
    }

    #[test]
    fn checks_that_could_not_run_are_warnings() {
        let report = |unchecked: bool| {
            let mut examination = Examination::default();
            examination.examined("members", []);
            examination.not_named("backups", "name them with --backup DIR");
            if unchecked {
                examination.not_examined("jobs", "the leader moved");
            }
            examination.report("demo", 0, "elastickv-admin")
        };
        let (complete, incomplete) = (report(false), report(true));
        assert_eq!((complete.short().as_str(), complete.remarks().len()), ("", 0));
        assert!(complete.heading().text.contains("no problems found"));
        assert_eq!((incomplete.warnings, incomplete.remarks().len()), (1, 1));
        assert_eq!(incomplete.not_examined.len(), 2);
        assert!(incomplete.short().starts_with("warning EK-2018 jobs "), "{}", incomplete.short());
        assert!(incomplete.heading().text.contains("no problems found; 1 not checked"));
        assert_eq!(incomplete.heading().tone, Tone::Warn);
    }

    #[test]
    fn only_faults_are_errors() {
        assert!(report(&[Code::MixedBuilds]).problem().is_none());
        let problem = report(&[Code::StorageFull, Code::KeyNotUnwrapped]).problem().unwrap();
        assert_eq!((problem.code(), problem.exit().code()), (Code::SeriousFinding, 9));
        assert_eq!(problem.blocking().len(), 2);
        let worst = problem.code_to_explain();
        assert_eq!((worst, problem.state_text()), (Code::StorageFull, Code::StorageFull.entry().state));
    }
}
