//! Formats the evidence report as Markdown.

use super::evidence::{Attestation, EvidenceReport, LeakEvidence};
use super::history::result_cell;
use super::{EncryptionStage, KeyView, OperationView};
use crate::backup::reports::KekNeed;
use crate::output::ColumnVisibility::Always;
use crate::output::layout::rows;
use crate::output::{Cell, Column, Grid};

/// Replaces characters that would end a cell or a line.
fn escaped(text: &str) -> String {
    match text {
        "" => "-".to_owned(),
        text => text.replace(char::is_control, " ").replace('|', "\\|"),
    }
}

fn table<T>(grid: &Grid<T>) -> String {
    let line = |cells: Vec<String>| format!("| {} |\n", cells.join(" | "));
    let columns: Vec<&Column> = grid.columns.iter().collect();
    let titles = line(columns.iter().map(|column| column.title.clone()).collect());
    let rows = rows(&columns).map(|row| line(row.iter().map(|cell| escaped(&cell.text)).collect()));
    format!("{titles}|{}\n{}", "---|".repeat(columns.len()), rows.collect::<String>())
}

fn table_or_none<T>(grid: &Grid<T>) -> String {
    if grid.columns.iter().all(|column| column.cells.is_empty()) { "None.\n".to_owned() } else { table(grid) }
}

impl EvidenceReport {
    pub fn markdown(&self) -> String {
        let attested = self.members.iter().filter(|member| member.attested).count();
        let agreement = match self.members_agree {
            true => "Members at the same index have the same state.",
            false => "**Two members at the same index have different states.**",
        };
        let cut = match self.operations_cut && !self.operations.is_empty() {
            true => "Older operations are not listed.\n\n",
            false => "",
        };
        let exposure = Vec::from_iter(self.exposure.lines().into_iter().map(|line| line.text)).join("\n\n");
        let backups =
            self.backup_keks.as_ref().map_or("Unknown.".to_owned(), |needs| KekNeed::lines(needs).join("\n"));
        format!(
            "# Encryption of {}\n\n{}\n\
             ## What a thief would get\n\n{exposure}\n\n\
             ## Members\n\n{attested} of {} members reported their state. {agreement}\n\n{}\n\
             ## Data encryption keys (DEKs)\n\n{}\n\
             ## Operations\n\n{cut}{}\n\
             ## Leak scans\n\n{}\n\
             ## Backups\n\n{backups}\n\n\
             ## What the encryption does not hide\n\n{}",
            escaped(&self.cluster_name),
            self.facts(),
            self.members.len(),
            table(&members(&self.members)),
            table_or_none(&keys(&self.keys)),
            table_or_none(&operations(&self.operations)),
            table_or_none(&leak_scans(&self.leak_scans)),
            self.visible.iter().map(|fact| format!("- {fact}\n")).collect::<String>(),
        )
    }

    fn facts(&self) -> String {
        let facts = [
            ("cluster", Cell::from(&self.cluster_id)),
            ("taken", Cell::from(&self.taken_at)),
            ("program", Cell::from(&self.made_by)),
            ("reported by", Cell::maybe(self.told_by.as_ref())),
            ("stage", Cell::from(self.stage.map_or("unknown".to_owned(), EncryptionStage::description))),
            ("DEKs created at index", Cell::maybe(self.bootstrap_index)),
            ("values encrypted from index", Cell::maybe(self.storage_index)),
            ("log encrypted from index", Cell::maybe(self.raft_index)),
            ("older data encrypted at index", Cell::maybe(self.rewritten_index)),
        ];
        let grid = Grid::of(&facts);
        table(&grid.left("fact", Always, |(fact, _)| fact).left("value", Always, |(_, value)| value.clone()))
    }
}

fn members(members: &[Attestation]) -> Grid<&Attestation> {
    let attested = |member: &Attestation| match (member.attested, &member.error) {
        (true, _) => "yes".to_owned(),
        (false, Some(error)) => format!("**no**: {error}"),
        (false, None) => "**no**".to_owned(),
    };
    Grid::of(members)
        .left("node", Always, |member| &member.name)
        .left("role", Always, |member| member.role)
        .left("attested", Always, attested)
        .left("stage", Always, |member| Cell::maybe(member.stage.as_ref()))
        .left("encrypts under", Always, |member| {
            let keys: Vec<String> = member.encrypts_under.iter().map(u32::to_string).collect();
            keys.join(", ")
        })
        .left("sidecar", Always, |member| Cell::maybe(member.sidecar))
        .left("index", Always, |member| Cell::maybe(member.control_index))
        .left("fingerprint", Always, |member| Cell::maybe(member.fingerprint.as_ref()))
        .left("KEK", Always, |member| Cell::maybe(member.kek.as_ref()))
        .left("build", Always, |member| Cell::maybe(member.build.as_ref()))
        .left("store", Always, |member| &member.store_id)
}

fn keys(keys: &[KeyView]) -> Grid<&KeyView> {
    Grid::of(keys)
        .left("key", Always, |key| key.key_id)
        .left("hex", Always, |key| &key.key_hex)
        .left("purpose", Always, |key| &key.purpose)
        .left("state", Always, |key| key.state)
        .left("since", Always, |key| &key.created_at)
        .left("index", Always, |key| key.created_index)
        .left("closed", Always, |key| Cell::maybe(key.closed_index))
        .left("retired", Always, |key| Cell::maybe(key.retired_index))
        .left("wrapped by", Always, |key| Cell::maybe(key.kek.as_ref()))
        .left("writers", Always, |key| {
            let names = key.writers.iter().map(|writer| writer.node.as_deref().unwrap_or("(former member)"));
            names.collect::<Vec<_>>().join(", ")
        })
        .left("commitment", Always, |key| &key.commitment)
}

fn operations(operations: &[OperationView]) -> Grid<&OperationView> {
    Grid::of(operations)
        .left("ended", Always, |operation| Cell::maybe(operation.ended_at.as_ref()))
        .left("operation", Always, |operation| operation.kind)
        .left("result", Always, result_cell)
        .left("by", Always, |operation| &operation.actor)
        .left("reason", Always, |operation| &operation.reason)
        .left("index", Always, |operation| Cell::maybe(operation.ended_index))
        .left("id", Always, |operation| &operation.operation_id)
}

fn leak_scans(scans: &[LeakEvidence]) -> Grid<&LeakEvidence> {
    Grid::of(scans)
        .left("directory", Always, |scan| &scan.found.directory)
        .left("files", Always, |scan| &scan.found.files)
        .left("bytes", Always, |scan| &scan.found.bytes)
        .left("canaries", Always, |scan| &scan.found.canaries)
        .left("found", Always, |scan| match scan.is_clean() {
            true => "none".to_owned(),
            false => format!("**{}**", scan.found.canaries_found),
        })
        .left("document", Always, |scan| &scan.file)
        .left("sha256 of the document", Always, |scan| &scan.sha256)
}
