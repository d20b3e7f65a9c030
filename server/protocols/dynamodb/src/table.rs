//! The definition of a table. It is stored as JSON, so the names of fields and variants must not change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Json;
use crate::storage::{DatasetId, Stream, TableSecret};
use crate::value::Item;

pub const MAX_PARTITION_KEY_BYTES: usize = 2048;
pub const MAX_SORT_KEY_BYTES: usize = 1024;

#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
#[debug("Table({dataset})")]
pub struct Table {
    pub name: String,
    pub dataset: DatasetId,
    pub secret: TableSecret,
    pub key: KeySchema,
    pub indexes: Vec<Index>,
    /// The latest stream, even if it is disabled.
    pub stream: Option<Stream>,
    pub settings: TableSettings,
    /// Only in the result of [`Table::essentials`]: a checksum of all other fields.
    #[serde(default)]
    pub revision: u32,
}

/// The parts of a definition that do not decide how items are stored. Times are Unix times in milliseconds.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TableSettings {
    pub id: String,
    pub created_ms: u64,
    /// The key attributes of the table and of its indexes, in the order in which the client defined them.
    pub attributes: Vec<KeyAttribute>,
    pub capacity: Capacity,
    pub table_class: Option<String>,
    /// The name under which the client knows the encryption of the cluster.
    pub kms_key: Option<String>,
    pub deletion_protection: bool,
    pub ttl_attribute: Option<String>,
    pub tags: BTreeMap<String, String>,
    pub policy: Option<Policy>,
    pub recovery: Option<Recovery>,
    pub restore: Option<Restore>,
}

/// The throughput settings of a table or a global index. They are only reported. Each pair is for reads and writes.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Capacity {
    /// A table without this has the billing mode `PAY_PER_REQUEST`.
    pub provisioned: Option<[i64; 2]>,
    pub max_on_demand: [Option<i64>; 2],
    pub warm: [Option<i64>; 2],
    pub increased_ms: Option<u64>,
    pub decreased_ms: Option<u64>,
    /// The number of decreases on the day of the last decrease.
    pub decreases: u32,
}

/// A resource-based policy.
#[derive(Clone, Serialize, Deserialize)]
pub struct Policy {
    pub document: String,
    pub revision: u64,
}

/// Point-in-time recovery.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Recovery {
    pub enabled_ms: u64,
    pub days: u64,
}

