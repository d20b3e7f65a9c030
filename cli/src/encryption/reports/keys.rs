//! Reports about DEKs and their writers (the nodes that are registered to encrypt with a DEK).

use elastickv_proto::v1;
use elastickv_types::FullNodeId;
use schemars::JsonSchema;
use serde::Serialize;

use super::enum_names::{KeyState, purpose_word};
use super::forecast::{self, KeyBudget};
use super::key_hex;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, non_empty, utc};
use crate::output::{Cell, Grid, Table, Tone, human};
use crate::report::{KekView, Report};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KeyView {
    pub key_id: u32,
    pub key_hex: String,
    pub purpose: String,
    pub state: KeyState,
    pub created_at: String,
    pub created_index: Decimal,
    pub closed_index: Option<Decimal>,
    pub retired_index: Option<Decimal>,
    /// The KEK that wraps this key; null for a retired key.
    pub kek: Option<KekView>,
    pub commitment: String,
    pub writers: Vec<WriterView>,
    pub last_encrypted: Vec<LastEncryptedView>,
    /// The ids of the Raft groups in which new log entries may no longer use this key.
    pub floors: Vec<Decimal>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct WriterView {
    /// The name of the node; null if the node is no longer a member.
    pub node: Option<String>,
    pub full_id_hex: String,
    pub local_epoch: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct LastEncryptedView {
    pub group_id: Decimal,
    pub index: Decimal,
}

impl From<&v1::EncryptionKey> for KeyView {
    fn from(key: &v1::EncryptionKey) -> Self {
        let writers = key.writers.iter().map(|writer| WriterView {
            node: non_empty(&writer.node_name),
            full_id_hex: full_id_text(writer.full_node_id),
            local_epoch: writer.local_epoch,
        });
        let last_encrypted = |last: &v1::LastEncrypted| LastEncryptedView {
            group_id: Decimal(last.group_id),
            index: Decimal(last.index),
        };
        Self {
            key_id: key.key_id,
            key_hex: key_hex(key.key_id),
            purpose: purpose_word(key.purpose),
            state: KeyState::of(key.state),
            created_at: utc(key.created_ms),
            created_index: Decimal(key.created_index),
            closed_index: key.closed_index.map(Decimal),
            retired_index: key.retired_index.map(Decimal),
            kek: key.kek.as_ref().map(KekView::from),
            commitment: hex::encode(&key.commitment),
            writers: writers.collect(),
            last_encrypted: key.last_encrypted.iter().map(last_encrypted).collect(),
            floors: key.floors.iter().copied().map(Decimal).collect(),
        }
    }
}

pub fn full_id_text(raw: u64) -> String {
    FullNodeId::from_u64(raw).map_or_else(|| raw.to_string(), |id| id.to_string())
}

impl KeyView {
    pub fn state_cell(&self) -> Cell {
        let tone = match self.state {
            KeyState::Active => Tone::Good,
            KeyState::Retired => Tone::Dim,
            _ => Tone::Plain,
        };
        Cell::new(tone, self.state)
    }

    /// The creation time, without seconds.
    pub fn created_text(&self) -> String {
        self.created_at.get(..16).unwrap_or(&self.created_at).replace('T', " ")
    }
}

/// `encryption keys list`
#[derive(Clone, PartialEq, Debug, Serialize, JsonSchema)]
pub struct KeysReport {
    pub cluster_name: String,
    /// The Raft log index at which the keys were read.
    pub applied_index: Decimal,
    pub keys: Vec<KeyView>,
    /// The limits of the active DEKs.
    pub budgets: Vec<KeyBudget>,
}

impl Report for KeysReport {
    const KIND: &'static str = "EncryptionKeys";

    fn table(&self) -> Table {
        if self.budgets.is_empty() {
            self.listing()
        } else {
            self.listing().grid(forecast::grid(&self.budgets))
        }
    }

    fn short(&self) -> String {
        human::render_short(&self.listing())
    }
}

impl KeysReport {
    fn listing(&self) -> Table {
        if self.keys.is_empty() {
            return Table::new().line(format!("{} has no DEKs", self.cluster_name));
        }
        let grid = Grid::of(&self.keys)
            .right("KEY", Always, |key| key.key_id)
            .left("HEX", IfRoom(3), |key| &key.key_hex)
            .left("PURPOSE", Always, |key| &key.purpose)
            .left("STATE", Always, KeyView::state_cell)
            .left("CREATED", IfRoom(1), KeyView::created_text)
            .right("INDEX", IfRoom(4), |key| key.created_index)
            .right("WRITERS", IfRoom(2), |key| key.writers.len())
            .left("KEK", IfRoom(5), |key| Cell::maybe(key.kek.as_ref()));
        Table::new().grid(grid)
    }
}

/// `encryption keys show`
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KeyReport {
    pub cluster_name: String,
    pub applied_index: Decimal,
    pub key: KeyView,
}

impl Report for KeyReport {
    const KIND: &'static str = "EncryptionKey";

    fn table(&self) -> Table {
        let key = &self.key;
        let heading = format!("key {} ({})   {}   {}", key.key_id, key.key_hex, key.purpose, key.state);
        let facts = [
            Some(("created", format!("{} at index {}", key.created_at, key.created_index))),
            key.closed_index.map(|index| ("closed", format!("at index {index}"))),
            key.retired_index.map(|index| ("retired", format!("at index {index}"))),
            Some(("wrapped by", key.kek.as_ref().map_or("none (retired)".to_owned(), KekView::to_string))),
            Some(("commitment", key.commitment.clone())),
        ];
        let last_entries = key.last_encrypted.iter().map(|last| {
            let floor = if key.floors.contains(&last.group_id) { ", no new entries accepted" } else { "" };
            format!("last entry  group {} at index {}{floor}", last.group_id, last.index)
        });
        let table = Table::new()
            .line(Cell::new(Tone::Heading, heading))
            .lines(facts.into_iter().flatten().map(|(title, text)| format!("{title:<12}{text}")))
            .lines(last_entries);
        if key.writers.is_empty() {
            return table;
        }
        table.grid(
            Grid::of(&key.writers)
                .left("WRITER", Always, |writer| Cell::maybe(writer.node.as_ref()))
                .right("EPOCH", Always, |writer| writer.local_epoch)
                .left("FULL ID", IfRoom(1), |writer| &writer.full_id_hex),
        )
    }

    fn short(&self) -> String {
        format!("{} {} {}\n", self.key.key_id, self.key.purpose, self.key.state)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RegisteredReport {
    pub cluster_name: String,
    /// The log index of the registration; null if all writers were already registered.
    pub applied_index: Option<Decimal>,
    pub rows: Vec<RegisteredRow>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RegisteredRow {
    pub key_id: u32,
    pub key_hex: String,
    pub node: Option<String>,
    pub full_id_hex: String,
    pub local_epoch: u32,
    pub changed: bool,
}

impl Report for RegisteredReport {
    const KIND: &'static str = "EncryptionWriters";

    fn table(&self) -> Table {
        let grid = Grid::of(&self.rows)
            .right("KEY", Always, |row| row.key_id)
            .left("NODE", Always, |row| Cell::maybe(row.node.as_ref()))
            .right("EPOCH", Always, |row| row.local_epoch)
            .left("FULL ID", IfRoom(1), |row| &row.full_id_hex)
            .left("RESULT", Always, |row| match row.changed {
                true => Cell::new(Tone::Good, "registered"),
                false => Cell::from("unchanged"),
            });
        Table::new().grid(grid)
    }
}
