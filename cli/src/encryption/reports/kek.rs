//! The report of `encryption replace-kek`.

use schemars::JsonSchema;
use serde::Serialize;

use super::ExposureView;
use super::exposure::Theft;
use crate::output::amounts::counted;
use crate::output::{Cell, Table, Tone};
use crate::report::{KekView, Report};

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct KekReport {
    pub cluster_name: String,
    /// The KEK that wraps the DEKs now.
    pub kek: KekView,
    /// The previous KEK in the settings of the leader.
    pub old_kek: Option<KekView>,
    /// False if the DEKs had their KEK before this command.
    pub rewrapped_deks: bool,
    /// The DEKs that the old KEK has wrapped are retired, because it has leaked, or was on a disk with data.
    pub replaced_deks: bool,
    /// The number of backups that the new KEK alone has opened.
    pub backups: usize,
    /// The cluster may have forgotten old backups by hand. If they are in other targets, they still need the old KEK.
    pub may_have_older_backups: bool,
    pub old_kek_is_needed: bool,
    /// Null without --leaked.
    pub leak: Option<LeakView>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct LeakView {
    /// False if the cluster has no backup schedule.
    pub new_backup: bool,
    pub exposure: ExposureView,
}

impl LeakView {
    fn lines(&self) -> Vec<String> {
        let mut lines = vec![
            "The DEKs from before that KEK are retired. The thief can still read older disks and backups."
                .to_owned(),
        ];
        let mut steps = Vec::new();
        if self.new_backup {
            lines.push("The schedule has made a new backup.".to_owned());
        } else {
            steps.push(("there is no schedule that makes a new backup", "elastickv-admin backup create URL"));
        }
        let causes = &self.exposure.causes;
        if !self.exposure.judged
            || causes.iter().any(|cause| matches!(cause.name.as_str(), "UsersUnknown" | "MemberSilent"))
        {
            steps.push(("not all credentials could be checked", "elastickv-admin doctor"));
        }
        let open = causes.iter().filter(|cause| cause.needs_action || cause.stolen == Theft::Backup);
        steps.extend(open.filter_map(|cause| Some((cause.message.as_str(), cause.remedy.as_deref()?))));
        steps.push((
            "the cluster does not track the credentials of a backup target",
            "replace them, if the nodes have any",
        ));
        lines.push("Now do these steps. `doctor` reports the credentials that remain:".to_owned());
        for (number, (problem, remedy)) in (1..).zip(steps) {
            lines.extend([format!("{number}. {problem}"), format!("- do: {remedy}")]);
        }
        lines
    }
}

impl Report for KekReport {
    const KIND: &'static str = "KekReplaced";

    fn table(&self) -> Table {
        let backups = counted(self.backups as u64, "backup");
        let unchanged = "That KEK was already in use. This run has only continued the change to it.";
        let replaced = "The old KEK was on a disk with data, so the DEKs that it has wrapped are retired.";
        let table = Table::new()
            .line(format!("The DEKs and {backups} need the KEK {}. Keep it.", self.kek))
            .lines((!self.rewrapped_deks).then(|| Cell::new(Tone::Warn, unchanged)))
            .lines((self.replaced_deks && self.leak.is_none()).then_some(replaced))
            .lines(self.leak.iter().flat_map(LeakView::lines))
            .line("Not checked: copies of backups, targets that `backup list` omits, and other clusters.")
            .line("A target with versioning or object lock keeps the keys that the old KEK opens.");
        match &self.old_kek {
            _ if self.old_kek_is_needed => table,
            _ if self.may_have_older_backups => table.line(Cell::new(
                Tone::Warn,
                "`backup list` is full. If you have older backups in other targets, keep the old KEK.",
            )),
            None => table.line("Nothing else needs an earlier KEK, or an earlier version of this one."),
            Some(old) => table
                .line("Remove kek-previous from the settings of the nodes.")
                .line(Cell::new(Tone::Good, format!("The old KEK can be destroyed: {old}"))),
        }
    }

    fn short(&self) -> String {
        format!("{}\n", if self.old_kek_is_needed { "old-kek-needed" } else { "replaced" })
    }
}