/// The origin of a restored table.
#[derive(Clone, Serialize, Deserialize)]
pub struct Restore {
    pub source_table: String,
    /// The end of the backup's ARN.
    pub source_backup: Option<String>,
    pub source_time_ms: u64,
    pub is_running: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeySchema {
    /// Only a global index can have several attributes in one part of its key.
    pub partition: Vec<KeyAttribute>,
    pub sort: Vec<KeyAttribute>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyAttribute {
    pub name: String,
    pub kind: KeyType,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyType {
    S,
    N,
    B,
}

#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
#[debug("Index({dataset})")]
pub struct Index {
    pub name: String,
    pub dataset: DatasetId,
    pub is_global: bool,
    pub key: KeySchema,
    pub projection: IndexProjection,
    /// Set while entries for older items may be missing.
    pub backfill: Option<Backfill>,
    pub capacity: Capacity,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Backfill {
    /// The key of the last item that was indexed.
    pub after: Option<Json>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IndexProjection {
    All,
    KeysOnly,
    Include(Vec<String>),
}

impl KeyType {
    pub fn name(self) -> &'static str {
        match self {
            Self::S => "S",
            Self::N => "N",
            Self::B => "B",
        }
    }
}

impl KeySchema {
    pub fn attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        self.partition.iter().chain(&self.sort)
    }

    pub fn contains(&self, name: &str) -> bool {
        self.attributes().any(|attribute| attribute.name == name)
    }

    /// The `KeySchema` of a response.
    pub fn to_json(&self) -> Json {
        let element =
            |(key, role): (&KeyAttribute, _)| serde_json::json!({"AttributeName": key.name, "KeyType": role});
        let roles = self.partition.iter().map(|_| "HASH").chain(std::iter::repeat("RANGE"));
        self.attributes().zip(roles).map(element).collect()
    }
}

impl Table {
    /// The parts of the definition that the operations on items need. They change rarely.
    pub fn essentials(&self) -> Self {
        let essential = |index: &Index| {
            let backfill = index.backfill.as_ref().map(|_| Backfill::default());
            Index { backfill, capacity: Capacity::default(), ..index.clone() }
        };
        let mut table = Self {
            name: self.name.clone(),
            dataset: self.dataset,
            secret: self.secret.clone(),
            key: self.key.clone(),
            indexes: self.indexes.iter().map(essential).collect(),
            stream: self.stream.clone(),
            settings: TableSettings { restore: self.settings.restore.clone(), ..TableSettings::default() },
            revision: 0,
        };
        table.revision = elastickv_crc::crc32(&serde_json::to_vec(&table).unwrap_or_default());
        table
    }

    pub fn is_restoring(&self) -> bool {
        self.settings.restore.as_ref().is_some_and(|restore| restore.is_running)
    }

    pub fn is_provisioned(&self) -> bool {
        self.settings.capacity.provisioned.is_some()
    }

    /// Whether the key of the table or of an index contains an attribute.
    pub fn has_key_attribute(&self, name: &str) -> bool {
        self.key.contains(name) || self.indexes.iter().any(|index| index.key.contains(name))
    }

    pub fn index(&self, name: &str) -> Option<&Index> {
        self.indexes.iter().find(|index| index.name == name)
    }

    /// The attributes that identify an item in the table, or its entry in an index.
    pub fn key_of(&self, index: Option<&Index>, item: &Item) -> Item {
        let attributes =
            self.key.attributes().chain(index.into_iter().flat_map(|index| index.key.attributes()));
        attributes.filter_map(|key| Some((key.name.clone(), item.get(&key.name)?.clone()))).collect()
    }

    /// Whether the entries of an index contain an attribute.
    pub fn projects(&self, index: &Index, name: &str) -> bool {
        let is_included = match &index.projection {
            IndexProjection::All => true,
            IndexProjection::KeysOnly => false,
            IndexProjection::Include(names) => names.iter().any(|included| included == name),
        };
        is_included || self.key.contains(name) || index.key.contains(name)
    }
}

pub fn uuid(mut random: [u8; 16]) -> String {
    // The version is 4, and the variant is 1.
    random[6] = random[6] & 0x0f | 0x40;
    random[8] = random[8] & 0x3f | 0x80;
    let mut text = hex::encode(random);
    [8, 13, 18, 23].into_iter().for_each(|position| text.insert(position, '-'));
    text
}

/// The last part of an ARN, such as `table/orders/backup/01`.
pub fn resource_of(arn: &str) -> &str {
    arn.splitn(6, ':').last().unwrap_or(arn)
}

/// Accepts the name or the ARN of a table.
pub fn name_of(text: &str) -> &str {
    text.split_once(":table/").map_or(text, |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Backup;
    use crate::storage::testing::assert_format;

    const STORED: &str = r#"{
        "name": "orders", "revision": 3, "dataset": "0001020304050607",
        "secret": "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f",
        "key": {"partition": [{"name": "id", "kind": "S"}], "sort": []},
        "indexes": [{
            "name": "by-day", "dataset": "08090a0b0c0d0e0f", "is_global": true,
            "key": {"partition": [{"name": "day", "kind": "N"}], "sort": []},
            "projection": {"Include": ["total"]},
            "backfill": {"after": {"id": {"S": "17"}}},
            "capacity": {"provisioned": [1, 2], "max_on_demand": [null, null], "warm": [null, null],
                "increased_ms": null, "decreased_ms": null, "decreases": 0}
        }],
        "stream": null,
        "settings": {
            "id": "96ca28b3-01bc-45b3-8dfe-b03f988f49b1", "created_ms": 1000,
            "attributes": [{"name": "id", "kind": "S"}, {"name": "day", "kind": "N"}],
            "capacity": {"provisioned": [3, 4], "max_on_demand": [null, null], "warm": [5, null],
                "increased_ms": 2000, "decreased_ms": 3000, "decreases": 1},
            "table_class": "STANDARD", "kms_key": "alias/orders", "deletion_protection": true,
            "ttl_attribute": "expiry", "tags": {"team": "shop"},
            "policy": {"document": "{}", "revision": 4000},
            "recovery": {"enabled_ms": 5000, "days": 35},
            "restore": {"source_table": "old", "source_backup": null, "source_time_ms": 500, "is_running": false}
        }
    }"#;

    #[test]
    fn a_definition_keeps_its_stored_format() {
        assert_format::<Table>(STORED);
    }

    #[test]
    fn a_backup_keeps_its_stored_format() {
        let fields = r#""name": "monday", "dataset": "1011121314151617", "created_ms": 6000"#;
        assert_format::<Backup>(&format!(r#"{{{fields}, "source": {STORED}}}"#));
    }
}
