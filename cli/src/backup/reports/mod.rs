//! Reports of `backup create`, `list`, `schedule` and `verify`.

mod restore;

pub use restore::{DigestSource, DrillReport, RestoreCancelReport, RestoreReport};

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_repository::{Description, Listed};
use elastickv_types::{KekLabel, Timestamp};
use schemars::JsonSchema;
use serde::Serialize;

use crate::encryption::reports::KekView;
use crate::error::{Code, Warning};
use crate::output::ColumnVisibility::{Always, IfRoom, Wide};
use crate::output::amounts::{Decimal, Millis, bytes_text, counted, utc};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

/// Without a schedule, a backup is old after this time.
const MAX_AGE: Duration = Duration::from_secs(7 * 86_400);
/// With a schedule, it is old after this time and four intervals.
const MAX_DELAY: Duration = Duration::from_secs(300);

/// A full copy with its increments.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct BackupView {
    pub target: String,
    pub id: String,
    /// `complete`, `unfinished` or `damaged`.
    pub state: &'static str,
    /// The times that can be restored; null unless the backup is complete.
    pub window: Option<Window>,
    pub increments: Decimal,
    pub full_bytes: Decimal,
    pub increment_bytes: Decimal,
    /// Null if the backup is not encrypted.
    pub kek: Option<KekView>,
    /// Whether the current schedule deletes the backup. Always false in the list of a target.
    pub managed: bool,
    /// When the schedule deletes the backup; null if that is not known yet.
    pub expires_at: Option<String>,
}

/// Every time from `from` to `until` can be restored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Window {
    pub from: String,
    pub until: String,
    pub from_ts: Decimal,
    pub until_ts: Decimal,
}

impl Window {
    fn new(from: u64, until: u64) -> Self {
        let time = |timestamp| utc(Timestamp::from_u64(timestamp).unix_ms());
        Self { from: time(from), until: time(until), from_ts: Decimal(from), until_ts: Decimal(until) }
    }
}

impl From<&v1::KnownBackup> for BackupView {
    fn from(backup: &v1::KnownBackup) -> Self {
        Self {
            target: backup.target.clone(),
            id: backup.id.clone(),
            state: "complete",
            window: Some(Window::new(backup.from, backup.until)),
            increments: Decimal(backup.increments),
            full_bytes: Decimal(backup.full_bytes),
            increment_bytes: Decimal(backup.increment_bytes),
            kek: backup.kek.as_ref().map(KekView::from),
            managed: backup.managed,
            expires_at: (backup.expires_ms > 0).then(|| utc(backup.expires_ms)),
        }
    }
}

impl BackupView {
    pub fn listed(target: &str, Listed { id, description }: &Listed) -> Self {
        let named = Self { target: target.to_owned(), id: id.clone(), state: "damaged", ..Self::default() };
        let Ok(description @ Description { header, .. }) = description else { return named };
        let label = header.key.as_ref().map(|key| key.kek.clone());
        let kek = label.map(|KekLabel { provider, key, version }| KekView { provider, key, version });
        let Some(summary) = description.summary() else { return Self { state: "unfinished", kek, ..named } };
        Self {
            state: "complete",
            window: Some(Window::new(header.from.get(), summary.until.get())),
            increments: Decimal(summary.manifests.saturating_sub(1)),
            full_bytes: Decimal(summary.full_bytes),
            increment_bytes: Decimal(summary.increment_bytes),
            kek,
            ..named
        }
    }

    fn size(&self) -> String {
        bytes_text(self.full_bytes.0 + self.increment_bytes.0)
    }

    fn protection(&self) -> Cell {
        match &self.kek {
            Some(kek) => format!("encrypted; a restore needs KEK {kek}").into(),
            None => Cell::new(Tone::Warn, "not encrypted, because the cluster has no DEKs"),
        }
    }
}

/// The backup that `backup create` has written.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BackupReport(pub BackupView);

impl Report for BackupReport {
    const KIND: &'static str = "Backup";

