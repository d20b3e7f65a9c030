//! Reports of `backup create`, `delete`, `list`, `schedule` and `verify`.

mod restore;

pub use restore::{DigestSource, DrillReport, RestoreCancelReport, RestoreReport};

use std::collections::BTreeSet;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_repository::{Description, Listed};
use elastickv_types::{KekLabel, Timestamp};
use schemars::JsonSchema;
use serde::Serialize;

use crate::error::{Code, Warning};
use crate::output::ColumnVisibility::{Always, IfRoom, Wide};
use crate::output::amounts::{Decimal, Millis, bytes_text, counted, non_empty, unix_ms, utc};
use crate::output::{Cell, Grid, Table, Tone, states};
use crate::report::{KekView, Report};

/// Without a schedule, a backup is old after this time.
const MAX_AGE: Duration = Duration::from_hours(7 * 24);
/// With a schedule, it is old after this time and four intervals.
const MAX_DELAY: Duration = Duration::from_mins(5);

/// The cluster verifies each backup at least daily.
const MAX_UNVERIFIED: Duration = Duration::from_hours(3 * 24);

states! {
    #[derive(Default)]
    pub enum BackupState { Complete, #[default] Unfinished, Damaged, Deleting, OtherBuild }
}

/// A full copy with its increments.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct BackupView {
    pub target: String,
    pub id: String,
    /// `complete`, `unfinished`, `damaged` or `deleting`.
    pub state: BackupState,
    /// The times that can be restored; null unless the backup is complete.
    pub window: Option<Window>,
    pub increments: Decimal,
    /// The sizes are null without the role `operate`.
    pub full_bytes: Option<Decimal>,
    pub increment_bytes: Option<Decimal>,
    /// Null if the backup is not encrypted.
    pub kek: Option<KekView>,
    /// The public keys whose private halves open the backup without its KEK.
    pub recovery_keys: Vec<String>,
    /// Whether the current schedule deletes the backup. Always false in the list of a target.
    pub managed: bool,
    /// When the schedule deletes the backup; null if that is not known yet.
    pub expires_at: Option<String>,
    /// When the cluster has last read the backup back and found it intact; null if it has not.
    pub verified_at: Option<String>,
    /// The last time in the backup that this verification has covered.
    pub verified_until: Option<String>,
    /// Why the last verification has failed.
    pub failure: Option<String>,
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
        let state = match (backup.deleting, backup.damaged) {
            (true, _) => BackupState::Deleting,
            (_, true) => BackupState::Damaged,
            _ => BackupState::Complete,
        };
        let is_verified = backup.verified_ms > 0;
        Self {
            target: backup.target.clone(),
            id: backup.id.clone(),
            state,
            window: (state == BackupState::Complete).then(|| Window::new(backup.from, backup.until)),
            verified_at: is_verified.then(|| utc(backup.verified_ms)),
            verified_until: is_verified.then(|| utc(Timestamp::from_u64(backup.verified_until).unix_ms())),
            failure: non_empty(&backup.failure),
            increments: Decimal(backup.increments),
            full_bytes: backup.full_bytes.map(Decimal),
            increment_bytes: backup.increment_bytes.map(Decimal),
            kek: backup.kek.as_ref().map(KekView::from),
            recovery_keys: backup.recovery_keys.clone(),
            managed: backup.managed,
            expires_at: (backup.expires_ms > 0).then(|| utc(backup.expires_ms)),
        }
    }
}

impl BackupView {
    pub fn listed(target: &str, listed @ Listed { id, description, is_fragment }: &Listed) -> Self {
        let state = match listed.other_format() {
            Some(_) => BackupState::OtherBuild,
            None if *is_fragment => BackupState::Unfinished,
            None => BackupState::Damaged,
        };
        let named = Self { target: target.to_owned(), id: id.clone(), state, ..Self::default() };
        let Ok(description @ Description { header, .. }) = description else { return named };
        let recovery_keys = description.recovery_keys.iter().map(ToString::to_string).collect();
        let named = Self { recovery_keys, ..named };
        let label = description.kek().cloned();
        let kek = label.map(|KekLabel { provider, key, version }| KekView { provider, key, version });
        let Some(summary) = description.summary() else {
            return Self { state: BackupState::Unfinished, kek, ..named };
        };
        Self {
            state: BackupState::Complete,
            window: Some(Window::new(header.from.get(), summary.until.get())),
            increments: Decimal(summary.manifests.saturating_sub(1)),
            full_bytes: Some(Decimal(summary.full_bytes)),
            increment_bytes: Some(Decimal(summary.increment_bytes)),
            kek,
            ..named
        }
    }

    pub fn unfinished(backup: &v1::KnownBackup) -> Self {
        Self {
            state: BackupState::Unfinished,
            window: None,
            full_bytes: None,
            increment_bytes: None,
            ..backup.into()
        }
    }

    pub fn size(&self) -> String {
        let sizes = self.full_bytes.zip(self.increment_bytes);
        sizes.map_or("-".to_owned(), |(full, increments)| bytes_text(full.0 + increments.0))
    }

