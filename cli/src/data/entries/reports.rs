//! The reports of the commands that list and show Redis keys, items and objects.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::credentials::quoted;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, bytes_text, non_empty, utc};
use crate::output::notation::{DisplayBytes, Notation};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct EntriesReport {
    pub entries: Vec<EntryRow>,
    /// The value of `--after` for the next page; null on the last page.
    pub next: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct EntryRow {
    pub key: DisplayBytes,
    /// The type of a Redis key, "item" or "object".
    pub r#type: String,
    /// Null except for objects. So is the next field.
    pub bytes: Option<Decimal>,
    pub modified_at: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct EntryReport {
    pub key: DisplayBytes,
    /// The type of a Redis key, "item" or "object".
    pub r#type: String,
    pub fields: Vec<FieldView>,
    /// A part of the value is left out.
    pub truncated: bool,
}

/// An element of a collection, an attribute of an item, or a header or the body of an object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct FieldView {
    /// Empty for a string and for the members of a set.
    pub name: DisplayBytes,
    pub value: DisplayBytes,
}

impl EntriesReport {
    pub fn of(page: v1::ListEntriesResponse, keys: Notation) -> Self {
        let row = |entry: v1::ListedEntry| EntryRow {
            key: DisplayBytes::new(entry.name, keys),
            r#type: entry.kind,
            bytes: entry.bytes.map(Decimal),
            modified_at: entry.modified_ms.map(utc),
        };
        Self {
            entries: page.entries.into_iter().map(row).collect(),
            next: non_empty(&Notation::Escaped.show(page.next.as_bytes())),
        }
    }

    /// The table without the hint for the next page.
    pub fn listing(&self) -> Table {
        let grid = Grid::of(&self.entries).left("KEY", Always, |entry| entry.key.shown()).may_be_cut(24);
        match self.entries.first().map(|entry| entry.r#type.as_str()) {
            None if self.next.is_some() => Table::new().line("This page has no keys."),
            None => Table::new().line("There are no keys."),
            Some("item") => Table::new().grid(grid),
            Some("object") => Table::new().grid(
                grid.right("SIZE", Always, |entry| Cell::maybe(entry.bytes.map(|bytes| bytes_text(bytes.0))))
                    .left("MODIFIED", IfRoom(1), |entry| Cell::maybe(entry.modified_at.as_ref())),
            ),
            Some(_) => Table::new().grid(grid.left("TYPE", Always, |entry| &entry.r#type)),
        }
    }
}

impl Report for EntriesReport {
    const KIND: &'static str = "Entries";

    fn table(&self) -> Table {
        let next = self.next.as_deref().map(quoted);
        self.listing().lines(next.map(|next| Cell::new(Tone::Dim, format!("next page: --after {next}"))))
    }

    fn short(&self) -> String {
        self.entries.iter().map(|entry| entry.key.shown() + "\n").collect()
    }
}

impl EntryReport {
    pub fn of(key: DisplayBytes, entry: v1::GetEntryResponse, values: Notation) -> Self {
        let field = |field: v1::EntryField| FieldView {
            name: DisplayBytes::new(field.name, key.notation),
            value: DisplayBytes::new(field.value, values),
        };
        let fields = entry.fields.into_iter().map(field).collect();
        Self { key, r#type: entry.kind, fields, truncated: entry.is_truncated }
    }
}

impl Report for EntryReport {
    const KIND: &'static str = "Entry";

    fn table(&self) -> Table {
        let (name, value) = match self.r#type.as_str() {
            "string" => (None, "VALUE"),
            "set" => (None, "MEMBER"),
            "list" => (Some("INDEX"), "ELEMENT"),
            "zset" => (Some("MEMBER"), "SCORE"),
            "stream" => (Some("ID"), "FIELDS AND VALUES"),
            "item" => (Some("ATTRIBUTE"), "VALUE"),
            _ => (Some("FIELD"), "VALUE"),
        };
        let mut grid = Grid::of(&self.fields);
        if let Some(title) = name {
            grid = grid.left(title, Always, |field| field.name.shown());
        }
        let note = Cell::new(
            Tone::Warn,
            "This is not the whole value. A client of the protocol can read all of it.",
        );
        Table::new()
            .line(format!("{}   {}", self.key.shown(), self.r#type))
            .grid(grid.left(value, Always, |field| field.value.shown()))
            .lines(self.truncated.then_some(note))
    }
}
