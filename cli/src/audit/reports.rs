//! Reports about the journal. Clients have chosen the names in it, so the text forms escape control characters.

use std::collections::{BTreeMap, BTreeSet};

use elastickv_proto::v1;
use elastickv_proto::v1::journal_entry::Kind;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, Wide};
use crate::output::amounts::{Decimal, Millis, bytes_text, counted, non_empty, utc};
use crate::output::notation::Notation;
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

const DAY_MS: u64 = 24 * 3600 * 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EntryType {
    /// A call is about to take effect.
    Intent,
    /// The result of an intent.
    Outcome,
    /// Something that is recorded only afterwards.
    Event,
    /// Equal calls within one minute, on one node.
    Summary,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct AuditEntry {
    pub entry: u64,
    /// Covers this entry and all earlier ones of its chain. Summaries have their own chain.
    pub hash: String,
    pub r#type: EntryType,
    /// When it happened. For a summary, this is the first call.
    pub time: String,
    pub recorded_at: String,
    pub node: String,
    pub actor: String,
    /// Null for the cluster itself, and for a caller without valid credentials.
    pub user: Option<String>,
    pub address: Option<String>,
    pub call: String,
    pub subject: Option<String>,
    pub resources: Vec<String>,
    pub request_id: Option<String>,
    pub reason: Option<String>,
    /// Null for an intent.
    pub result: Option<String>,
    /// For an outcome: the entry of its intent.
    pub intent: Option<u64>,
    /// For a summary: the number of calls.
    pub count: Option<u64>,
    /// For an intent to destroy data: a commit timestamp at which the data still exists.
    pub restore_point: Option<Decimal>,
}

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct AuditReport {
    /// In the order of the journal. Empty if they were printed one by one.
    pub entries: Vec<AuditEntry>,
    /// The limit may have hidden earlier entries.
    pub is_limited: bool,
    /// To continue, pass this to `--after`.
    pub position: u64,
    #[serde(skip)]
    pub is_printed: bool,
    #[serde(skip)]
    pub is_restored: bool,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct AuditVerifyReport {
    pub intact: bool,
    pub entries: u64,
    pub oldest_at: Option<String>,
    /// `ENTRY:HASH`, for `--expect` of a later run.
    pub newest_call: Option<String>,
    pub newest_summary: Option<String>,
    /// At most the first twenty.
    pub problems: Vec<String>,
    /// The number of entries from `--expect` that were compared.
    pub compared: u64,
    /// The entries from `--expect` that could not be compared, because they have expired.
    pub expired: Vec<u64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct JournalSettingsView {
    pub keep_ms: Millis,
    pub max_bytes: Decimal,
    /// The resources whose reads are summarized.
    pub marks: Vec<String>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct JournalView {
    pub cluster_id: String,
    /// A restore has added this journal of another cluster.
    pub restored: bool,
    pub newest_call: Option<String>,
    pub oldest_call_at: Option<String>,
    pub call_bytes: Decimal,
    pub summary_bytes: Decimal,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct JournalShare {
    pub user: String,
    pub bytes: Decimal,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct AuditStatusReport {
    pub cluster_name: String,
    pub settings: JournalSettingsView,
    pub journals: Vec<JournalView>,
    /// The users whose calls need the most space.
    pub largest_users: Vec<JournalShare>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct AuditSettingsReport {
    pub cluster_name: String,
    pub settings: JournalSettingsView,
    pub unchanged: bool,
}

fn shown(text: &str) -> String {
    Notation::Text.show(text.as_bytes())
}

fn link_text(link: Option<v1::JournalLink>) -> Option<String> {
    link.map(|link| format!("{}:{}", link.number, hex::encode(link.hash)))
}

impl From<v1::JournalEntry> for AuditEntry {
    fn from(wire: v1::JournalEntry) -> Self {
        let link = wire.link.unwrap_or_default();
        let mut entry = Self {
            entry: link.number,
            hash: hex::encode(link.hash),
            r#type: EntryType::Event,
            time: utc(wire.time_ms),
            recorded_at: utc(wire.recorded_ms),
            node: wire.node,
            actor: wire.actor,
            user: non_empty(&wire.user),
            address: non_empty(&wire.address),
            call: wire.call,
            subject: non_empty(&wire.subject),
            resources: wire.resources,
            request_id: non_empty(&wire.request_id),
            reason: non_empty(&wire.reason),
            result: None,
            intent: None,
            count: None,
            restore_point: None,
        };
        match wire.kind {
            Some(Kind::Intent(intent)) => {
                entry.r#type = EntryType::Intent;
                entry.restore_point = (intent.restore_point > 0).then_some(Decimal(intent.restore_point));
            }
            Some(Kind::Outcome(outcome)) => {
                entry.intent = (outcome.intent > 0).then_some(outcome.intent);
                entry.r#type = if entry.intent.is_some() { EntryType::Outcome } else { EntryType::Event };
                entry.result = Some(outcome.result);
            }
            Some(Kind::Summary(summary)) => {
                entry.r#type = EntryType::Summary;
                entry.result = Some(summary.result);
                entry.count = Some(summary.count);
            }
            None => {}
        }
        entry
    }
}

impl AuditEntry {
    pub const KIND: &'static str = "AuditEntry";

    /// After a recovery, the number of a lost intent can belong to another call.
    pub(super) fn ends(&self, intent: &Self) -> bool {
        self.intent == Some(intent.entry) && self.is_request_of(intent)
    }

    /// Whether this is a further page of the same range delete.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        let is_page = self.call == "Txn/DeleteRange" && earlier.r#type == EntryType::Intent;
        is_page && earlier.entry < self.entry && self.is_request_of(earlier)
    }

    fn is_request_of(&self, other: &Self) -> bool {
        self.actor == other.actor && self.call == other.call && self.request_id == other.request_id
    }

    /// The result, if it shows that the call had no effect.
    pub fn refusal(&self) -> Option<&str> {
        const MAY_HAVE_EFFECT: &str =
            "Ok OutcomeUnknown Abandoned Aborted Cancelled DeadlineExceeded Internal Unavailable Unknown";
        self.result.as_deref().filter(|result| MAY_HAVE_EFFECT.split(' ').all(|other| other != *result))
    }

    /// A narrow table has no room for the kind of the credential.
    fn short_actor(&self) -> String {
        let name = self.actor.split_once(':').filter(|(kind, _)| !kind.contains(' ') && *kind != "role");
        shown(name.map_or(&self.actor, |(_, name)| name))
    }

    /// The service of an RPC is omitted, unless the method means nothing without it.
    fn short_call(&self) -> String {
        let method = self.call.split_once('/').filter(|(service, _)| *service != "Jobs");
        shown(method.map_or(&self.call, |(_, method)| method))
    }

    fn second(&self) -> String {
        format!("{}Z", self.time.get(..19).unwrap_or_default())
    }

    fn result_text(&self) -> String {
        let result = shown(self.result.as_deref().unwrap_or("unknown"));
        self.count.map_or_else(|| result.clone(), |count| format!("{count}x {result}"))
    }

    fn result_cell(&self) -> Cell {
        let tone = match self.result.as_deref() {
            Some("Ok" | "Accepted") => Tone::Plain,
            _ => Tone::Warn,
        };
        Cell::new(tone, self.result_text())
    }

    /// The entry as one line of a stream.
    pub fn line(&self) -> String {
        let result = match (self.r#type, self.intent) {
            (EntryType::Intent, _) => "begins".to_owned(),
            (_, Some(intent)) => format!("{} (entry {intent})", self.result_text()),
            _ => self.result_text(),
        };
        let subject = self.subject.as_ref().map_or_default(|subject| format!(" {subject}"));
        let call = shown(&format!("{}  {}{subject}", self.actor, self.call));
        format!("{}  {}  {call}  {result}\n", self.entry, self.second())
    }
}

impl AuditReport {
    /// Each intent gets the result of its outcome, which then needs no row.
    pub fn calls(&self) -> Vec<AuditEntry> {
        let outcomes =
            BTreeMap::from_iter(self.entries.iter().filter_map(|entry| Some((entry.intent?, entry))));
        let mut merged = BTreeSet::new();
        let mut calls = self.entries.clone();
        for intent in calls.iter_mut().filter(|entry| entry.r#type == EntryType::Intent) {
            if let Some(outcome) = outcomes.get(&intent.entry).filter(|outcome| outcome.ends(intent)) {
                merged.insert(outcome.entry);
                intent.result.clone_from(&outcome.result);
                intent.subject.clone_from(&outcome.subject);
            }
        }
        calls.retain(|entry| !merged.contains(&entry.entry));
        // A summary is recorded up to a minute after its first call.
        calls.sort_by(|one, other| one.time.cmp(&other.time));
        calls
    }

    pub fn grid(calls: &[AuditEntry]) -> Table {
        let text = |text: &Option<String>| Cell::maybe(text.as_deref().map(shown));
        let grid = Grid::of(calls)
            .right("ENTRY", Always, |call| call.entry)
            .left("TIME", Always, AuditEntry::second)
            .left("USER", Always, AuditEntry::short_actor)
            .may_be_cut(12)
            .left("CALL", Always, AuditEntry::short_call)
            .may_be_cut(12)
            .left("SUBJECT", Always, |call| text(&call.subject))
            .may_be_cut(14)
            .left("RESULT", Always, AuditEntry::result_cell)
            .left("ADDRESS", Wide, |call| text(&call.address))
            .left("NODE", Wide, |call| &call.node)
            .left("REASON", Wide, |call| text(&call.reason));
        Table::new().grid(grid)
    }
}

impl Report for AuditReport {
    const KIND: &'static str = "Audit";

    fn table(&self) -> Table {
        if self.is_printed {
            return Table::new();
        } else if self.entries.is_empty() {
            return Table::new().line("The journal has no such entry.");
        }
        let calls = self.calls();
        let is_deletion = |call: &&AuditEntry| {
            let is_first_page = !calls.iter().any(|earlier| call.continues(earlier));
            call.restore_point.is_some()
                && call.result.as_deref() == Some("Ok")
                && call.call != "Backup/Restore"
                && is_first_page
        };
        // The numbers of a restored journal mean other calls in this cluster.
        let undo = calls.iter().rfind(is_deletion).filter(|_| !self.is_restored);
        let undo = undo.map(|call| {
            format!("To undo the last {}, run `backup restore --before {}`.", call.short_call(), call.entry)
        });
        let more = self.is_limited.then(|| "For earlier entries, raise --limit, or use --until.".to_owned());
        Self::grid(&calls).lines(more.into_iter().chain(undo).map(|text| Cell::new(Tone::Dim, text)))
    }

    fn short(&self) -> String {
        self.calls().iter().map(|call| format!("{}\n", call.entry)).collect()
    }
}

impl AuditVerifyReport {
    pub fn new(result: v1::JournalVerification, expected: usize) -> Self {
        Self {
            intact: result.problems.is_empty(),
            entries: result.entries,
            oldest_at: result.oldest_ms.map(utc),
            newest_call: link_text(result.newest_call),
            newest_summary: link_text(result.newest_summary),
            problems: result.problems,
            compared: expected.saturating_sub(result.expired.len()) as u64,
            expired: result.expired,
        }
    }
}

impl Report for AuditVerifyReport {
    const KIND: &'static str = "AuditVerification";

    fn table(&self) -> Table {
        let since = self.oldest_at.as_ref().map_or_default(|time| format!(", since {time}"));
        let table = Table::new().line(format!("Entries checked: {}{since}", self.entries));
        if !self.intact {
            return table
                .lines(self.problems.iter().map(|problem| Cell::new(Tone::Bad, format!("- {problem}"))));
        }
        let end = match self.compared {
            0 => Cell::new(
                Tone::Warn,
                "Without a hash from --expect, it is unknown whether the end was cut off.",
            ),
            count => Cell::new(Tone::Plain, format!("Compared with {}.", counted(count, "known value"))),
        };
        let expired =
            self.expired.iter().map(|entry| Cell::new(Tone::Warn, format!("Entry {entry} has expired.")));
        table
            .line(Cell::new(Tone::Good, "The chains of hashes are intact."))
            .lines(expired)
            .line(end)
            .lines(self.newest_call.iter().flat_map(|link| ["Newest call:", link]))
    }

    fn short(&self) -> String {
        self.newest_call.iter().map(|link| format!("{link}\n")).collect()
    }
}

impl From<v1::JournalSettings> for JournalSettingsView {
    fn from(v1::JournalSettings { keep_ms, max_bytes, marks }: v1::JournalSettings) -> Self {
        Self { keep_ms: Millis(keep_ms), max_bytes: Decimal(max_bytes), marks }
    }
}

impl JournalSettingsView {
    fn lines(&self) -> [String; 3] {
        let marks = if self.marks.is_empty() { "none".to_owned() } else { shown(&self.marks.join(" ")) };
        [
            format!("Retention   {}", counted(self.keep_ms.0 / DAY_MS, "day")),
            format!("Size        at most {}", bytes_text(self.max_bytes.0)),
            format!("Marked      {marks}"),
        ]
    }
}

impl AuditStatusReport {
    pub fn new(cluster_name: String, status: v1::JournalStatus) -> Self {
        let journals = status.journals.into_iter().map(|journal| JournalView {
            cluster_id: journal.cluster_id,
            restored: journal.restored,
            newest_call: link_text(journal.newest_call),
            oldest_call_at: journal.oldest_call_ms.map(utc),
            call_bytes: Decimal(journal.call_bytes),
            summary_bytes: Decimal(journal.summary_bytes),
        });
        let users = status
            .largest_users
            .into_iter()
            .map(|it| JournalShare { user: it.user, bytes: Decimal(it.bytes) });
        Self {
            cluster_name,
            settings: status.settings.unwrap_or_default().into(),
            journals: journals.collect(),
            largest_users: users.collect(),
        }
    }
}

impl Report for AuditStatusReport {
    const KIND: &'static str = "AuditStatus";

    fn table(&self) -> Table {
        let mut table = Table::new()
            .line(format!("Journal of cluster {}", self.cluster_name))
            .lines(self.settings.lines());
        let half = bytes_text(self.settings.max_bytes.0 / 2);
        for journal in self.journals.iter().filter(|journal| !journal.restored) {
            let since = journal.oldest_call_at.as_ref().map_or_default(|time| format!(", since {time}"));
            table = table
                .line(format!("Calls       {} of {half}{since}", bytes_text(journal.call_bytes.0)))
                .line(format!("Summaries   {} of {half}", bytes_text(journal.summary_bytes.0)));
        }
        let restored = self.journals.iter().filter(|journal| journal.restored);
        table = table.lines(
            restored.map(|journal| format!("Restored    the journal of cluster {}", journal.cluster_id)),
        );
        if self.largest_users.is_empty() {
            return table;
        }
        let users = Grid::of(&self.largest_users).left("USER", Always, |share| shown(&share.user)).right(
            "CALLS",
            Always,
            |share| bytes_text(share.bytes.0),
        );
        table.grid(users)
    }

    fn short(&self) -> String {
        self.settings.marks.iter().map(|mark| format!("{}\n", shown(mark))).collect()
    }
}

impl Report for AuditSettingsReport {
    const KIND: &'static str = "AuditSettings";

    fn table(&self) -> Table {
        let title = if self.unchanged {
            format!("The journal of {} already has these settings. Nothing was changed.", self.cluster_name)
        } else {
            format!("Changed the settings of the journal of {}.", self.cluster_name)
        };
        Table::new().line(title).lines(self.settings.lines())
    }

    fn short(&self) -> String {
        self.settings.marks.iter().map(|mark| format!("{}\n", shown(mark))).collect()
    }
}
