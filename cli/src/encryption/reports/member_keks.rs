//! The KEK of each member, as `--dry-run` and `doctor` show it.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use super::EncryptionStatusReport;
use crate::output::ColumnVisibility::Always;
use crate::output::amounts::utc;
use crate::output::{Cell, Grid, Table};
use crate::report::KekView;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct MemberKek {
    pub member: String,
    pub kek: KekView,
    /// When the node last wrapped or unwrapped a key with a KEK; null if this has not happened since the node started.
    pub last_success_at: Option<String>,
}

impl MemberKek {
    /// The members that have answered and have a KEK.
    pub fn of(status: &EncryptionStatusReport) -> Vec<Self> {
        let keks = status.members.iter().filter_map(|member| {
            let last_success_at = member.kek_last_success_at.clone();
            Some(Self { member: member.name.clone(), kek: member.kek.clone()?, last_success_at })
        });
        keks.collect()
    }

    pub fn of_facts(facts: &v1::MemberFacts) -> Option<Self> {
        let last_success_at = facts.kek_last_success_ms.map(utc);
        Some(Self { member: facts.node_name.clone(), kek: facts.kek.as_ref()?.into(), last_success_at })
    }

    /// Appends a row for each member, or nothing if no member has a KEK.
    pub fn append(table: Table, keks: &[Self]) -> Table {
        if keks.is_empty() {
            return table;
        }
        let grid = Grid::of(keks)
            .left("NODE", Always, |row| &row.member)
            .left("KEK", Always, |row| row.kek.to_string())
            .may_be_cut(12)
            .left("LAST SUCCESS", Always, |row| Cell::maybe(row.last_success_at.as_ref()));
        table.grid(grid)
    }
}