    pub fn verification(&self, now_ms: u64) -> Cell {
        // A backup that still grows is always ahead of its verification.
        let has_ended = !self.managed || self.expires_at.is_some();
        let is_partial = has_ended && self.verified_until.as_ref() < self.window.as_ref().map(|it| &it.until);
        match self.verified_at.as_deref().and_then(unix_ms) {
            _ if self.failure.is_some() => Cell::new(Tone::Bad, "failed"),
            Some(_) if is_partial => Cell::new(Tone::Warn, "in part"),
            Some(at_ms) => format!("{} ago", Millis(now_ms.saturating_sub(at_ms))).into(),
            None => Cell::new(Tone::Warn, "never"),
        }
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

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BackupDeleteReport {
    pub backup: BackupView,
    /// False with `--forget`.
    pub objects_deleted: bool,
}

impl Report for BackupDeleteReport {
    const KIND: &'static str = "BackupDelete";

    fn table(&self) -> Table {
        let BackupView { id, target, .. } = &self.backup;
        let done = if self.objects_deleted { "deleted" } else { "the cluster no longer lists" };
        let is_bucket = target.contains("://") && !target.starts_with("file:");
        let versions = "If the bucket has versioning or object lock, it keeps the objects as old versions.";
        Table::new()
            .line(format!("{done} backup {id} in {target}"))
            .lines((self.objects_deleted && is_bucket).then_some(versions))
    }

    fn short(&self) -> String {
        format!("{}\n", self.backup.id)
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
    /// The interrupted backups that the cluster knows. The list of a target has them in `backups`.
    pub unfinished: Vec<BackupView>,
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
    /// A recovery has not ended, so the schedule pauses.
    pub recovering: bool,
    /// The schedule deletes nothing until `backup schedule` confirms it.
    pub retention_paused: bool,
    /// An operator has said that the cluster needs no backups.
    pub not_needed: bool,
    /// The longest time for which a backup at a URL has not been verified.
    pub unverified_ms: Millis,
    #[serde(skip)]
    pub now_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ScheduleView {
    pub target: String,
    pub every_ms: Millis,
    pub full_every_ms: Millis,
    pub keep_ms: Millis,
    pub max_gc_hold_ms: Millis,
    /// Bytes per second.
    pub verify_rate: Decimal,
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
    /// The ids of the backups that only an operator deletes.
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
        let keks = KekNeed::all(&backups, None);
        Self { cluster: None, windows: windows(backups.iter()), keks, backups, unfinished: Vec::new() }
    }

    pub fn of_cluster(known: &v1::KnownBackups, now_ms: u64) -> Self {
        let backups = Vec::from_iter(known.backups.iter().map(BackupView::from));
        let schedule = known.schedule.as_ref().map(|schedule| ScheduleView {
            target: schedule.url.clone(),
            every_ms: Millis(schedule.every_ms),
            full_every_ms: Millis(schedule.full_every_ms),
            keep_ms: Millis(schedule.keep_ms),
            max_gc_hold_ms: Millis(schedule.max_hold_ms),
            verify_rate: Decimal(schedule.verify_rate),
        });
        let is_scheduled =
            |backup: &&BackupView| schedule.as_ref().is_some_and(|it| it.target == backup.target);
        let earliest_expiry = schedule.as_ref().map(|schedule| utc(now_ms + schedule.keep_ms.0));
        Self {
            windows: windows(backups.iter().filter(is_scheduled)),
            keks: KekNeed::all(&backups, earliest_expiry.as_deref()),
            unfinished: known.unfinished.iter().map(BackupView::unfinished).collect(),
            cluster: Some(ClusterBackups {
                schedule,
                age_ms: Millis(known.age_ms),
                problems: known.problems.clone(),
                hold_expired: known.hold_expired,
                copying: known.copying,
                restoring: known.restoring,
                recovering: known.recovering,
                retention_paused: known.retention_paused,
                not_needed: known.not_needed,
                unverified_ms: Millis(known.unverified_ms),
                now_ms,
            }),
            backups,
        }
    }

    pub fn warnings(&self) -> Vec<Warning> {
        let Some(ClusterBackups {
            schedule,
            age_ms,
            problems,
            hold_expired,
            unverified_ms,
            retention_paused,
            ..
        }) = &self.cluster
        else {
            return Vec::new();
        };
        let limit =
            schedule.as_ref().map_or(MAX_AGE, |it| MAX_DELAY + 4 * Duration::from_millis(it.every_ms.0));
        let old = (*age_ms > limit.into()).then(|| format!("no backup has the writes of the last {age_ms}"));
        let gap =
            if *hold_expired { "; garbage collection no longer waits, so they will have a gap" } else { "" };
        let failing = problems.first().map(|problem| format!("the scheduled backups fail{gap}: {problem}"));
        let warning = |code, text: Option<String>| text.map(|text| Warning::new(code, text).about("backups"));
        let overdue = (*unverified_ms > MAX_UNVERIFIED.into())
            .then(|| format!("a backup has not been verified for {unverified_ms}"));
        let failed = self.backups.iter().filter_map(|BackupView { id, state, failure, .. }| {
            let verdict =
                if *state == BackupState::Damaged { "is damaged or missing" } else { "cannot be verified" };
            Some(
                Warning::new(Code::BackupUnverified, format!("backup {id} {verdict}: {}", failure.as_ref()?))
                    .about(id),
            )
        });
        let paused =
            retention_paused.then(|| "the schedule may be outdated, so it deletes no backups".to_owned());
        let general = [
            (Code::BackupFailing, failing),
            (Code::BackupOld, old),
            (Code::BackupUnverified, overdue),
            (Code::RetentionPaused, paused),
        ];
        general.into_iter().filter_map(|(code, text)| warning(code, text)).chain(failed).collect()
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
            .left("VERIFIED", Always, |backup| {
                self.cluster.as_ref().map_or("unknown".into(), |it| backup.verification(it.now_ms))
            })
            .right("SIZE", IfRoom(1), BackupView::size)
            .right("INCREMENTS", IfRoom(3), |backup| backup.increments)
            .left("EXPIRES", Wide, |backup| Cell::maybe(backup.expires_at.as_ref()))
            .left("KEK", Wide, |backup| Cell::maybe(backup.kek.as_ref()))
            .left("TARGET", if has_one_target { Wide } else { IfRoom(2) }, |backup| &backup.target)
    }

    fn unfinished_lines(&self) -> impl Iterator<Item = Cell> {
        self.unfinished.iter().map(|BackupView { id, target, kek, failure, .. }| {
            let protection = if kek.is_some() { "" } else { ", not encrypted" };
            let failure = failure.as_ref().map_or_default(|cause| format!("; it cannot be deleted: {cause}"));
            Cell::new(Tone::Warn, format!("Unfinished{protection}: {id} in {target}{failure}"))
        })
    }

    fn recovery_lines(&self) -> impl Iterator<Item = String> {
        let keys = BTreeSet::from_iter(self.backups.iter().flat_map(|backup| &backup.recovery_keys));
        keys.into_iter().map(|key| {
            let opened = self.backups.iter().filter(|backup| backup.recovery_keys.contains(key)).count();
            format!("recovery key {key} opens {opened} of {}", counted(self.backups.len() as u64, "backup"))
        })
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
    pub fn lines(&self) -> Vec<Cell> {
        let mut lines = match &self.schedule {
            Some(ScheduleView { target, every_ms, full_every_ms, keep_ms, .. }) => vec![
                format!("Schedule: {target}").into(),
                format!(
                    "an increment every {every_ms}, a full copy every {full_every_ms}, kept for {keep_ms}"
                )
                .into(),
            ],
            None if self.not_needed => {
                vec!["The cluster has no schedule of backups, and is marked as needing none.".into()]
            }
            None => vec![Cell::new(Tone::Warn, "The cluster has no schedule of backups.")],
        };
        lines.extend(self.copying.then(|| "A full copy is being written.".into()));
        lines.extend(self.restoring.then(|| Cell::new(Tone::Warn, "A restore is running.")));
        lines.extend(
            self.recovering
                .then(|| Cell::new(Tone::Bad, "The backups wait until `cluster recover` has finished.")),
        );
        lines
    }
}

impl Report for BackupsReport {
    const KIND: &'static str = "Backups";

    fn table(&self) -> Table {
        let table = Table::new().lines(self.cluster.iter().flat_map(ClusterBackups::lines));
        if self.backups.is_empty() {
            return table.line("There is no complete backup yet.").lines(self.unfinished_lines());
        }
        // The list of a target reads no data, so it cannot tell whether a restore would work.
        let (tone, label) =
            if self.cluster.is_some() { (Tone::Good, "Restorable") } else { (Tone::Plain, "Not verified") };
        let windows = self.windows.iter().map(|Window { from, until, .. }| {
            Cell::new(
                tone,
                if from == until {
                    format!("{label}: {from}")
                } else {
                    format!("{label}: {from} to {until}")
                },
            )
        });
        let gaps = self.windows.iter().zip(self.windows.iter().skip(1)).map(|(earlier, later)| {
            Cell::new(Tone::Warn, format!("Not restorable: {} to {}", earlier.until, later.from))
        });
        // Backups by hand are single points in time.
        let has_schedule = self.cluster.as_ref().is_some_and(|cluster| cluster.schedule.is_some());
        table
            .lines(windows)
            .lines(gaps.filter(|_| has_schedule))
            .grid(self.grid())
            .lines(self.unfinished_lines())
            .lines(self.keks.iter().map(KekNeed::line))
            .lines(self.recovery_lines())
    }
}

/// The backups whose objects are all intact.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct VerifyReport {
    #[serde(skip)]
    pub used_recovery_key: bool,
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
            // Anybody can encrypt for a public key.
            Some(_) if self.used_recovery_key => Cell::new(Tone::Good, "intact; writer not checked"),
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
