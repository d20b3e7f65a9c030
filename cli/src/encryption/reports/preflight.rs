//! The results of preflight checks: a row for each check, a column for each member.

use std::collections::BTreeMap;

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use super::{MemberKek, OperationKind};
use crate::client::{MemberRole, member_role};
use crate::error::{Blocker, CliError, Code, Warning};
use crate::output::ColumnVisibility::Always;
use crate::output::amounts::{Decimal, Millis, non_empty, utc};
use crate::output::{Cell, Grid, Table, Tone, states};
use crate::report::Report;

/// `retire-dek --prepare` can resolve failures of these checks. If any other check fails, `--prepare` does nothing.
const RESOLVED_BY_PREPARE: [&str; 8] = [
    // Members that are slightly behind catch up by themselves.
    "state-in-sync",
    "no-row-under-it",
    "no-file-under-it",
    "no-older-read",
    "no-rewrite-at-work",
    "snapshot-from-since",
    "log-from-since",
    "nothing-set-aside",
];

states! {
    pub enum Verdict { Passes, Warns, Blocks, NotAsked, Unknown }
}

/// The results of the preflight checks of one operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct JudgementView {
    pub gate: OperationKind,
    pub passed: bool,
    pub taken_at: String,
    pub membership_index: Decimal,
    pub checks: Vec<CheckView>,
    pub members: Vec<JudgedMemberView>,
    pub findings: Vec<FindingView>,
    /// The id of the key to retire, if any.
    #[serde(skip)]
    pub key: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct CheckView {
    pub name: String,
    pub title: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct JudgedMemberView {
    pub name: String,
    pub address: String,
    /// "leader", "voter" or "learner".
    pub role: MemberRole,
    pub answered: bool,
    pub took_ms: Option<Millis>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct FindingView {
    pub check: String,
    /// The member that was checked; null for a check of the whole cluster.
    pub member: Option<String>,
    /// "passes", "warns", "blocks", "not-asked" or "unknown".
    pub verdict: Verdict,
    pub reason: Option<String>,
    pub message: Option<String>,
    pub facts: BTreeMap<String, String>,
}

impl From<&v1::Judgement> for JudgementView {
    fn from(judgement: &v1::Judgement) -> Self {
        let check = |check: &v1::Check| CheckView { name: check.name.clone(), title: check.title.clone() };
        let members = judgement.members.iter().map(|member| JudgedMemberView {
            name: member.name.clone(),
            address: member.address.clone(),
            role: member_role(member.leader, member.voter),
            answered: member.answered,
            took_ms: member.answered.then_some(Millis(member.took_ms)),
        });
        Self {
            gate: OperationKind::of(judgement.gate),
            passed: judgement.passed,
            taken_at: utc(judgement.unix_ms),
            membership_index: Decimal(judgement.membership_index),
            checks: judgement.checks.iter().map(check).collect(),
            members: members.collect(),
            findings: judgement.findings.iter().map(finding).collect(),
            key: None,
        }
    }
}

fn finding(finding: &v1::Finding) -> FindingView {
    FindingView {
        check: finding.check.clone(),
        member: non_empty(&finding.member),
        verdict: match finding.verdict() {
            v1::Verdict::Passes => Verdict::Passes,
            v1::Verdict::Warns => Verdict::Warns,
            v1::Verdict::Blocks => Verdict::Blocks,
            v1::Verdict::NotAsked => Verdict::NotAsked,
            v1::Verdict::Unspecified => Verdict::Unknown,
        },
        reason: non_empty(&finding.reason),
        message: non_empty(&finding.message),
        facts: finding.metadata.clone().into_iter().collect(),
    }
}

impl FindingView {
    pub fn blocks(&self) -> bool {
        self.verdict == Verdict::Blocks
    }

    fn warns(&self) -> bool {
        self.verdict == Verdict::Warns
    }

    pub fn reason_text(&self) -> &str {
        self.message.as_deref().or(self.reason.as_deref()).unwrap_or("no reason given")
    }

    fn place(&self) -> &str {
        self.member.as_deref().unwrap_or("the cluster")
    }
}

impl JudgementView {
    /// The checks have passed only if the leader says so and no finding blocks the operation.
    pub fn has_passed(&self) -> bool {
        self.passed && !self.findings.iter().any(FindingView::blocks)
    }

    fn blocking(&self) -> impl Iterator<Item = &FindingView> {
        self.findings.iter().filter(|finding| finding.blocks())
    }

    pub fn problems(&self) -> impl Iterator<Item = &FindingView> {
        self.findings.iter().filter(|finding| finding.blocks() || finding.warns())
    }

    fn text(&self, finding: &FindingView) -> String {
        let check = self.checks.iter().find(|check| check.name == finding.check);
        let title = check.map_or(&finding.check, |check| &check.title);
        format!("{title}: {}", finding.reason_text())
    }

    pub fn warnings(&self) -> Vec<Warning> {
        let warning = |finding: &FindingView| {
            Warning::new(Code::GateWarns, format!("{}: {}", finding.place(), self.text(finding)))
        };
        self.findings.iter().filter(|finding| finding.warns()).map(warning).collect()
    }

    pub fn refusal(&self) -> Option<CliError> {
        if self.has_passed() {
            return None;
        }
        let blocker = |finding: &FindingView| {
            Blocker::new(finding.member.as_deref().unwrap_or_default(), self.text(finding))
        };
        let places = match self.blocked_places().as_slice() {
            [] => String::new(),
            places => format!(" on {}", places.join(", ")),
        };
        // The reasons are in the table and in `blocking`.
        let text = format!("the preflight checks of {} have failed{places}", self.gate);
        let mut error = CliError::new(Code::GateRefused, text).hint(self.hint());
        if self.is_key_closed() {
            error = error.state("the DEK is closed: it encrypts nothing new, and still decrypts its data");
        }
        Some(error.blocked_by(self.blocking().map(blocker).collect()))
    }

    pub fn is_key_closed(&self) -> bool {
        self.gate == OperationKind::RetireDek && self.blocking().all(|finding| finding.check != "key-closed")
    }

    fn is_blocked_by(&self, reasons: &[&str]) -> bool {
        self.blocking().filter_map(|finding| finding.reason.as_deref()).any(|it| reasons.contains(&it))
    }

    pub fn waits_for_rewrite(&self) -> bool {
        self.is_blocked_by(&["RewriteAtWork"])
    }

    pub fn needs_rewrite(&self) -> bool {
        self.is_blocked_by(&["RowsLeft", "FilesLeft", "Leftovers"])
    }

    /// The members (or "cluster") that have a blocking finding. Each appears once, in the order of the findings.
    fn blocked_places(&self) -> Vec<&str> {
        let mut places = Vec::new();
        for place in self.blocking().map(FindingView::place) {
            if !places.contains(&place) {
                places.push(place);
            }
        }
        places
    }

    /// Whether `--prepare` can resolve all findings that block the operation.
    pub fn is_resolved_by_prepare(&self) -> bool {
        let is_resolved = |finding: &FindingView| {
            RESOLVED_BY_PREPARE.contains(&finding.check.as_str())
                || finding.reason.as_deref() == Some("KeyNotClosed")
        };
        self.blocking().all(is_resolved)
    }

    fn hint(&self) -> String {
        let command = self.command();
        if self.gate == OperationKind::RetireDek && self.is_resolved_by_prepare() {
            return if self.waits_for_rewrite() {
                "{cli} encryption rewrite status --watch   # then run this again".to_owned()
            } else if self.needs_rewrite() {
                "{cli} encryption rewrite   # then run this again".to_owned()
            } else {
                format!("{{cli}} encryption {command}   # takes the snapshots, and counts the values")
            };
        }
        let is_off = |finding: &&FindingView| {
            matches!(finding.reason.as_deref(), Some("EncryptionNotEnabled" | "NoKek"))
        };
        let off: Vec<&str> = self.blocking().filter(is_off).map(FindingView::place).collect();
        let first = match off.as_slice() {
            [] => "fix the problems listed above".to_owned(),
            off => format!("restart {} with --encryption-enabled --kek file:/path/to/kek", off.join(", ")),
        };
        format!("{first}, then: {{cli}} encryption {command}")
    }

    /// The command that runs the checks again.
    fn command(&self) -> String {
        match self.gate {
            OperationKind::RotateDek => "rotate-dek --purpose storage|raft --dry-run".to_owned(),
            OperationKind::RetireDek | OperationKind::CloseDek => {
                let key = self.key.map_or("ID".to_owned(), |key| key.to_string());
                format!("retire-dek --key-id {key}")
            }
            other => format!("{other} --dry-run"),
        }
    }

    /// Shows the results as a table, followed by a line for each problem.
    pub fn table(&self) -> Table {
        self.append_to(Table::new())
    }

    fn append_to(&self, table: Table) -> Table {
        let lines = self.problems().map(|finding| {
            let (word, tone) = if finding.blocks() { ("FAIL", Tone::Bad) } else { ("WARN", Tone::Warn) };
            Cell::new(tone, format!("{word} {}: {}", finding.place(), self.text(finding)))
        });
        let text = format!("PASSED: {} is possible. Nothing was changed.", self.gate);
        let verdict = self.has_passed().then(|| Cell::new(Tone::Good, text));
        table.grid(self.matrix()).lines(lines).lines(verdict)
    }

    fn matrix(&self) -> Grid<&CheckView> {
        let mut grid = Grid::of(&self.checks).left("CHECK", Always, |check| &check.title);
        if self.findings.iter().any(|finding| finding.member.is_none()) {
            grid = grid.left("cluster", Always, |check| self.cell(&check.name, None));
        }
        self.members.iter().fold(grid, |grid, member| {
            grid.left(heading(member), Always, |check| self.cell(&check.name, Some(member.name.as_str())))
        })
    }

    /// The result of a check for one member, or for the whole cluster if `place` is `None`. The cell is empty if the
    /// check does not apply. A missing result is never shown as passed.
    fn cell(&self, check: &str, place: Option<&str>) -> Cell {
        let finding =
            self.findings.iter().find(|finding| finding.check == check && finding.member.as_deref() == place);
        let elsewhere = |finding: &FindingView| finding.member.is_some() != place.is_some();
        let mut all = self.findings.iter().filter(|finding| finding.check == check).peekable();
        if finding.is_none() && all.peek().is_some() && all.all(elsewhere) {
            return "".into();
        }
        match finding.map(|finding| finding.verdict) {
            Some(Verdict::Passes) => Cell::new(Tone::Good, "ok"),
            Some(Verdict::Warns) => Cell::new(Tone::Warn, "WARN"),
            Some(Verdict::Blocks) => Cell::new(Tone::Bad, "FAIL"),
            Some(Verdict::NotAsked) => Cell::none(),
            Some(_) | None => Cell::new(Tone::Bad, "?"),
        }
    }

    /// One line for each blocker or warning, for scripts.
    pub fn short(&self) -> String {
        let lines = self.problems().map(|finding| {
            let member = finding.member.as_deref().unwrap_or("-");
            format!("{} {member} {}\n", finding.verdict, finding.check)
        });
        let verdict = if self.has_passed() { "passed\n" } else { "refused\n" };
        lines.chain([verdict.to_owned()]).collect()
    }
}

/// Marks the leader (n2*) and learners (n4(L)).
fn heading(member: &JudgedMemberView) -> String {
    let mark = match member.role {
        MemberRole::Leader => "*",
        MemberRole::Learner => "(L)",
        MemberRole::Voter => "",
    };
    format!("{}{mark}", member.name)
}

/// The output of `--dry-run`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct CheckReport {
    pub cluster_name: String,
    #[serde(flatten)]
    pub judgement: JudgementView,
    pub keks: Vec<MemberKek>,
}

impl Report for CheckReport {
    const KIND: &'static str = "EncryptionCheck";

    fn table(&self) -> Table {
        self.judgement.append_to(MemberKek::append(Table::new(), &self.keks))
    }

    fn short(&self) -> String {
        self.judgement.short()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(member: &str, verdict: v1::Verdict, message: &str) -> v1::Finding {
        v1::Finding {
            check: "kek".to_owned(),
            member: member.to_owned(),
            verdict: verdict.into(),
            message: message.to_owned(),
            ..v1::Finding::default()
        }
    }

    fn judged(passed: bool, findings: Vec<v1::Finding>) -> JudgementView {
        let checks = vec![v1::Check { name: "kek".to_owned(), title: "KEK unwraps the probe".to_owned() }];
        let gate = v1::OperationKind::EnableStorage.into();
        JudgementView::from(&v1::Judgement { gate, passed, checks, findings, ..v1::Judgement::default() })
    }

    #[test]
    fn names_all_blockers() {
        let blocks = v1::Verdict::Blocks;
        let findings = vec![
            finding("n1", v1::Verdict::Passes, ""),
            finding("n4", blocks, "it does not open"),
            finding("n5", blocks, "no answer"),
            finding("n4", blocks, "off"),
        ];
        let refusal = judged(false, findings).refusal().unwrap();
        assert_eq!((refusal.code(), refusal.exit().code()), (Code::GateRefused, 3));
        let members: Vec<&str> = refusal.blocking().iter().map(|blocker| blocker.member.as_str()).collect();
        assert_eq!(members, ["n4", "n5", "n4"]);
        let message = "the preflight checks of enable-storage-envelope have failed on n4, n5";
        assert_eq!(refusal.message(), message);
    }

    #[test]
    fn preflight_checks_fail_if_there_is_a_blocker_or_a_refusal() {
        assert!(judged(true, vec![finding("n1", v1::Verdict::Blocks, "x")]).refusal().is_some());
        assert!(judged(false, Vec::new()).refusal().is_some());
        assert!(judged(true, vec![finding("n1", v1::Verdict::Passes, "")]).refusal().is_none());
    }

    #[test]
    fn a_refused_retirement_names_the_one_step_that_is_missing() {
        let blocks = |check: &str, reason: &str| v1::Finding {
            check: check.to_owned(),
            reason: reason.to_owned(),
            ..finding("", v1::Verdict::Blocks, "")
        };
        let advice = |findings: Vec<v1::Finding>| {
            let response =
                v1::Judgement { gate: v1::OperationKind::Retire.into(), findings, ..Default::default() };
            let judgement = JudgementView { key: Some(7), ..JudgementView::from(&response) };
            judgement.refusal().unwrap().hint_text("admin")
        };
        let ordinary = vec![blocks("key-closed", "KeyNotClosed"), blocks("no-row-under-it", "NotCounted")];
        let command = "admin encryption retire-dek --key-id 7";
        assert!(advice(ordinary).starts_with(&format!("{command}   #")));
        let rows = blocks("no-row-under-it", "RowsLeft");
        assert_eq!(advice(vec![rows.clone()]), "admin encryption rewrite   # then run this again");
        let rewriting = vec![rows, blocks("no-rewrite-at-work", "RewriteAtWork")];
        assert!(advice(rewriting).contains("rewrite status --watch"));
        let used = vec![blocks("key-closed", "KeyInUse")];
        assert_eq!(advice(used), format!("fix the problems listed above, then: {command}"));
    }
}
