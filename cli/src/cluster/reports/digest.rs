//! `cluster digest`: compares the data of the replicas.

use schemars::JsonSchema;
use serde::Serialize;

use crate::client::MemberRole;
use crate::error::{Blocker, CliError, Code};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::Decimal;
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;
use crate::report::missing_answers::{blockers, partial_error};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DigestReport {
    pub cluster_name: String,
    /// The first of the compared groups. `index` and `ts` belong to this group.
    pub group_id: Decimal,
    /// The log index at which the data was hashed.
    pub index: Decimal,
    /// The timestamp at which the data was read.
    pub ts: Decimal,
    /// Whether the digests within each group are equal; null if no two members of a group answered.
    pub equal: Option<bool>,
    /// One entry for each group and member.
    pub members: Vec<DigestRow>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DigestRow {
    pub member: String,
    pub group_id: Decimal,
    pub role: MemberRole,
    pub digest: Option<String>,
    pub rows: Option<Decimal>,
    pub keys: Option<Decimal>,
    /// True if this member's digest differs from the leader's digest.
    pub differs: bool,
    pub error: Option<String>,
}

impl DigestReport {
    /// Adds the result of another group.
    pub fn combine(mut self, other: Self) -> Self {
        self.equal = self.equal.into_iter().chain(other.equal).min();
        self.members.extend(other.members);
        self
    }

    fn group_count(&self) -> usize {
        self.members.chunk_by(|one, next| one.group_id == next.group_id).count()
    }

    fn replica_name(&self, row: &DigestRow) -> String {
        match self.group_count() {
            1 => row.member.clone(),
            _ => format!("{} in group {}", row.member, row.group_id),
        }
    }

    /// Returns the error of the command. Different digests have priority over missing answers.
    pub fn problem(&self) -> Option<CliError> {
        let differing: Vec<&DigestRow> = self.members.iter().filter(|row| row.differs).collect();
        if differing.is_empty() {
            let silent = blockers(self.members.iter().map(|row| (&row.member, &row.error)));
            return partial_error(silent, |_, names| {
                format!("there is no digest from {names}; all others are equal")
            });
        }
        let list = differing.iter().map(|row| self.replica_name(row)).collect::<Vec<_>>().join(", ");
        let position =
            if self.group_count() == 1 { format!("at index {}, ", self.index) } else { String::new() };
        let text = format!("{position}the data of {list} differs from that of the leader");
        let blocker =
            |row: &DigestRow| Blocker::new(&row.member, "the digest differs from that of the leader");
        Some(
            CliError::new(Code::DigestsDiffer, text).blocked_by(differing.into_iter().map(blocker).collect()),
        )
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
        let (scope, grid) = match (self.group_count(), Grid::of(&self.members)) {
            (1, grid) => (format!("group {group_id}   index {index}"), grid),
            (count, grid) => (format!("{count} groups"), grid.right("GROUP", Always, |row| row.group_id)),
        };
        let text = format!("Cluster {cluster_name}   {scope}   {verdict}");
        let grid = grid
            .left("NODE", Always, |row| &row.member)
            .left("ROLE", IfRoom(2), |row| row.role)
            .left("DIGEST", Always, digest_cell)
            .may_be_cut(24)
            .right("KEYS", IfRoom(1), |row| Cell::maybe(row.keys))
            .right("ROWS", IfRoom(3), |row| Cell::maybe(row.rows));
        Table::new().line(Cell::new(tone, text)).grid(grid)
    }

    fn short(&self) -> String {
        let several = self.group_count() > 1;
        let line = |row: &DigestRow| {
            let group = if several { format!(" {}", row.group_id) } else { String::new() };
            format!("{} {}{group}\n", row.member, row.digest.as_deref().unwrap_or("-"))
        };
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
