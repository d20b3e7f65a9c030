//! `encryption retire-dek --dry-run`: shows which data would become unreadable without a key.
//!
//! The preflight checks report which data on the members still needs the key. Backups never need it.

use schemars::JsonSchema;
use serde::Serialize;

use super::{FindingView, JudgementView, key_hex};
use crate::backup::reports::KekNeed;
use crate::output::{Cell, Table, Tone, states};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SimulationReport {
    pub cluster_name: String,
    pub key_id: u32,
    pub key_hex: String,
    /// The data that still needs the key.
    pub unreadable: Vec<Unreadable>,
    /// The KEKs that the backups of the cluster need; null if that is unknown.
    pub backup_keks: Option<Vec<KekNeed>>,
    #[serde(flatten)]
    pub judgement: JudgementView,
}

states! {
    pub enum DataKind { Values, Files, Reads, Snapshot, Log, SetAside, Unknown }
}

/// Data that is, or may be, encrypted with the key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Unreadable {
    pub member: String,
    /// The kind of data: "values", "files", "reads", "snapshot", "log" or "set-aside" (leftover files). "unknown" means
    /// that any data on the member may need the key.
    pub what: DataKind,
    pub because: String,
    /// False if the member has not searched for this data yet.
    #[serde(skip)]
    searched: bool,
}

impl SimulationReport {
    pub fn new(
        cluster_name: String,
        key_id: u32,
        judgement: JudgementView,
        backup_keks: Option<Vec<KekNeed>>,
    ) -> Self {
        let unreadable = judgement.findings.iter().filter_map(Unreadable::of).collect();
        Self { cluster_name, key_id, key_hex: key_hex(key_id), unreadable, backup_keks, judgement }
    }
}

impl Unreadable {
    fn of(finding: &FindingView) -> Option<Self> {
        let reason = finding.reason.as_deref().filter(|_| finding.blocks())?;
        let what = match reason {
            "RowsLeft" | "NotCounted" | "CountedBefore" | "RewriteAtWork" => DataKind::Values,
            "FilesLeft" => DataKind::Files,
            "OlderReads" => DataKind::Reads,
            "SnapshotFromBefore" | "SnapshotUnderWay" => DataKind::Snapshot,
            "LogFromBefore" | "BeforeKeyFloor" => DataKind::Log,
            "Leftovers" => DataKind::SetAside,
            "Unreachable" | "WrongNode" | "ForeignCluster" => DataKind::Unknown,
            _ => return None,
        };
        let because = finding.message.clone().unwrap_or_default();
        let searched =
            what != DataKind::Unknown && !matches!(reason, "NotCounted" | "CountedBefore" | "RewriteAtWork");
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
        let table = self.judgement.table();
        table
            .lines(self.unreadable.iter().map(|item| item.line(self.key_id)))
            .lines(self.backup_keks.iter().flat_map(|needs| KekNeed::lines(needs)))
    }

    fn short(&self) -> String {
        let unreadable =
            self.unreadable.iter().map(|item| format!("unreadable {} {}\n", item.member, item.what));
        unreadable.chain([self.judgement.short()]).collect()
    }
}
