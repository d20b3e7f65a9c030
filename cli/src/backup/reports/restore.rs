//! Reports of `backup restore` and `backup drill`.

use elastickv_proto::v1;
use elastickv_types::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::credentials::quoted;
use crate::error::{CliError, Code};
use crate::output::amounts::{Decimal, Millis, bytes_text, counted, utc};
use crate::output::{Cell, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RestoreReport {
    pub target: String,
    pub backup_id: String,
    /// The selected data, in words.
    pub what: String,
    /// The time of the restored state.
    pub at: String,
    pub at_ts: Decimal,
    /// The commit timestamp of the restored values; null after a dry run.
    pub commit_ts: Option<Decimal>,
    /// How much of the backup the restore reads, without the manifests.
    pub bytes: Decimal,
    /// The number of Raft groups that have written the data.
    pub groups: u64,
    /// The value of `--as`.
    pub new_name: Option<String>,
    /// Null after the dry run of a large restore of all data.
    pub changes: Option<KeyChangesView>,
    /// What happens to users, definitions and settings, in words.
    pub effects: Vec<String>,
    /// For a backup of another cluster: the sections of the settings file in which it differs from this cluster.
    pub other_settings: Vec<&'static str>,
    /// The program and the options that select the cluster.
    #[serde(skip)]
    pub cli: String,
}

/// Counts keys, items, messages and objects.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KeyChangesView {
    pub added: Decimal,
    pub changed: Decimal,
    pub deleted: Decimal,
    pub unchanged: Decimal,
    /// The versions of objects that are restored without their public ACL.
    pub kept_private: Decimal,
    /// All rows that differ, including those of indexes and definitions.
    pub rows: Decimal,
}

impl RestoreReport {
    pub fn of(target: &str, what: &str, restored: &v1::Restored) -> Self {
        Self {
            target: target.to_owned(),
            backup_id: restored.backup_id.clone(),
            what: what.to_owned(),
            at: utc(Timestamp::from_u64(restored.at).unix_ms()),
            at_ts: Decimal(restored.at),
            commit_ts: (restored.commit_ts > 0).then_some(Decimal(restored.commit_ts)),
            bytes: Decimal(restored.bytes),
            groups: restored.groups,
            new_name: None,
            changes: restored.changes.map(|changes| KeyChangesView {
                added: Decimal(changes.added),
                changed: Decimal(changes.changed),
                deleted: Decimal(changes.deleted),
                unchanged: Decimal(changes.unchanged),
                kept_private: Decimal(changes.kept_private),
                rows: Decimal(changes.rows),
            }),
            effects: restored.effects.clone(),
            other_settings: Vec::new(),
            cli: String::new(),
        }
    }

    /// The text of the confirmation prompt.
    pub fn consequences(&self) -> Vec<String> {
        let mut lines = vec![format!("restores {}", self.selection())];
        lines.extend(self.details());
        if self.new_name.is_none() {
            lines.push(
                "all later changes of this data are undone, and clients cannot use it meanwhile".to_owned(),
            );
        }
        lines
    }

    pub fn changes_nothing(&self) -> bool {
        self.changes.as_ref().is_some_and(|changes| changes.rows.0 == 0)
    }

    fn selection(&self) -> String {
        match &self.new_name {
            Some(name) => format!("{} as \"{name}\", with the state of {}", self.what, self.at),
            None => format!("{} to the state of {}", self.what, self.at),
        }
    }

    pub fn sentence(&self) -> Cell {
        match self.commit_ts {
            _ if self.changes_nothing() => Cell::new(
                Tone::Warn,
                format!("nothing to restore: no change of {} since {}", self.what, self.at),
            ),
            Some(_) => Cell::new(Tone::Good, format!("restored {}", self.selection())),
            None => format!("would restore {}", self.selection()).into(),
        }
    }

    pub fn details(&self) -> Vec<String> {
        let mut lines = vec![match &self.changes {
            Some(KeyChangesView { added, changed, deleted, unchanged, .. }) => {
                format!("keys: {added} added, {changed} changed, {deleted} deleted, {unchanged} unchanged")
            }
            None => "keys: not counted in advance, because the backup is large, or the leaders keep changing"
                .to_owned(),
        }];
        let private = self.changes.iter().map(|changes| changes.kept_private.0).filter(|count| *count > 0);
        lines.extend(
            private.map(|count| format!("the public ACL of {} is not restored", counted(count, "object"))),
        );
        lines.extend(self.effects.iter().cloned());
        lines
    }

