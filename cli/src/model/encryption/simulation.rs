//! `encryption retire-dek --simulate`: shows which data would become unreadable without a key.
//!
//! The preflight checks report which data on the members still needs the key. The cluster has no list of its backups.
//! So the operator names the backups, and this command reads their manifests.
//!
//! A backup contains its own copies of the keys, wrapped by a KEK. The backup stays readable as long as this KEK
//! exists.

use std::path::Path;

use elastickv_offline::backup::Backup;
use elastickv_types::{KekLabel, KeyId};
use schemars::JsonSchema;
use serde::Serialize;

use super::{FindingView, JudgementView, key_hex};
use crate::error::{Code, Warning};
use crate::model::kms::kek_text;
use crate::model::{Decimal, Report, optional_kek_label};
use crate::output::{Cell, Table, Tone};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SimulationReport {
    pub cluster_name: String,
    pub key_id: u32,
    pub key_hex: String,
    /// The data that still needs the key.
    pub unreadable: Vec<Unreadable>,
    /// The backups that the operator named.
    pub backups: Vec<BackupNeed>,
    #[serde(flatten)]
    pub judgement: JudgementView,
}

/// Data that is, or may be, encrypted with the key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Unreadable {
    pub member: String,
    /// The kind of data: "values", "reads", "snapshot", "log" or "set-aside" (leftover files). "unknown" means that any
    /// data on the member may need the key.
    pub what: &'static str,
    pub because: String,
    /// False if the member has not searched for this data yet.
    #[serde(skip)]
    searched: bool,
}

/// How a backup depends on the key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BackupNeed {
    pub directory: String,
    pub taken_at: String,
    /// The number of values that are encrypted with the key.
    pub rows: Decimal,
    /// The KEK that wraps the backup's copy of the key; null if the backup does not contain the key.
    #[schemars(schema_with = "optional_kek_label")]
    pub wrapped_by: Option<KekLabel>,
}

impl BackupNeed {
    pub fn of(dir: &Path, backup: &Backup, key: KeyId) -> Self {
        let count = backup.manifest.keys.iter().find(|count| count.key_id == key.get());
        let held = backup.keys.as_ref().and_then(|keys| keys.keys.get(&key));
        Self {
            directory: dir.display().to_string(),
            taken_at: backup.manifest.taken_at.clone(),
            rows: Decimal(count.map_or(0, |count| count.rows)),
            wrapped_by: held.map(|held| held.kek.clone()),
        }
    }

    fn line(&self) -> Cell {
        let Self { directory, rows, .. } = self;
        let needs = format!("backup {directory} needs the DEK for {rows} values");
        match (rows.0, self.wrapped_by.as_ref().map(kek_text)) {
            (0, _) => Cell::from(format!("backup {directory} does not need the DEK")),
            (_, None) => Cell::new(Tone::Bad, format!("{needs}, but does not contain it")),
            (_, Some(kek)) => Cell::new(
                Tone::Warn,
                format!("{needs}, and contains a copy that is wrapped with {kek}: keep that KEK"),
            ),
        }
    }
}

impl SimulationReport {
    pub fn new(
        cluster_name: String,
        key_id: u32,
        judgement: JudgementView,
        backups: Vec<BackupNeed>,
    ) -> Self {
        let unreadable = judgement.findings.iter().filter_map(Unreadable::of).collect();
        Self { cluster_name, key_id, key_hex: key_hex(key_id), unreadable, backups, judgement }
    }

    /// Warns about each backup that needs the key. After the retirement, only backups have a copy of the key.
    pub fn warnings(&self) -> Vec<Warning> {
        let affected = self.backups.iter().filter(|backup| backup.rows.0 > 0);
        affected.map(|backup| Warning::new(Code::BackupNeedsKey, backup.line().text)).collect()
    }
}

impl Unreadable {
    fn of(finding: &FindingView) -> Option<Self> {
        let reason = finding.reason.as_deref().filter(|_| finding.blocks())?;
        let what = match reason {
            "RowsLeft" | "NotCounted" | "CountedBefore" | "RewriteAtWork" => "values",
            "OlderReads" => "reads",
            "SnapshotFromBefore" | "SnapshotUnderWay" => "snapshot",
            "LogFromBefore" | "BeforeKeyFloor" => "log",
            "Leftovers" => "set-aside",
            "Unreachable" | "WrongNode" | "ForeignCluster" => "unknown",
            _ => return None,
        };
        let because = finding.message.clone().unwrap_or_default();
        let searched =
            what != "unknown" && !matches!(reason, "NotCounted" | "CountedBefore" | "RewriteAtWork");
        Some(Self { member: finding.member.clone()?, what, because, searched })
    }

    fn line(&self, key: u32) -> Cell {
        let Self { member, what, because, .. } = self;
        if self.searched {
            Cell::new(Tone::Bad, format!("unreadable without DEK {key}: {what} of {member}: {because}"))
        } else {
            Cell::new(Tone::Warn, format!("not known yet for {member}: {because}"))
        }
    }
}

impl Report for SimulationReport {
    const KIND: &'static str = "RetireSimulation";

    fn table(&self) -> Table {
        let unknown = "The cluster does not know its backups: check them with --backup DIR.";
        let table = self.judgement.table();
        table
            .lines(self.unreadable.iter().map(|item| item.line(self.key_id)))
            .lines(self.backups.iter().map(BackupNeed::line))
            .lines(self.backups.is_empty().then_some(unknown))
    }

    fn short(&self) -> String {
        let unreadable =
            self.unreadable.iter().map(|item| format!("unreadable {} {}\n", item.member, item.what));
        let backups = self.backups.iter().map(|item| format!("backup {} {}\n", item.directory, item.rows));
        unreadable.chain(backups).chain([self.judgement.short()]).collect()
    }
}
