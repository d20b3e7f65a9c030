//! A finding of `doctor`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::error::{Code, Warning};
use crate::output::{Cell, Tone};

/// How urgent a finding is. Findings are sorted in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work, or data is at risk. Act now.
    Fault,
    /// Something still works, but needs attention.
    Warning,
    /// For information only.
    Note,
}

impl Severity {
    pub fn word(self) -> &'static str {
        match self {
            Severity::Fault => "fault",
            Severity::Warning => "warning",
            Severity::Note => "note",
        }
    }

    fn of(code: Code) -> Self {
        match code {
            Code::NoLeader
            | Code::NoQuorum
            | Code::NoCommit
            | Code::MemberSilent
            | Code::RangesUnavailable
            | Code::StorageFull
            | Code::RowsLost
            | Code::DigestsDiffer
            | Code::NotCapable
            | Code::KeyNotUnwrapped
            | Code::StateDiffers
            | Code::SidecarMissing
            | Code::SidecarUnfit
            | Code::DataDirRolledBack
            | Code::OtherBuild
            | Code::KekUnusable
            | Code::KekUnavailable
            | Code::KekMismatch
            | Code::LogUnfit
            | Code::ClockStepRefused
            | Code::FilesRejected => Severity::Fault,
            Code::MembershipPending | Code::LogStillClear | Code::NotAllEncrypted | Code::SetAside => {
                Severity::Note
            }
            _ => Severity::Warning,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Finding {
    pub severity: Severity,
    #[schemars(with = "String")]
    pub code: Code,
    pub name: &'static str,
    /// What the finding is about: a member, a key, a job, or "cluster".
    pub subject: String,
    pub message: String,
    /// What the finding means for the data.
    pub means: String,
    /// What to do next: a command or an instruction.
    pub r#try: String,
    /// True if the finding follows from an earlier one. It then has the advice of that finding.
    pub consequence: bool,
}

impl Finding {
    pub fn new(code: Code, subject: impl Into<String>, message: impl Into<String>) -> Self {
        let entry = code.entry();
        Self {
            severity: Severity::of(code),
            code,
            name: entry.name,
            subject: subject.into(),
            message: message.into(),
            means: entry.state.to_owned(),
            r#try: entry.hint.to_owned(),
            consequence: false,
        }
    }

    pub fn of(warning: &Warning) -> Self {
        Self::new(warning.code, warning.subject.as_deref().unwrap_or("cluster"), &warning.message)
    }

    pub fn with_severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    /// Replaces the default explanation from the error catalogue.
    pub fn with_means(self, means: impl Into<String>) -> Self {
        Self { means: means.into(), ..self }
    }

    /// Replaces the default command from the error catalogue. `{cli}` is a placeholder for the program name.
    pub fn with_try(self, command: impl Into<String>) -> Self {
        Self { r#try: command.into(), ..self }
    }

    /// Inserts the program and the affected member into the command.
    pub(super) fn fill_in_command(&mut self, cli: &str) {
        let name = &self.subject;
        let advice = self.r#try.replace("{cli}", cli).replace("--member NAME", &format!("--member {name}"));
        self.r#try = advice.replace("cluster remove NAME", &format!("cluster remove {name}"));
    }

    pub(super) fn lines(&self) -> Vec<Cell> {
        let Self { code, message, means, r#try: advice, .. } = self;
        let tone = match self.severity {
            Severity::Fault => Tone::Bad,
            Severity::Warning => Tone::Warn,
            Severity::Note => Tone::Dim,
        };
        if self.consequence {
            return vec![Cell::new(tone, format!("- {code}: {message}"))];
        }
        let head = format!("{} {code}: {message}", self.severity.word().to_uppercase());
        vec![Cell::new(tone, head), format!("- means: {means}").into(), format!("- try: {advice}").into()]
    }
}
