//! The receipt of `encryption erase`.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::amounts::{counted, non_empty, utc};
use crate::output::{Cell, Table, Tone};
use crate::report::{KekView, Report};

const CHECKS: [&str; 3] = [
    "no replica has a row of the resource from before the deletion",
    "no replica has any old version or stored response from before that time",
    "each member has erased the DEKs of these rows from its files",
];

const UNKNOWN: [&str; 5] = [
    "copies that clients have made, including exports",
    "tables, buckets, databases and prefixes from `backup restore --as`",
    "backups that were copied or deleted, and other targets, such as the source of a restore",
    "remains in a backup that began within minutes after an earlier deletion",
    "the disks of removed members, and snapshots of any disk",
];

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ErasureReceipt {
    pub cluster_name: String,
    pub resource: String,
    pub actor: String,
    pub reason: String,
    pub requested_at: String,
    /// The receipt covers all that was written up to this time.
    pub deleted_at: String,
    pub finished_at: String,
    /// False if the resource had no data at the request.
    pub existed: bool,
    /// A client or a restore has written to the resource since. The receipt does not cover that data.
    pub exists_again: bool,
    pub retired_key_ids: Vec<u32>,
    /// What holds for all members.
    pub checks: Vec<String>,
    pub members: Vec<CheckedMember>,
    /// The backups that have rows of the resource.
    pub backups: Vec<KeptBackup>,
    /// These backups may have them.
    pub unchecked_backups: Vec<KeptBackup>,
    /// The copies in the cluster that are known, or were known at the request. They were not erased.
    pub copies: Vec<String>,
    /// Free disk blocks can have the old files, and the retired DEKs that this KEK has wrapped.
    pub free_blocks_kek: KekView,
    /// The cluster no longer uses that KEK. Once it is destroyed, the free blocks are unreadable.
    pub kek_is_replaced: bool,
    /// What the cluster cannot know.
    pub unknown: Vec<String>,
    /// The journal keeps the name of the resource, and may have names of its objects or keys.
    pub name_is_in_journal: bool,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct CheckedMember {
    pub name: String,
    pub checked_at: String,
    pub replicas: u64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct KeptBackup {
    /// Null if the target could not be listed.
    pub id: Option<String>,
    pub target: String,
    /// When the schedule deletes the backup. Null if only `backup delete` does.
    pub until: Option<String>,
    /// The time depends on the next full copy.
    pub until_is_estimate: bool,
    /// Why the backup was not searched.
    pub problem: Option<String>,
}

impl ErasureReceipt {
    pub fn new(cluster_name: String, resource: &str, mut receipt: v1::ErasureReceipt) -> Self {
        receipt.members.sort_by(|one, other| one.name.cmp(&other.name));
        let members = receipt.members.into_iter().map(|member| CheckedMember {
            name: member.name,
            checked_at: utc(member.checked_ms),
            replicas: member.replicas,
        });
        let all_backups = receipt.backups.into_iter().map(|backup| KeptBackup {
            id: non_empty(&backup.id),
            target: backup.target,
            until: backup.expiry_ms.map(utc),
            until_is_estimate: backup.expiry_is_estimate,
            problem: non_empty(&backup.problem),
        });
        let (backups, unchecked_backups) = all_backups.partition(|backup| backup.problem.is_none());
        Self {
            cluster_name,
            resource: resource.to_owned(),
            actor: receipt.actor,
            reason: receipt.reason,
            requested_at: utc(receipt.requested_ms),
            deleted_at: utc(receipt.deleted_ms),
            finished_at: utc(receipt.finished_ms),
            existed: receipt.existed,
            exists_again: receipt.exists_again,
            retired_key_ids: receipt.retired_key_ids,
            checks: CHECKS.map(str::to_owned).into(),
            members: members.collect(),
            backups,
            unchecked_backups,
            copies: receipt.copies,
            free_blocks_kek: KekView::from(&receipt.kek.unwrap_or_default()),
            kek_is_replaced: receipt.kek_is_replaced,
            name_is_in_journal: receipt.in_journal,
            unknown: UNKNOWN.map(str::to_owned).into(),
        }
    }

    fn free_blocks(&self) -> String {
        let kek = &self.free_blocks_kek;
        if self.kek_is_replaced {
            format!("free disk blocks, until the replaced KEK {kek} is destroyed")
        } else {
            format!(
                "free disk blocks, for the holder of the KEK {kek}; to end this, run `encryption replace-kek`"
            )
        }
    }
}

impl KeptBackup {
    fn line(&self) -> String {
        let name = self.id.as_ref().map_or("the backups".to_owned(), |id| format!("backup {id}"));
        let until = match &self.until {
            Some(time) if self.until_is_estimate => format!("about {time}"),
            Some(time) => time.clone(),
            None => "you delete it".to_owned(),
        };
        let problem = self.problem.as_ref().map_or_default(|problem| format!(" (not searched: {problem})"));
        format!("{name} in {}, until {until}{problem}", self.target)
    }
}

fn section(table: Table, title: Cell, lines: impl IntoIterator<Item = String>) -> Table {
    let lines = Vec::from_iter(lines);
    if lines.is_empty() {
        return table;
    }
    lines.iter().fold(table.line("").line(title), |table, line| table.line(format!("- {line}")))
}

impl Report for ErasureReceipt {
    const KIND: &'static str = "ErasureReceipt";

    fn table(&self) -> Table {
        let reason = non_empty(&self.reason).map_or_default(|reason| format!(": {reason}"));
        let keys = Vec::from_iter(self.retired_key_ids.iter().map(u32::to_string)).join(", ");
        let absent = if self.existed { "" } else { " (it had no data then)" };
        let table = Table::new()
            .line(format!("Receipt for the erasure of {} in cluster {}", self.resource, self.cluster_name))
            .line(format!("Requested at {} by {}{reason}", self.requested_at, self.actor))
            .line(format!("Deleted at {}{absent}", self.deleted_at))
            .line(format!("Finished at {}", self.finished_at))
            .line(format!("Retired DEKs: {keys}"))
            .line("This covers nothing that was written after the deletion. --again erases that.");
        let members = self.members.iter().map(|member| {
            format!(
                "{} has searched {} at {}",
                member.name,
                counted(member.replicas, "replica"),
                member.checked_at
            )
        });
        let table =
            section(table, Cell::new(Tone::Plain, "Checked:"), self.checks.iter().cloned().chain(members));
        let kept = self.backups.iter().map(KeptBackup::line);
        let table = section(table, Cell::new(Tone::Warn, "The data is still in:"), kept);
        let possible = self.unchecked_backups.iter().map(KeptBackup::line).chain(self.copies.iter().cloned());
        let table = section(
            table,
            Cell::new(Tone::Warn, "It may still be in:"),
            possible.chain([self.free_blocks()]),
        );
        let journal = self
            .name_is_in_journal
            .then(|| "the journal, with the names in its calls, until they expire".to_owned());
        let table = section(table, Cell::new(Tone::Warn, "Its name stays in:"), journal);
        section(table, Cell::new(Tone::Plain, "The cluster cannot know about:"), self.unknown.iter().cloned())
    }

    fn short(&self) -> String {
        format!("{}\n", self.finished_at)
    }
}
