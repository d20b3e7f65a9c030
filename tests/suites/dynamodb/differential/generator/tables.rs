//! The tables that hold the items.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::{Random, values};

/// The name and the type of a key attribute.
pub type KeyAttribute = (&'static str, &'static str);

pub struct Index {
    pub name: &'static str,
    pub key: &'static [KeyAttribute],
    pub projection: &'static str,
}

pub struct Table {
    pub name: &'static str,
    pub key: &'static [KeyAttribute],
    /// An index is local if it has the partition key of the table. Each local index has the key of `local-all`.
    pub indexes: &'static [Index],
}

const fn index(name: &'static str, key: &'static [KeyAttribute], projection: &'static str) -> Index {
    Index { name, key, projection }
}

pub const TABLES: [Table; 6] = [
    Table { name: "plain", key: &[("pk", "S")], indexes: &[] },
    Table {
        name: "strings",
        key: &[("pk", "S"), ("sk", "S")],
        indexes: &[
            index("local-all", &[("pk", "S"), ("xn", "N")], "ALL"),
            index("local-keys", &[("pk", "S"), ("xn", "N")], "KEYS_ONLY"),
            index("global-some", &[("xs", "S"), ("xn", "N")], "INCLUDE"),
            index("inverted", &[("sk", "S"), ("pk", "S")], "ALL"),
        ],
    },
    Table {
        name: "numbers",
        key: &[("pk", "N"), ("sk", "N")],
        indexes: &[
            index("local-all", &[("pk", "N"), ("xs", "S")], "ALL"),
            index("local-some", &[("pk", "N"), ("xs", "S")], "INCLUDE"),
            index("global-keys", &[("xb", "B")], "KEYS_ONLY"),
        ],
    },
    Table {
        name: "binaries",
        key: &[("pk", "B"), ("sk", "B")],
        indexes: &[
            index("global-all", &[("xn", "N"), ("xb", "B")], "ALL"),
            index("four-keys", &[("xn", "N"), ("pk", "B"), ("xs", "S"), ("sk", "B")], "ALL"),
        ],
    },
    ONLINE,
    LARGE,
];

/// Requests delete the index of this table and add it again.
pub const ONLINE: Table = Table {
    name: "online",
    key: &[("pk", "N")],
    indexes: &[index("online", &[("xs", "S"), ("xn", "N")], "ALL")],
};
/// The items of this table are near the size limit, so its pages end at 1 MB.
pub const LARGE: Table = Table { name: "large", key: &[("pk", "S"), ("sk", "N")], indexes: &[] };

const INCLUDED_ATTRIBUTES: [&str; 3] = ["n", "m", "ss"];

pub fn find(name: &Json) -> Option<&'static Table> {
    TABLES.iter().find(|table| name == table.name)
}

/// Any table except [`LARGE`].
pub fn pick(random: &Random) -> &'static Table {
    &TABLES[random.pick(&[0, 1, 1, 1, 2, 2, 3, 4])]
}

/// The partition key and the sort key. Here, the first half of the attributes is always the partition key.
pub fn split_key(key: &[KeyAttribute]) -> (&[KeyAttribute], &[KeyAttribute]) {
    key.split_at(key.len().div_ceil(2))
}

/// For a key condition: the attributes that must be equal, and maybe the next one, which can have any operator.
pub fn key_prefix<'a>(
    random: &Random,
    key: &'a [KeyAttribute],
) -> (&'a [KeyAttribute], Option<KeyAttribute>) {
    let equal = random.range(key.len().div_ceil(2)..=(key.len() - 1).max(1));
    (&key[..equal], key.get(equal).copied().filter(|_| random.percent(60)))
}

fn key_schema(key: &[KeyAttribute]) -> Json {
    let (partition, sort) = split_key(key);
    let roles = partition.iter().map(|key| (key.0, "HASH")).chain(sort.iter().map(|key| (key.0, "RANGE")));
    roles.map(|(name, role)| json!({"AttributeName": name, "KeyType": role})).collect()
}

pub fn attribute_definitions(attributes: impl IntoIterator<Item = KeyAttribute>) -> Json {
    let attributes: BTreeMap<_, _> = attributes.into_iter().collect();
    attributes.iter().map(|(name, kind)| json!({"AttributeName": name, "AttributeType": kind})).collect()
}

impl Index {
    pub fn definition(&self) -> Json {
        let mut projection = json!({"ProjectionType": self.projection});
        if self.projection == "INCLUDE" {
            projection["NonKeyAttributes"] = json!(INCLUDED_ATTRIBUTES);
        }
        json!({"IndexName": self.name, "KeySchema": key_schema(self.key), "Projection": projection})
    }
}

impl Table {
    /// The `CreateTable` request.
    pub fn definition(&self) -> Json {
        let mut request = json!({
            "TableName": self.name,
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": key_schema(self.key),
            "AttributeDefinitions": attribute_definitions(self.key.iter().copied().chain(self.index_keys())),
        });
        for (member, local) in [("LocalSecondaryIndexes", true), ("GlobalSecondaryIndexes", false)] {
            let indexes = self.indexes.iter().filter(|index| self.is_local(index) == local);
            let definitions: Vec<_> = indexes.map(Index::definition).collect();
            if !definitions.is_empty() {
                request[member] = definitions.into();
            }
        }
        request
    }

    pub fn index(&self, name: &Json) -> Option<&'static Index> {
        self.indexes.iter().find(|index| name == index.name)
    }

    pub fn is_local(&self, index: &Index) -> bool {
        index.key[0] == self.key[0]
    }

    /// The key attributes of the indexes, without those of the table.
    pub fn index_keys(&self) -> Vec<KeyAttribute> {
        let all = self.indexes.iter().flat_map(|index| index.key).copied();
        all.filter(|key| !self.key.contains(key)).collect::<BTreeMap<_, _>>().into_iter().collect()
    }

    pub fn key_of(&self, item: &Json) -> Json {
        self.key.iter().map(|(name, _)| (*name, item[name].clone())).collect()
    }

    pub fn random_key(&self, random: &Random) -> Json {
        let counts = if self.key.len() == 1 { [8, 0] } else { [2, 8] };
        self.key
            .iter()
            .zip(counts)
            .map(|((name, kind), count)| (*name, values::key(random, kind, count)))
            .collect()
    }

    pub fn random_item(&self, random: &Random) -> Json {
        let mut item = self.random_key(random);
        for (name, kind) in values::ATTRIBUTES.into_iter().filter(|_| random.percent(75)) {
            item[name] = values::mostly(random, kind);
        }
        for (name, kind) in self.index_keys().into_iter().filter(|_| random.percent(80)) {
            item[name] = values::key(random, kind, random.pick(&[2, 8]));
        }
        if random.percent(1) {
            item["deep"] = values::deep(random, random.range(29..=33));
        }
        item
    }
}
