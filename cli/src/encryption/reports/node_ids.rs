//! `encryption probe-node-id`: the node ids that are part of nonces.

use std::collections::BTreeMap;

use elastickv_types::NodeName;
use schemars::JsonSchema;
use serde::Serialize;

use crate::error::{Blocker, CliError, Code};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct NodeIdsReport {
    pub nodes: Vec<NodeIdRow>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct NodeIdRow {
    pub name: String,
    /// Whether a member with this name already exists.
    pub member: bool,
    pub full_id_hex: String,
    pub short_id: u16,
    pub short_id_hex: String,
    /// Other names with the same short id.
    pub clashes_with: Vec<String>,
}

impl NodeIdsReport {
    /// Builds one row for each name, sorted by name. A name that is in both lists gets only one row.
    pub fn of(members: &[NodeName], given: &[NodeName]) -> Self {
        let mut names: BTreeMap<&NodeName, bool> = given.iter().map(|name| (name, false)).collect();
        names.extend(members.iter().map(|name| (name, true)));
        let clashing = |name: &NodeName| {
            let same =
                |other: &&NodeName| *other != name && other.full_id().short() == name.full_id().short();
            names.keys().copied().filter(same).map(ToString::to_string).collect()
        };
        let row = |(name, member): (&&NodeName, &bool)| NodeIdRow {
            name: name.to_string(),
            member: *member,
            full_id_hex: name.full_id().to_string(),
            short_id: name.full_id().short().get(),
            short_id_hex: name.full_id().short().to_string(),
            clashes_with: clashing(name),
        };
        Self { nodes: names.iter().map(row).collect() }
    }

    pub fn problem(&self) -> Option<CliError> {
        let clashing = self.nodes.iter().filter(|row| !row.clashes_with.is_empty()).map(|row| {
            let others = row.clashes_with.join(", ");
            Blocker::new(&row.name, format!("has the short id {}, like {others}", row.short_id_hex))
        });
        let clashing: Vec<Blocker> = clashing.collect();
        let text = "some names have the same short id, so these nodes cannot be in the same cluster";
        (!clashing.is_empty()).then(|| CliError::new(Code::NodeIdCollision, text).blocked_by(clashing))
    }
}

impl Report for NodeIdsReport {
    const KIND: &'static str = "NodeIds";

    fn table(&self) -> Table {
        let grid = Grid::of(&self.nodes)
            .left("NODE", Always, |row| &row.name)
            .left("SHORT ID", Always, |row| &row.short_id_hex)
            .left("FULL ID", IfRoom(1), |row| &row.full_id_hex)
            .left("MEMBER", IfRoom(2), |row| if row.member { "yes" } else { "no" })
            .left("CLASH", Always, |row| match row.clashes_with.as_slice() {
                [] => Cell::from("-"),
                names => Cell::new(Tone::Bad, names.join(", ")),
            });
        Table::new().grid(grid)
    }

    fn short(&self) -> String {
        let line = |row: &NodeIdRow| format!("{} {} {}\n", row.name, row.short_id_hex, row.full_id_hex);
        self.nodes.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(of: &[&str]) -> Vec<NodeName> {
        of.iter().map(|name| name.parse().expect("a valid node name")).collect()
    }

    #[test]
    fn detects_equal_short_ids() {
        let short = |name: &str| name.parse::<NodeName>().unwrap().full_id().short();
        let other = (2..).map(|number| format!("n{number}")).find(|name| short(name) == short("n1")).unwrap();
        let report = NodeIdsReport::of(&names(&["n1"]), &names(&[&other, "n2"]));
        let clashing: Vec<_> = report.nodes.iter().filter(|row| !row.clashes_with.is_empty()).collect();
        assert_eq!(clashing.len(), 2);
        assert!(report.problem().is_some());
    }

    #[test]
    fn a_given_name_that_belongs_to_a_member_is_listed_once() {
        let report = NodeIdsReport::of(&names(&["n1", "n2"]), &names(&["n1"]));
        assert_eq!(report.nodes.len(), 2);
        assert!(report.problem().is_none());
    }
}
