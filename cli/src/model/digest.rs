//! `cluster digest`: compares the data of the replicas.

use schemars::JsonSchema;
use serde::Serialize;

use super::missing_answers::{blockers, partial_error};
use super::{Decimal, Report};
use crate::error::{Blocker, CliError, Code};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::{Cell, Grid, Table, Tone};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DigestReport {
    pub cluster_name: String,
    pub group_id: Decimal,
    /// The log index at which the data was hashed.
    pub index: Decimal,
    /// The timestamp at which the data was read.
    pub ts: Decimal,
    /// Whether all digests are equal; null if fewer than two members answered.
    pub equal: Option<bool>,
    pub members: Vec<DigestRow>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DigestRow {
    pub member: String,
    pub role: &'static str,
    pub digest: Option<String>,
    pub rows: Option<Decimal>,
    pub keys: Option<Decimal>,
    /// True if this member's digest differs from the leader's digest.
    pub differs: bool,
    pub error: Option<String>,
}

impl DigestReport {
    /// Returns the error of the command. Different digests have priority over missing answers.
    pub fn problem(&self) -> Option<CliError> {
        let differing = self.members.iter().filter(|row| row.differs);
        let names: Vec<&str> = differing.map(|row| row.member.as_str()).collect();
        if names.is_empty() {
            let silent = blockers(self.members.iter().map(|row| (&row.member, &row.error)));
            return partial_error(silent, |_, names| {
                format!("there is no digest from {names}; all others are equal")
            });
        }
        let (index, list) = (self.index, names.join(", "));
        let text = format!("at index {index}, the data of {list} differs from that of the leader");
        let blocker = |name| Blocker::new(name, "the digest differs from that of the leader");
        Some(CliError::new(Code::DigestsDiffer, text).blocked_by(names.into_iter().map(blocker).collect()))
    }
}

impl Report for DigestReport {
    const KIND: &'static str = "ClusterDigest";

    fn table(&self) -> Table {
        let verdict = match self.equal {
            Some(true) => "all digests are equal",
            Some(false) => "REPLICAS DIFFER",
            None => "no other member has answered",
        };
        let tone = if self.equal == Some(false) { Tone::Bad } else { Tone::Plain };
        let Self { cluster_name, group_id, index, .. } = self;
        let text = format!("Cluster {cluster_name}   group {group_id}   index {index}   {verdict}");
        let grid = Grid::of(&self.members)
            .left("NODE", Always, |row| &row.member)
            .left("ROLE", IfRoom(2), |row| row.role)
            .left("DIGEST", Always, digest_cell)
            .may_be_cut(24)
            .right("KEYS", IfRoom(1), |row| Cell::maybe(row.keys))
            .right("ROWS", IfRoom(3), |row| Cell::maybe(row.rows));
        Table::new().line(Cell::new(tone, text)).grid(grid)
    }

    fn short(&self) -> String {
        let line = |row: &DigestRow| format!("{} {}\n", row.member, row.digest.as_deref().unwrap_or("-"));
        self.members.iter().map(line).collect()
    }
}

/// Shows only the beginning of the digest. JSON and YAML output contain the whole digest.
fn digest_cell(row: &DigestRow) -> Cell {
    match (&row.digest, &row.error, row.differs) {
        (Some(digest), _, false) => format!("{digest:.16}").into(),
        (Some(digest), _, true) => Cell::new(Tone::Bad, format!("{digest:.16} DIFFERS")),
        (None, error, _) => Cell::new(Tone::Warn, error.as_deref().unwrap_or_default()),
    }
}
