//! Reports of `cluster export` and `cluster apply`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::args::OutputFormat;
use crate::output::{Cell, Table, Tone};
use crate::report::Report;
use crate::settings_file::SettingsFile;

#[derive(Debug, Serialize, JsonSchema)]
pub struct SettingsReport {
    pub cluster_name: String,
    /// Whether the settings are those of a backup.
    pub from_backup: bool,
    pub settings: SettingsFile,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ApplyReport {
    pub cluster_name: String,
    /// False for a plan.
    pub applied: bool,
    pub changes: Vec<SettingChange>,
    /// The users, issuers and quotas that the file does not list. Only --prune removes them.
    pub kept: Vec<String>,
    /// In a plan: the conditions that only the real change can check.
    pub unchecked: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, JsonSchema)]
pub struct SettingChange {
    /// A section or one of its entries, such as "backups" or "users.shop".
    pub path: String,
    pub action: ChangeAction,
    /// The old and the new values, as text for people.
    pub removed: Vec<String>,
    pub added: Vec<String>,
    /// How the change loses data or access, or why it cannot be undone.
    pub losses: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChangeAction {
    Add,
    #[default]
    Change,
    Remove,
}

impl Report for SettingsReport {
    const KIND: &'static str = "ClusterSettings";

    fn table(&self) -> Table {
        Table::new().lines(self.short().lines().map(str::to_owned))
    }

    fn short(&self) -> String {
        let has_schedule = self.settings.backups.as_ref().is_some_and(|backups| backups.target.0.is_some());
        let note = "# The settings of a backup. Each cluster needs its own backups.target, so give a new cluster another one.\n";
        let yaml = serde_yaml::to_string(&self.settings).unwrap_or_default();
        format!("{}{yaml}", if self.from_backup && has_schedule { note } else { "" })
    }

    fn verbatim(&self, _: OutputFormat) -> Option<Vec<u8>> {
        Some(self.short().into_bytes())
    }
}

impl SettingChange {
    fn heading(&self) -> Cell {
        match self.action {
            ChangeAction::Add => Cell::new(Tone::Good, format!("+ {}", self.path)),
            ChangeAction::Change => Cell::new(Tone::Warn, format!("~ {}", self.path)),
            ChangeAction::Remove => Cell::new(Tone::Bad, format!("- {}", self.path)),
        }
    }

    fn lines(&self) -> Vec<Cell> {
        let mut lines = vec![self.heading()];
        for (tone, sign, texts) in
            [(Tone::Bad, '-', &self.removed), (Tone::Good, '+', &self.added), (Tone::Warn, '!', &self.losses)]
        {
            lines.extend(texts.iter().map(|text| Cell::new(tone, format!("  {sign} {text}"))));
        }
        lines
    }
}

impl ApplyReport {
    /// What the operator must confirm.
    pub fn consequences(&self) -> Vec<String> {
        let losses = self
            .changes
            .iter()
            .flat_map(|change| change.losses.iter().map(|loss| format!("{}: {loss}", change.path)));
        losses.collect()
    }

    fn summary(&self) -> Cell {
        let count = |action| self.changes.iter().filter(|change| change.action == action).count();
        let [added, changed, removed] =
            [ChangeAction::Add, ChangeAction::Change, ChangeAction::Remove].map(count);
        let name = &self.cluster_name;
        if self.changes.is_empty() {
            return Cell::new(Tone::Good, format!("No changes: {name} has all settings of the file."));
        }
        if self.applied {
            return Cell::new(
                Tone::Good,
                format!("Applied to {name}: {added} added, {changed} changed, {removed} removed."),
            );
        }
        let marked = match self.changes.iter().filter(|change| !change.losses.is_empty()).count() {
            0 => String::new(),
            count => format!(" Review {count} marked with !"),
        };
        Cell::new(
            Tone::Heading,
            format!("Plan for {name}: {added} to add, {changed} to change, {removed} to remove.{marked}"),
        )
    }
}

impl Report for ApplyReport {
    const KIND: &'static str = "SettingsPlan";

    fn table(&self) -> Table {
        let kept = self
            .kept
            .iter()
            .map(|path| Cell::new(Tone::Warn, format!("? {path} is not in the file; --prune removes it")));
        let unchecked =
            self.unchecked.iter().map(|condition| Cell::new(Tone::Dim, format!("Not checked: {condition}.")));
        Table::new()
            .lines(self.changes.iter().flat_map(SettingChange::lines))
            .lines(kept)
            .line(self.summary())
            .lines(unchecked)
    }

    fn short(&self) -> String {
        self.changes.iter().map(|change| change.heading().text + "\n").collect()
    }
}