    fn table(&self) -> Table {
        let BackupView { id, target, window, .. } = &self.0;
        Table::new()
            .line(Cell::new(Tone::Good, format!("backup {id} in {target} is complete: {}", self.0.size())))
            .lines(window.iter().map(|window| format!("it has all writes up to {}", window.until)))
            .line(self.0.protection())
    }

    fn short(&self) -> String {
        format!("{}\n", self.0.id)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct BackupsReport {
    /// Null if the command has read a target instead of asking the cluster.
    pub cluster: Option<ClusterBackups>,
    /// The periods without a gap in the target of the schedule, or in the target that was read. Oldest first.
    pub windows: Vec<Window>,
    /// Oldest first.
    pub backups: Vec<BackupView>,
    pub keks: Vec<KekNeed>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ClusterBackups {
    pub schedule: Option<ScheduleView>,
    /// The age of the newest time that can be restored. Before the first backup, it is the age of the schedule.
    pub age_ms: Millis,
    /// Why scheduled backups currently fail.
    pub problems: Vec<String>,
    /// Garbage collection no longer waits for the failing backups.
    pub hold_expired: bool,
    /// The schedule is writing a full copy.
    pub copying: bool,
    pub restoring: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ScheduleView {
    pub target: String,
    pub every_ms: Millis,
    pub full_every_ms: Millis,
    pub keep_ms: Millis,
    pub max_gc_hold_ms: Millis,
}

/// The backups that can be restored only with one KEK.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KekNeed {
    pub kek: KekView,
    /// The ids of the backups that the schedule deletes.
    pub managed: Vec<String>,
    /// When the schedule deletes the last of them.
    pub needed_until: Option<String>,
    /// False while the schedule still extends one of them. `needed_until` is then the earliest possible time.
    pub is_final: bool,
    /// The ids of the backups that only an operator deletes. The cluster does not know whether they still exist.
    pub unmanaged: Vec<String>,
}

impl KekNeed {
    /// `earliest_expiry` applies to the backup that the schedule still extends.
    fn all(backups: &[BackupView], earliest_expiry: Option<&str>) -> Vec<Self> {
        let mut needs: Vec<Self> = Vec::new();
        for (backup, kek) in backups.iter().filter_map(|backup| Some((backup, backup.kek.as_ref()?))) {
            let known = needs.iter().position(|need| need.kek.is_same(kek));
            let mut need = known.map(|position| needs.remove(position)).unwrap_or_else(|| Self {
                kek: kek.clone(),
                managed: Vec::new(),
                needed_until: None,
                is_final: true,
                unmanaged: Vec::new(),
            });
            if backup.managed {
                need.managed.push(backup.id.clone());
                need.is_final &= backup.expires_at.is_some();
                let expiry = backup.expires_at.as_deref().or(earliest_expiry).map(str::to_owned);
                need.needed_until = need.needed_until.max(expiry);
            } else {
                need.unmanaged.push(backup.id.clone());
            }
            needs.push(need);
        }
        needs
    }

    /// For the commands that change keys.
    pub fn lines(needs: &[Self]) -> Vec<String> {
        if needs.is_empty() {
            return vec!["The cluster knows no backup that needs a KEK.".to_owned()];
        }
        let heading = "Backups need no DEK of the cluster, and only these KEKs:".to_owned();
        [heading].into_iter().chain(needs.iter().map(|need| format!("- {}", need.line()))).collect()
    }

    pub fn line(&self) -> String {
        let scheduled = self.needed_until.as_ref().map(|time| {
            let least = if self.is_final { "" } else { "at least " };
            format!("{least}until {time}, for {}", counted(self.managed.len() as u64, "scheduled backup"))
        });
        let others = match self.unmanaged.as_slice() {
            [] => None,
            [id] => Some(format!("as long as you keep backup {id}")),
            [older @ .., id] => Some(format!(
                "as long as you keep backup {id} or {}",
                counted(older.len() as u64, "older one")
            )),
        };
        format!(
            "keep KEK {} {}",
            self.kek,
            Vec::from_iter(scheduled.into_iter().chain(others)).join(", and ")
        )
    }
}

/// Joins the windows that overlap. `backups` must be sorted by their start.
fn windows<'a>(backups: impl Iterator<Item = &'a BackupView>) -> Vec<Window> {
    let mut joined: Vec<Window> = Vec::new();
    for window in backups.filter_map(|backup| backup.window.clone()) {
        match joined.last_mut().filter(|last| window.from_ts <= last.until_ts) {
            Some(last) => *last = Window::new(last.from_ts.0, last.until_ts.max(window.until_ts).0),
            None => joined.push(window),
        }
    }
    joined
}

impl BackupsReport {
    pub fn of_target(backups: Vec<BackupView>) -> Self {
        Self { cluster: None, windows: windows(backups.iter()), keks: KekNeed::all(&backups, None), backups }
    }

    pub fn of_cluster(known: &v1::KnownBackups, now_ms: u64) -> Self {
        let backups = Vec::from_iter(known.backups.iter().map(BackupView::from));
        let schedule = known.schedule.as_ref().map(|schedule| ScheduleView {
            target: schedule.url.clone(),
            every_ms: Millis(schedule.every_ms),
            full_every_ms: Millis(schedule.full_every_ms),
            keep_ms: Millis(schedule.keep_ms),
            max_gc_hold_ms: Millis(schedule.max_hold_ms),
        });
        let is_scheduled =
            |backup: &&BackupView| schedule.as_ref().is_some_and(|it| it.target == backup.target);
        let earliest_expiry = schedule.as_ref().map(|schedule| utc(now_ms + schedule.keep_ms.0));
        Self {
            windows: windows(backups.iter().filter(is_scheduled)),
            keks: KekNeed::all(&backups, earliest_expiry.as_deref()),
            cluster: Some(ClusterBackups {
                schedule,
                age_ms: Millis(known.age_ms),
                problems: known.problems.clone(),
                hold_expired: known.hold_expired,
                copying: known.copying,
                restoring: known.restoring,
            }),
            backups,
        }
    }

    pub fn warnings(&self) -> Vec<Warning> {
        let Some(ClusterBackups { schedule, age_ms, problems, hold_expired, .. }) = &self.cluster else {
            return Vec::new();
        };
        let limit =
            schedule.as_ref().map_or(MAX_AGE, |it| MAX_DELAY + 4 * Duration::from_millis(it.every_ms.0));
        let old = (*age_ms > limit.into()).then(|| format!("no backup has the writes of the last {age_ms}"));
        let gap =
            if *hold_expired { "; garbage collection no longer waits, so they will have a gap" } else { "" };
        let failing = problems.first().map(|problem| format!("the scheduled backups fail{gap}: {problem}"));
        let warning = |code, text: Option<String>| text.map(|text| Warning::new(code, text).about("backups"));
        warning(Code::BackupFailing, failing).into_iter().chain(warning(Code::BackupOld, old)).collect()
    }

    fn grid(&self) -> Grid<&BackupView> {
        let has_one_target = self.backups.iter().all(|backup| Some(&backup.target) == self.target());
        let until = |backup: &BackupView| match &backup.window {
            Some(window) => Cell::from(&window.until),
            None => Cell::new(Tone::Bad, backup.state),
        };
        Grid::of(&self.backups)
            .left("BACKUP", Always, |backup| &backup.id)
            .left("UNTIL", Always, until)
            .right("SIZE", IfRoom(1), BackupView::size)
            .right("INCREMENTS", IfRoom(3), |backup| backup.increments)
            .left("EXPIRES", Wide, |backup| Cell::maybe(backup.expires_at.as_ref()))
            .left("KEK", Wide, |backup| Cell::maybe(backup.kek.as_ref()))
            .left("TARGET", if has_one_target { Wide } else { IfRoom(2) }, |backup| &backup.target)
    }

    /// The target that the other lines already name.
    fn target(&self) -> Option<&String> {
        match &self.cluster {
            Some(cluster) => cluster.schedule.as_ref().map(|schedule| &schedule.target),
            None => self.backups.first().map(|backup| &backup.target),
        }
    }
}

impl ClusterBackups {
    fn lines(&self) -> Vec<Cell> {
        let mut lines = match &self.schedule {
            Some(ScheduleView { target, every_ms, full_every_ms, keep_ms, .. }) => vec![
                format!("Schedule: {target}").into(),
                format!(
                    "an increment every {every_ms}, a full copy every {full_every_ms}, kept for {keep_ms}"
                )
                .into(),
            ],
            None => vec![Cell::new(Tone::Warn, "The cluster has no schedule of backups.")],
        };
        lines.extend(self.copying.then(|| "A full copy is being written.".into()));
        lines.extend(self.restoring.then(|| Cell::new(Tone::Warn, "A restore is running.")));
        lines
    }
}

impl Report for BackupsReport {
    const KIND: &'static str = "Backups";

    fn table(&self) -> Table {
        let table = Table::new().lines(self.cluster.iter().flat_map(ClusterBackups::lines));
        if self.backups.is_empty() {
            return table.line("There is no complete backup yet.");
        }
        let windows = self.windows.iter().map(|Window { from, until, .. }| {
            Cell::new(
                Tone::Good,
                if from == until {
                    format!("Restorable: {from}")
                } else {
                    format!("Restorable: {from} to {until}")
                },
            )
        });
        table.lines(windows).grid(self.grid()).lines(self.keks.iter().map(KekNeed::line))
    }
}

/// The backups whose objects are all intact.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct VerifyReport {
    pub backups: Vec<VerifiedBackup>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct VerifiedBackup {
    #[serde(flatten)]
    pub backup: BackupView,
    /// The number of data objects.
    pub objects: Decimal,
    pub rows: Decimal,
}

impl Report for VerifyReport {
    const KIND: &'static str = "BackupVerification";

    fn table(&self) -> Table {
        let result = |verified: &VerifiedBackup| match verified.backup.kek {
            Some(_) => Cell::new(Tone::Good, "intact and authentic"),
            None => Cell::new(Tone::Warn, "intact; not encrypted"),
        };
        let grid = Grid::of(&self.backups)
            .left("BACKUP", Always, |verified| &verified.backup.id)
            .right("OBJECTS", IfRoom(2), |verified| verified.objects)
            .right("ROWS", IfRoom(3), |verified| verified.rows)
            .right("SIZE", IfRoom(1), |verified| verified.backup.size())
            .left("RESULT", Always, result);
        Table::new().grid(grid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(from_ms: u64, until_ms: u64, kek: &str, expires_ms: u64) -> v1::KnownBackup {
        v1::KnownBackup {
            target: "s3://b".to_owned(),
            id: from_ms.to_string(),
            from: Timestamp::from_unix_ms(from_ms).get(),
            until: Timestamp::from_unix_ms(until_ms).get(),
            kek: Some(v1::Kek {
                provider: "file".to_owned(),
                key: "/kek".to_owned(),
                version: kek.to_owned(),
            }),
            expires_ms,
            managed: true,
            ..v1::KnownBackup::default()
        }
    }

    #[test]
    fn shows_gaps_and_how_long_each_kek_is_needed() {
        let schedule = v1::BackupSchedule { url: "s3://b".to_owned(), keep_ms: 1000, ..Default::default() };
        let manual =
            v1::KnownBackup { managed: false, target: "/dir".to_owned(), ..backup(3500, 3500, "old", 0) };
        let backups = vec![
            backup(1000, 2100, "old", 3100),
            backup(2000, 3000, "old", 4000),
            manual,
            backup(5000, 6000, "new", 0),
        ];
        let known = v1::KnownBackups { schedule: Some(schedule), backups, ..Default::default() };
        let report = BackupsReport::of_cluster(&known, 7000);
        let windows = report.windows.iter().map(|window| (window.from.clone(), window.until.clone()));
        assert_eq!(Vec::from_iter(windows), [(utc(1000), utc(3000)), (utc(5000), utc(6000))]);
        assert_eq!(
            Vec::from_iter(report.keks.iter().map(KekNeed::line)),
            [
                "keep KEK file:/kek old until 1970-01-01T00:00:04.000Z, for 2 scheduled backups, \
                 and as long as you keep backup 3500",
                "keep KEK file:/kek new at least until 1970-01-01T00:00:08.000Z, for 1 scheduled backup",
            ]
        );
    }
}
