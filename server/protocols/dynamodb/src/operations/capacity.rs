//! `ConsumedCapacity` and `ItemCollectionMetrics`. Nothing is throttled, so the units are only reported.

use std::collections::BTreeMap;

use serde_json::{Map, json};

use crate::Json;
use crate::error::Result;
use crate::json_text::JsonText;
use crate::request::RequestReader;
use crate::storage::{Database, WrittenBytes};
use crate::table::{Index, Table};
use crate::value::Item;

const READ_UNIT_BYTES: usize = 4096;
const WRITE_UNIT_BYTES: usize = 1024;
const GIGABYTE: u64 = 1 << 30;

/// The units that one request consumes.
#[derive(Debug)]
pub struct Capacity {
    detail: Detail,
    /// For a transaction, the response repeats each `CapacityUnits` value under this name.
    second_name: Option<&'static str>,
    tables: BTreeMap<String, TableUnits>,
}

/// Decides the price of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode {
    Eventual,
    Consistent,
    Transactional,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Detail {
    None,
    Total,
    Indexes,
}

#[derive(Default, Debug)]
struct TableUnits {
    table: f64,
    global: BTreeMap<String, f64>,
    local: BTreeMap<String, f64>,
}

impl ReadMode {
    pub fn read(request: &RequestReader<'_>) -> Self {
        match request.boolean("ConsistentRead").optional() {
            Some(true) => Self::Consistent,
            _ => Self::Eventual,
        }
    }
}

impl Capacity {
    pub fn read(request: &RequestReader<'_>) -> Self {
        let detail =
            match request.string("ReturnConsumedCapacity").one_of(&["INDEXES", "TOTAL", "NONE"]).optional() {
                Some("INDEXES") => Detail::Indexes,
                Some("TOTAL") => Detail::Total,
                _ => Detail::None,
            };
        Self { detail, second_name: None, tables: BTreeMap::new() }
    }

    pub fn add_read(&mut self, table: &str, index: Option<&Index>, bytes: usize, mode: ReadMode) {
        let price = match mode {
            ReadMode::Eventual => 0.5,
            ReadMode::Consistent => 1.0,
            ReadMode::Transactional => {
                self.second_name = Some("ReadCapacityUnits");
                2.0
            }
        };
        self.add(table, index, price * units(bytes, READ_UNIT_BYTES));
    }

    pub fn add_write(&mut self, table: &Table, bytes: &WrittenBytes) {
        self.add(&table.name, None, units(bytes.table, WRITE_UNIT_BYTES));
        for (position, sizes) in &bytes.indexes {
            let sum = sizes.iter().map(|size| units(*size, WRITE_UNIT_BYTES)).sum();
            self.add(&table.name, table.indexes.get(*position), sum);
        }
    }

    /// A transaction pays twice for the item, but only once for its index entries.
    pub fn add_transactional_write(&mut self, table: &Table, bytes: &WrittenBytes) {
        self.second_name = Some("WriteCapacityUnits");
        self.add(&table.name, None, units(bytes.table, WRITE_UNIT_BYTES));
        self.add_write(table, bytes);
    }

    /// The member of a response about one table.
    pub fn to_json(&self) -> Option<JsonText> {
        self.entries().next()
    }

    /// The member of a response about several tables.
    pub fn to_json_list(&self) -> Option<JsonText> {
        (self.detail != Detail::None).then(|| self.entries().collect())
    }

    fn add(&mut self, table: &str, index: Option<&Index>, units: f64) {
        if self.detail == Detail::None {
            return;
        }
        let TableUnits { table, global, local } = self.tables.entry(table.to_owned()).or_default();
        *match index {
            Some(index) => {
                if index.is_global { global } else { local }.entry(index.name.clone()).or_default()
            }
            None => table,
        } += units;
    }

    fn entries(&self) -> impl Iterator<Item = JsonText> {
        self.tables.iter().map(|(name, TableUnits { table, global, local })| {
            let mut entry = self.figure(table + global.values().chain(local.values()).sum::<f64>());
            entry.insert("TableName".into(), name.as_str().into());
            if self.detail == Detail::Indexes {
                entry.insert("Table".into(), self.figure(*table).into());
                for (member, indexes) in
                    [("GlobalSecondaryIndexes", global), ("LocalSecondaryIndexes", local)]
                {
                    let figures = indexes.iter().map(|(name, units)| (name.as_str(), self.figure(*units)));
                    entry.extend((!indexes.is_empty()).then(|| (member.to_owned(), figures.collect())));
                }
            }
            JsonText::new(entry)
        })
    }

    fn figure(&self, units: f64) -> Map<String, Json> {
        ["CapacityUnits"]
            .into_iter()
            .chain(self.second_name)
            .map(|name| (name.to_owned(), units.into()))
            .collect()
    }
}

/// Even a missing item costs one unit.
fn units(bytes: usize, unit_bytes: usize) -> f64 {
    bytes.div_ceil(unit_bytes).max(1) as f64
}

/// The item collections that one request writes to. Only tables with a local index have item collections.
#[derive(derive_more::Debug)]
#[debug("CollectionMetrics")]
pub struct CollectionMetrics {
    is_requested: bool,
    tables: BTreeMap<String, Vec<Json>>,
}

impl CollectionMetrics {
    pub fn read(request: &RequestReader<'_>) -> Self {
        let mode = request.string("ReturnItemCollectionMetrics").one_of(&["SIZE", "NONE"]).optional();
        Self { is_requested: mode == Some("SIZE"), tables: BTreeMap::new() }
    }

    /// The size of a single collection is not tracked. So the upper bound is the size of all collections of the table.
    pub fn add(&mut self, db: &Database<'_>, table: &Table, item: &Item) -> Result<()> {
        if !self.is_requested || table.indexes.iter().all(|index| index.is_global) {
            return Ok(());
        }
        let local_indexes = table.indexes.iter().filter(|index| !index.is_global).map(|index| index.dataset);
        let sizes =
            local_indexes.chain([table.dataset]).map(|dataset| Ok(db.usage(table.dataset, dataset)?.bytes));
        let gigabytes = sizes.sum::<Result<u64>>()? / GIGABYTE + 1;
        let names = table.key.partition.iter().map(|key| key.name.as_str());
        let key: Json = names.filter_map(|name| Some((name, item.get(name)?.to_json()))).collect();
        let collections = self.tables.entry(table.name.clone()).or_default();
        if collections.iter().all(|collection| collection.get("ItemCollectionKey") != Some(&key)) {
            collections
                .push(json!({"ItemCollectionKey": key, "SizeEstimateRangeGB": [0.0, gigabytes as f64]}));
        }
        Ok(())
    }

    /// The member of a response about one item.
    pub fn into_json(self) -> Option<JsonText> {
        self.tables.into_values().flatten().next().map(JsonText::from)
    }

    /// The member of a response about several tables.
    pub fn into_json_map(self) -> Option<JsonText> {
        (!self.tables.is_empty()).then(|| JsonText::new(self.tables))
    }
}
