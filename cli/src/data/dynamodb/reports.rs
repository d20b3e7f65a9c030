//! The report of `dynamodb list`.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, bytes_text, counted, non_empty};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DynamodbTablesReport {
    pub cluster_name: String,
    /// The tables, in the order of their names.
    pub tables: Vec<TableView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct TableView {
    pub name: String,
    /// As in DescribeTable, for example ACTIVE.
    pub status: String,
    /// The partition key, and then the sort key if there is one.
    pub keys: Vec<KeyAttributeView>,
    pub items: Decimal,
    /// The size of the items by the rules of DynamoDB, without indexes.
    pub bytes: Decimal,
    /// Null if time to live is disabled.
    pub ttl_attribute: Option<String>,
    pub indexes: Vec<IndexView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct IndexView {
    pub name: String,
    /// False for a local secondary index.
    pub global: bool,
    /// CREATING while the existing items are added to the index, then ACTIVE.
    pub status: String,
    pub keys: Vec<KeyAttributeView>,
    pub items: Decimal,
    pub bytes: Decimal,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KeyAttributeView {
    pub name: String,
    /// S for a string, N for a number, B for binary data.
    pub r#type: String,
}

fn key_views(keys: Vec<v1::DynamodbKey>) -> Vec<KeyAttributeView> {
    keys.into_iter().map(|key| KeyAttributeView { name: key.name, r#type: key.r#type }).collect()
}

impl From<v1::DynamodbTable> for TableView {
    fn from(table: v1::DynamodbTable) -> Self {
        let index = |index: v1::DynamodbIndex| IndexView {
            name: index.name,
            global: index.global,
            status: index.status,
            keys: key_views(index.keys),
            items: Decimal(index.items),
            bytes: Decimal(index.bytes),
        };
        Self {
            name: table.name,
            status: table.status,
            keys: key_views(table.keys),
            items: Decimal(table.items),
            bytes: Decimal(table.bytes),
            ttl_attribute: non_empty(&table.ttl_attribute),
            indexes: table.indexes.into_iter().map(index).collect(),
        }
    }
}

/// Clients choose the names of attributes, so a name may contain control characters.
fn keys_text(keys: &[KeyAttributeView]) -> String {
    let texts: Vec<_> =
        keys.iter().map(|key| format!("{} ({})", key.name.escape_debug(), key.r#type)).collect();
    texts.join(", ")
}

fn status_cell(status: &str) -> Cell {
    if status == "ACTIVE" { status.into() } else { Cell::new(Tone::Warn, status) }
}

impl Report for DynamodbTablesReport {
    const KIND: &'static str = "DynamodbTables";

    fn table(&self) -> Table {
        let count = counted(self.tables.len() as u64, "table");
        let mut page = Table::new().line(format!("Cluster {}   {count}", self.cluster_name));
        if !self.tables.is_empty() {
            let grid = Grid::of(&self.tables)
                .left("TABLE", Always, |table| &table.name)
                .may_be_cut(16)
                .left("KEYS", IfRoom(2), |table| keys_text(&table.keys))
                .right("ITEMS", Always, |table| table.items)
                .right("DATA", IfRoom(1), |table| bytes_text(table.bytes.0))
                .left("TTL", IfRoom(3), |table| {
                    Cell::maybe(table.ttl_attribute.as_ref().map(|name| name.escape_debug().to_string()))
                })
                .left("STATUS", Always, |table| status_cell(&table.status));
            page = page.grid(grid);
        }
        let indexes =
            self.tables.iter().flat_map(|table| table.indexes.iter().map(move |index| (table, index)));
        if indexes.clone().next().is_none() {
            return page;
        }
        let grid = Grid::of(indexes)
            .left("INDEX", Always, |(table, index)| format!("{}/{}", table.name, index.name))
            .may_be_cut(16)
            .left("KIND", IfRoom(3), |(_, index)| if index.global { "global" } else { "local" })
            .left("KEYS", IfRoom(2), |(_, index)| keys_text(&index.keys))
            .right("ITEMS", Always, |(_, index)| index.items)
            .right("DATA", IfRoom(1), |(_, index)| bytes_text(index.bytes.0))
            .left("STATUS", Always, |(_, index)| status_cell(&index.status));
        page.line("").grid(grid)
    }

    fn short(&self) -> String {
        self.tables.iter().map(|table| format!("{}\n", table.name)).collect()
    }
}
