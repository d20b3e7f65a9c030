//! The report of `cluster recover`.

use std::collections::BTreeMap;

use elastickv_health::Problem;
use elastickv_proto::v1;
use elastickv_types::key_spaces::{DYNAMODB_DEFINITIONS, RESERVED_PREFIX, S3_DIRECTORY, SQS_DIRECTORY};
use elastickv_types::{GroupId, Span, SpanSet, Timestamp};
use schemars::JsonSchema;
use serde::Serialize;

use crate::backup::reports::RestoreReport;
use crate::client::Survey;
use crate::cluster::reports::only_copy_text;
use crate::output::amounts::{Decimal, counted, non_empty, utc};
use crate::output::notation::{DisplayBytes, Notation};
use crate::output::{Cell, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RecoverReport {
    pub cluster_name: String,
    pub lost_members: Vec<String>,
    /// The groups that have lost the majority of their voters.
    pub groups: Vec<DamagedGroup>,
    /// The ranges that may lack acknowledged writes. A transaction that has written to them after `complete_up_to`
    /// may have taken effect only in other ranges.
    pub ranges: Vec<AffectedRange>,
    /// The ranges have definitions of tables, queues or buckets. So `data` can lack those that were created last.
    pub may_lack_resources: bool,
    /// Unfinished transactions whose outcome a damaged group may have known. They may commit in some groups only.
    pub transactions: Vec<DoubtfulTransaction>,
    /// The unreadable logs and stores of these groups. They may have the writes that the recovery gives up.
    pub only_copies: Vec<OnlyCopy>,
    /// False after a dry run, and after an error.
    pub recovered: bool,
    /// The newest backup; null if none was compared.
    pub backup: Option<ComparedBackup>,
    /// The restore of the ranges for which the backup is newer.
    pub restored: Option<RestoreReport>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ComparedBackup {
    pub target: String,
    pub id: String,
    pub until: String,
    /// The names in the backup were not read. `ranges` may lack tables, queues and buckets that only the backup knows.
    pub names_unknown: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct OnlyCopy {
    pub member: String,
    pub group_id: Decimal,
    pub path: String,
}

/// Where a range gets its data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RangeSource {
    Replica,
    Backup,
    Nothing,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DamagedGroup {
    pub group_id: Decimal,
    /// The member with whose replica the group continues; null if no replica is left.
    pub source: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct AffectedRange {
    /// Null for the first range.
    pub start: Option<DisplayBytes>,
    /// Null for the last range.
    pub end: Option<DisplayBytes>,
    pub group_id: Decimal,
    /// What the range contains, in whole or in part.
    pub data: Vec<String>,
    pub source: RangeSource,
    /// The source has all writes up to this time. For an idle range, it can be long before the loss.
    pub complete_up_to: Option<String>,
    pub complete_up_to_ts: Option<Decimal>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DoubtfulTransaction {
    pub id: Decimal,
    pub prepared_at: String,
    /// The first gRPC keys that it writes in one group.
    pub keys: Vec<DisplayBytes>,
}

fn time(timestamp: u64) -> String {
    utc(Timestamp::from_u64(timestamp).unix_ms())
}

/// The keys of gRPC clients in a range, in words.
fn client_keys(range: &v1::recover_response::Range) -> Option<String> {
    let bound = |key: &[u8]| (!key.is_empty() && key < RESERVED_PREFIX).then(|| Notation::Escaped.show(key));
    (range.start < RESERVED_PREFIX).then(|| match (bound(&range.start), bound(&range.end)) {
        (None, None) => "all gRPC keys".to_owned(),
        (None, Some(end)) => format!("the gRPC keys before \"{end}\""),
        (Some(start), None) => format!("the gRPC keys from \"{start}\" on"),
        (Some(start), Some(end)) => format!("the gRPC keys from \"{start}\" to before \"{end}\""),
    })
}

fn has_definitions(range: &v1::recover_response::Range) -> bool {
    let span = Span { start: range.start.clone(), end: range.end.clone() };
    let directories =
        SpanSet::from_iter([DYNAMODB_DEFINITIONS, S3_DIRECTORY, SQS_DIRECTORY].map(Span::with_prefix));
    directories.overlaps(span.keys())
}

fn only_copies(survey: &Survey, response: &v1::RecoverResponse) -> Vec<OnlyCopy> {
    let is_damaged = |id| response.groups.iter().any(|group| group.group_id == id);
    let only_copy = |(member, problem)| match problem {
        Problem::OnlyCopy { group, path } if is_damaged(group) => {
            Some(OnlyCopy { member, group_id: Decimal(group), path })
        }
        _ => None,
    };
    survey.health().problems.into_iter().filter_map(only_copy).collect()
}

impl RecoverReport {
    pub fn planned(survey: &Survey, request: &v1::RecoverRequest, response: &v1::RecoverResponse) -> Self {
        let shown = |key: &[u8]| DisplayBytes::new(key, Notation::Text);
        let groups = response.groups.iter();
        let backup = response.newest_backup.as_ref();
        let ranges = response.ranges.iter().map(|range| {
            let newer = backup.map(|backup| backup.until).filter(|until| *until > range.newest);
            let (source, complete_up_to) = match (range.complete_up_to, newer) {
                (None, _) if request.declare_empty || newer.is_none() => (RangeSource::Nothing, None),
                (replica, None) => (RangeSource::Replica, replica),
                (_, newer) => (RangeSource::Backup, newer),
            };
            AffectedRange {
                start: (!range.start.is_empty()).then(|| shown(&range.start)),
                end: (!range.end.is_empty()).then(|| shown(&range.end)),
                group_id: Decimal(range.group_id),
                data: client_keys(range).into_iter().chain(range.data.iter().cloned()).collect(),
                source,
                complete_up_to: complete_up_to.map(time),
                complete_up_to_ts: complete_up_to.map(Decimal),
            }
        });
        let transactions = response.transactions.iter().map(|transaction| DoubtfulTransaction {
            id: Decimal(transaction.id),
            prepared_at: time(transaction.prepared_at),
            keys: transaction
                .keys
                .iter()
                .filter(|key| !key.starts_with(RESERVED_PREFIX))
                .map(|key| shown(key))
                .collect(),
        });
        Self {
            cluster_name: survey.cluster_name.clone(),
            lost_members: request.lost_nodes.clone(),
            groups: groups
                .map(|group| DamagedGroup {
                    group_id: Decimal(group.group_id),
                    source: non_empty(&group.source_node),
                })
                .collect(),
            ranges: ranges.collect(),
            may_lack_resources: response.backup_names_unknown || response.ranges.iter().any(has_definitions),
            transactions: transactions.collect(),
            only_copies: only_copies(survey, response),
            recovered: false,
            backup: backup.map(|it| ComparedBackup {
                target: it.target.clone(),
                id: it.id.clone(),
                until: time(it.until),
                names_unknown: response.backup_names_unknown,
            }),
            restored: None,
        }
    }

    pub fn ranges_from(&self, source: RangeSource) -> u64 {
        self.ranges.iter().filter(|range| range.source == source).count() as u64
    }

    /// The text of the confirmation prompt.
    pub fn consequences(&self, declares_empty: bool) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.lost_members.is_empty() {
            lines.push(format!("the cluster removes {} for good", self.lost_members.join(", ")));
        }
        let without_data = if declares_empty { "will be empty" } else { "will stay unavailable" };
        for (source, fate) in [
            (RangeSource::Replica, "will continue with a remaining replica"),
            (RangeSource::Backup, "will be restored from the backup"),
            (RangeSource::Nothing, without_data),
        ] {
            let count = self.ranges_from(source);
            lines.extend((count > 0).then(|| format!("{} {fate}", counted(count, "range"))));
        }
        lines.push("acknowledged writes may be lost, as shown above; this cannot be undone".to_owned());
        lines
    }

    /// One paragraph for all ranges with the same fate.
    fn losses(&self) -> Vec<Cell> {
        let mut by_fate = BTreeMap::<_, Vec<&str>>::new();
        for range in &self.ranges {
            let data = by_fate
                .entry((range.source, range.complete_up_to.as_deref().unwrap_or_default()))
                .or_default();
            for name in &range.data {
                if !data.contains(&name.as_str()) {
                    data.push(name);
                }
            }
        }
        let mut lines = Vec::new();
        for ((source, time), mut data) in by_fate {
            lines.push(source_line(source, time));
            if data.is_empty() {
                data.push("tables, queues or buckets that the remaining members do not know");
            }
            lines.extend(data.into_iter().map(|name| format!("- {name}").into()));
        }
        lines
    }

    fn backup_line(&self) -> Cell {
        match &self.backup {
            Some(ComparedBackup { id, target, until, .. }) => {
                format!("compared with backup {id} in {target}, up to {until}").into()
            }
            None => Cell::new(Tone::Warn, "no backup was compared; --backup TARGET names one"),
        }
    }

    fn unknown_names_line(&self) -> Option<Cell> {
        let text = if self.backup.as_ref().is_some_and(|backup| backup.names_unknown) {
            "The names in the backup were not read, so this list may lack tables, queues and buckets."
        } else {
            "Tables, queues and buckets that were created after these times may be lost, and are not listed."
        };
        self.may_lack_resources.then(|| Cell::new(Tone::Warn, text))
    }

    fn only_copy_lines(&self) -> Vec<Cell> {
        let line = |OnlyCopy { member, group_id, path }: &OnlyCopy| {
            format!("{member} {}", only_copy_text(group_id.0, path))
        };
        let mut lines = Vec::from_iter(self.only_copies.iter().map(line));
        if !lines.is_empty() && !self.recovered {
            lines.push(
                "If you can repair the disks, do that instead. The members then continue without a loss."
                    .to_owned(),
            );
            lines.push(
                "Otherwise, copy these files elsewhere first, because the members remove them afterwards."
                    .to_owned(),
            );
        }
        lines.into_iter().map(|line| Cell::new(Tone::Warn, line)).collect()
    }

    fn group_line(group: &DamagedGroup) -> String {
        let is_control = group.group_id.0 == GroupId::CONTROL.get();
        let name =
            if is_control { "the control group".to_owned() } else { format!("group {}", group.group_id) };
        match &group.source {
            Some(member) => format!("{name} has lost its majority; its newest replica is on {member}"),
            None => format!("{name} has lost all its replicas"),
        }
    }
}

/// The log of a replica can have later writes than its last known change. These survive.
fn source_line(source: RangeSource, time: &str) -> Cell {
    let text = match source {
        RangeSource::Replica if time == utc(0) => {
            "From a replica that knows no change. Any write may be lost in:".to_owned()
        }
        RangeSource::Replica => {
            format!("From a replica, whose last known change was at {time}. Later writes may be lost in:")
        }
        RangeSource::Backup => {
            format!("From the backup, which is newer than any replica. Writes after {time} are lost in:")
        }
        RangeSource::Nothing => {
            return Cell::new(Tone::Bad, "No replica is left. All or a part of this is lost:");
        }
    };
    Cell::new(Tone::Warn, text)
}

impl Report for RecoverReport {
    const KIND: &'static str = "Recover";

    fn short(&self) -> String {
        let line = |range: &AffectedRange| {
            format!("{} {}\n", range.complete_up_to.as_deref().unwrap_or("-"), range.data.join(", "))
        };
        self.ranges.iter().map(line).collect()
    }

    fn table(&self) -> Table {
        let mut table = Table::new()
            .lines(self.groups.is_empty().then_some("no group has lost the majority of its voters"))
            .lines(self.groups.iter().map(Self::group_line))
            .lines(self.only_copy_lines());
        if !self.ranges.is_empty() {
            table = table
                .line(self.backup_line())
                .lines(self.losses())
                .lines(self.unknown_names_line())
                .line("A transaction with such a write may have taken effect only in other ranges.");
        }
        let transactions = self.transactions.iter().map(|DoubtfulTransaction { id, prepared_at, keys }| {
            let first = keys.first().map_or_default(|key| format!(", such as {}", key.shown()));
            Cell::new(
                Tone::Warn,
                format!("transaction {id} of {prepared_at} may be half applied; check its keys{first}"),
            )
        });
        table = table.lines(transactions).lines(self.restored.iter().map(RestoreReport::sentence));
        table = table.lines(self.restored.iter().flat_map(RestoreReport::details));
        if !self.recovered {
            return table;
        }
        let has_users = self.ranges.iter().flat_map(|range| &range.data).any(|name| name == "the users");
        let has_tables =
            self.ranges.iter().flat_map(|range| &range.data).any(|name| name.starts_with("table "));
        table
            .line(Cell::new(
                Tone::Good,
                format!("cluster {} is recovered; every range has a leader", self.cluster_name),
            ))
            .lines(has_tables.then_some(
                "Restart the consumers of the streams of these tables: sequence numbers can repeat.",
            ))
            .lines(has_users.then_some("Repeat all later removals, revocations and rotations of users."))
            .lines(
                (!self.ranges.is_empty())
                    .then_some("Keep this output: the cluster does not record the losses."),
            )
            .line(if self.lost_members.is_empty() {
                "Next: elastickv-admin doctor"
            } else {
                "Next: add new members under new names, then check with elastickv-admin doctor"
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn says_if_the_names_in_the_backup_are_unknown() {
        let says_so = |backup_names_unknown| {
            let response = v1::RecoverResponse {
                ranges: vec![v1::recover_response::Range::default()],
                newest_backup: Some(v1::KnownBackup::default()),
                backup_names_unknown,
                ..Default::default()
            };
            let report =
                RecoverReport::planned(&Survey::of(Vec::new()), &v1::RecoverRequest::default(), &response);
            format!("{:?}", report.table()).contains("may lack tables")
        };
        assert!(says_so(true) && !says_so(false));
    }
}