    fn offer(&self) -> Vec<Cell> {
        if self.other_settings.is_empty() {
            return Vec::new();
        }
        let Self { cli, target, at_ts, .. } = self;
        let sections = self.other_settings.join(", ");
        vec![
            Cell::new(Tone::Warn, format!("these settings of the backup are not restored: {sections}")),
            "to take them over, save them, review them, and apply them:".into(),
            format!("{cli} cluster export --from-backup {} --at {at_ts} > from-backup.yaml", quoted(target))
                .into(),
            format!("{cli} cluster apply -f from-backup.yaml").into(),
        ]
    }

    fn source(&self) -> String {
        format!("source: {} of backup {} in {}", bytes_text(self.bytes.0), self.backup_id, self.target)
    }
}

impl Report for RestoreReport {
    const KIND: &'static str = "Restore";

    fn table(&self) -> Table {
        Table::new().line(self.sentence()).lines(self.details()).line(self.source()).lines(self.offer())
    }

    fn short(&self) -> String {
        format!("{} {}\n", self.backup_id, self.at)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RestoreCancelReport {
    /// False if no restore was running.
    pub undone: bool,
}

impl Report for RestoreCancelReport {
    const KIND: &'static str = "RestoreCancel";

    fn table(&self) -> Table {
        Table::new().line(self.short().trim_end())
    }

    fn short(&self) -> String {
        if self.undone { "the restore is undone\n" } else { "no restore is running\n" }.to_owned()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DrillReport {
    /// The restore into the temporary node.
    pub restore: RestoreReport,
    pub values: Decimal,
    /// A hash of all restored keys and values.
    pub digest: String,
    /// Null if no other digest of the same time was available.
    pub compared_with: Option<DigestSource>,
    pub equal: Option<bool>,
    pub took_ms: Millis,
    /// The time of a restore into a cluster with the current number of nodes, if they are as fast as this machine.
    pub estimated_ms: Millis,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DigestSource {
    /// The running cluster has computed the digest from its own data.
    Cluster,
    /// The cluster has computed the digest when it wrote the full copy.
    Manifest,
}

impl DrillReport {
    pub fn problem(&self) -> Option<CliError> {
        match self.equal {
            None => {
                return Some(CliError::new(Code::DrillInconclusive, "the restored values were not compared"));
            }
            Some(true) if self.values.0 == 0 => {
                return Some(CliError::new(Code::DrillInconclusive, "the backup has no values"));
            }
            Some(_) => {}
        }
        (self.equal == Some(false)).then(|| {
            CliError::new(
                Code::DigestsDiffer,
                format!("backup {} does not restore the original data", self.restore.backup_id),
            )
            .state("nothing was changed; do not rely on this backup")
            .hint("{cli} backup create TARGET   # then repeat the drill, and report this as a bug")
        })
    }
}

impl Report for DrillReport {
    const KIND: &'static str = "BackupDrill";

    fn table(&self) -> Table {
        let source = match self.compared_with {
            Some(DigestSource::Manifest) => "the digest in the manifest",
            _ => "the digest of the running cluster",
        };
        let comparison = match self.equal {
            Some(true) => Cell::new(Tone::Good, format!("their digest equals {source}")),
            Some(false) => Cell::new(Tone::Bad, format!("their digest DIFFERS from {source}")),
            None => Cell::new(Tone::Warn, "their digest was not compared"),
        };
        Table::new()
            .line(format!(
                "a temporary node has restored {} of {}",
                counted(self.values.0, "value"),
                self.restore.at
            ))
            .line(self.restore.source())
            .line(comparison)
            .line(format!(
                "it took {}; a real restore takes about {} on machines like this one",
                self.took_ms, self.estimated_ms
            ))
    }

    fn short(&self) -> String {
        format!("{} {} {}\n", self.restore.backup_id, self.digest, self.estimated_ms.0)
    }
}
