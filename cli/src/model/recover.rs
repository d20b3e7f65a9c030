//! The report of `recover`, which creates a new cluster after a majority of the voters was lost.

use elastickv_offline::Survivor;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Decimal, Report, RestoreReport, utc};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::{Cell, Grid, Table, Tone};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RecoverReport {
    /// The id of the lost cluster.
    pub cluster_id: String,
    pub cluster_name: String,
    /// The surviving members. The first member has the newest log, and its data is recovered.
    pub survivors: Vec<SurvivorRow>,
    /// Members whose directory was not given.
    pub missing: Vec<String>,
    pub voters: usize,
    /// The number of voters in `survivors`. If these voters form a majority, the cluster is not lost.
    pub surviving_voters: usize,
    /// The first node of the new cluster; null if nothing was recovered.
    pub recovered: Option<RestoreReport>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SurvivorRow {
    pub directory: String,
    pub node: String,
    /// The term of the last entry in the member's log.
    pub last_term: Option<Decimal>,
    pub last_index: Option<Decimal>,
    pub applied_index: Option<Decimal>,
    /// The time of the newest write in the member's store. After a crash, its log can contain newer writes.
    pub last_write_at: Option<String>,
}

impl RecoverReport {
    /// `survivors` must not be empty. Its first entry must be the member with the newest log.
    pub fn of(survivors: &[Survivor]) -> Self {
        let first = survivors.first();
        let survived = |name: &_| survivors.iter().any(|survivor| survivor.dir.identity().node == *name);
        let members = || first.iter().flat_map(|first| first.membership.members.iter());
        let voters =
            || members().filter(|(id, _)| first.is_some_and(|first| first.membership.is_voter(**id)));
        let mut missing: Vec<String> = members()
            .filter(|(_, member)| !survived(&member.name))
            .map(|(_, member)| member.name.to_string())
            .collect();
        missing.sort_unstable();
        let rows = survivors.iter().map(|survivor| SurvivorRow {
            directory: survivor.dir.path().display().to_string(),
            node: survivor.dir.identity().node.to_string(),
            last_term: survivor.last.map(|last| Decimal(last.term.get())),
            last_index: survivor.last.map(|last| Decimal(last.index.get())),
            applied_index: survivor.applied.map(|applied| Decimal(applied.index.get())),
            last_write_at: Some(survivor.last_write.unix_ms()).filter(|ms| *ms > 0).map(utc),
        });
        Self {
            cluster_id: first.map(|first| first.dir.cluster().to_string()).unwrap_or_default(),
            cluster_name: first.map(|first| first.dir.cluster_name().to_string()).unwrap_or_default(),
            survivors: rows.collect(),
            missing,
            voters: voters().count(),
            surviving_voters: voters().filter(|(_, member)| survived(&member.name)).count(),
            recovered: None,
        }
    }

    /// The text of the confirmation prompt.
    pub fn consequences(&self) -> Vec<String> {
        let Some(best) = self.survivors.first() else { return Vec::new() };
        let mut lines = vec![format!("a new cluster continues with the data of {}", best.node)];
        if 2 * self.surviving_voters > self.voters {
            let (here, all) = (self.surviving_voters, self.voters);
            lines.push(format!(
                "THE CLUSTER IS NOT LOST: {here} of {all} voters are here. Start them instead, and nothing is lost"
            ));
            return lines;
        }
        let missing = self.missing.join(", ");
        lines.push(format!("acknowledged writes that only {missing} had are lost"));
        if let Some(at) = &best.last_write_at {
            lines.push(format!("{} has all writes up to {at}, and maybe later ones", best.node));
        }
        lines.push(format!(
            "do not start {missing} with their old data again: they would serve the old cluster"
        ));
        lines
    }
}

impl Report for RecoverReport {
    const KIND: &'static str = "Recover";

    fn table(&self) -> Table {
        let first = self.survivors.first();
        let tone = |row: &SurvivorRow| if first == Some(row) { Tone::Good } else { Tone::Plain };
        let grid = Grid::of(&self.survivors)
            .left("MEMBER", Always, |row| Cell::new(tone(row), &row.node))
            .right("TERM", Always, |row| Cell::maybe(row.last_term))
            .right("LOG END", Always, |row| Cell::maybe(row.last_index))
            .right("APPLIED", IfRoom(1), |row| Cell::maybe(row.applied_index))
            .left("DIRECTORY", Always, |row| &row.directory);
        let mut table = Table::new().grid(grid);
        let Some(recovered) = &self.recovered else { return table.lines(self.consequences()) };
        table.blocks.extend(recovered.table().blocks);
        table
            .line("Then empty the data directories of the other machines, start their nodes with --join, and add each:")
            .line("elastickv-admin cluster add-learner NAME HOST:PORT   # then: cluster promote NAME")
    }
}
