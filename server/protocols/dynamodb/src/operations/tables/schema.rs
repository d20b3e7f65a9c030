//! Reads and checks the keys and indexes of a request, in the same order as AWS.

use std::collections::BTreeSet;

use super::capacity::{self, CapacityChange, Subject};
use crate::error::{Error, Result};
use crate::request::RequestReader;
use crate::storage::Database;
use crate::table::{Capacity, Index, IndexProjection, KeyAttribute, KeySchema, KeyType, Table};

const MAX_LOCAL_INDEXES: usize = 5;
const MAX_GLOBAL_INDEXES: usize = 20;
/// For each of the two parts of a global index's key.
const MAX_KEY_ATTRIBUTES: usize = 4;
const MAX_PROJECTED_ATTRIBUTES: usize = 100;

/// A `KeySchema` as the client sent it: each element has a name and a key type.
pub struct KeyDefinition<'a> {
    elements: Vec<(&'a str, &'a str)>,
    is_global: bool,
}

pub struct IndexDefinition<'a> {
    pub name: &'a str,
    key: KeyDefinition<'a>,
    projection_type: Option<&'a str>,
    included: Option<Vec<&'a str>>,
    capacity: CapacityChange,
}

pub fn read_attributes(definitions: &[RequestReader<'_>]) -> Vec<KeyAttribute> {
    let read = |definition: &RequestReader<'_>| {
        let name = definition.string("AttributeName").length(1..=255).required().to_owned();
        let kind = match definition.string("AttributeType").one_of(&["B", "N", "S"]).required() {
            "B" => KeyType::B,
            "N" => KeyType::N,
            _ => KeyType::S,
        };
        KeyAttribute { name, kind }
    };
    definitions.iter().map(read).collect()
}

pub fn read_indexes<'a>(
    request: &RequestReader<'a>,
    member: &'static str,
    is_global: bool,
) -> Option<Vec<IndexDefinition<'a>>> {
    let shape = if is_global { "GlobalSecondaryIndex" } else { "LocalSecondaryIndex" };
    let indexes = request.structures(member, shape).optional()?;
    Some(indexes.iter().map(|index| IndexDefinition::read(index, is_global)).collect())
}

impl<'a> KeyDefinition<'a> {
    pub fn read(parent: &RequestReader<'a>, is_global: bool) -> Self {
        let elements = parent.structures("KeySchema", "KeySchemaElement").length(1..).required();
        let max = if is_global { 2 * MAX_KEY_ATTRIBUTES } else { 2 };
        if elements.len() > max {
            let show = |element: &RequestReader<'_>| {
                let text = |name| element.get(name).and_then(|json| json.as_str()).unwrap_or("null");
                format!(
                    "KeySchemaElement(attributeName={}, keyType={})",
                    text("AttributeName"),
                    text("KeyType")
                )
            };
            parent.violation(format_args!(
                "Value '[{}]' at 'keySchema' failed to satisfy constraint: Member must have length less than or \
                 equal to {max}",
                elements.iter().map(show).collect::<Vec<_>>().join(", ")
            ));
        }
        let read = |element: &RequestReader<'a>| {
            let name = element.string("AttributeName").length(1..=255).required();
            (name, element.string("KeyType").one_of(&["HASH", "RANGE"]).required())
        };
        Self { elements: elements.iter().map(read).collect(), is_global }
    }

    pub fn resolve(&self, attributes: &[KeyAttribute]) -> Result<KeySchema> {
        if attributes.len() < self.elements.len() {
            return Err(Error::validation("Invalid KeySchema: Some index key attribute have no definition"));
        }
        let names = self.elements.iter().map(|(name, _)| *name);
        let found =
            names.clone().map(|name| attributes.iter().find(|attribute| attribute.name == name).cloned());
        let Some(mut partition) = found.collect::<Option<Vec<_>>>() else {
            return Err(Error::invalid_parameter(format_args!(
                "Some index key attributes are not defined in AttributeDefinitions. Keys: [{}], \
                 AttributeDefinitions: [{}]",
                sorted(names),
                sorted(attributes.iter().map(|attribute| attribute.name.as_str())),
            )));
        };
        let sort = partition.split_off(self.count_partition_attributes()?);
        Ok(KeySchema { partition, sort })
    }

    fn count_partition_attributes(&self) -> Result<usize> {
        let elements = self.elements.as_slice();
        let count = elements.iter().take_while(|(_, role)| *role == "HASH").count();
        let has_duplicates =
            BTreeSet::from_iter(elements.iter().map(|(name, _)| name)).len() < elements.len();
        let too_many = |role| {
            Error::invalid_parameter(format_args!(
                "The KeySchema exceeds the maximum allowed number of {role} key attributes"
            ))
        };
        Err(match count {
            0 => Error::validation("Invalid KeySchema: The first KeySchemaElement is not a HASH key type"),
            _ if has_duplicates && (!self.is_global || (count, elements.len()) == (1, 2)) => {
                Error::validation(
                    "Both the Hash Key and the Range Key element in the KeySchema have the same name",
                )
            }
            _ if has_duplicates => {
                Error::validation("The KeySchema contains multiple key attributes with the same name")
            }
            2.. if !self.is_global => {
                Error::validation("Invalid KeySchema: The second KeySchemaElement is not a RANGE key type")
            }
            _ if elements.iter().skip(count).any(|(_, role)| *role == "HASH") => Error::invalid_parameter(
                "All HASH key attributes must precede RANGE key attributes in the KeySchema",
            ),
            _ if count > MAX_KEY_ATTRIBUTES => too_many("HASH"),
            _ if elements.len() > count + MAX_KEY_ATTRIBUTES => too_many("RANGE"),
            _ => return Ok(count),
        })
    }
}

impl<'a> IndexDefinition<'a> {
    pub fn read(index: &RequestReader<'a>, is_global: bool) -> Self {
        // The order of reading is the order of the errors. It depends on the kind of the index.
        let read_name = || index.string("IndexName").name().required();
        let name = (!is_global).then(read_name);
        let key = KeyDefinition::read(index, is_global);
        let projection = index.structure("Projection", "Projection").not_null().optional();
        let (projection_type, included) = projection.map_or((None, None), |projection| {
            let kind = projection.string("ProjectionType").one_of(&["ALL", "INCLUDE", "KEYS_ONLY"]).optional();
            let included = projection.strings("NonKeyAttributes").length(1..=20).check(
                |names| names.iter().all(|name| (1..=255).contains(&name.chars().count())),
                "Member must satisfy constraint: [Member must have length less than or equal to 255, Member must have \
                 length greater than or equal to 1]",
            );
            (kind, included.optional())
        });
        let name = name.unwrap_or_else(read_name);
        let capacity = if is_global {
            CapacityChange::read(index, capacity::MEMBERS)
        } else {
            CapacityChange::default()
        };
        Self { name, key, projection_type, included, capacity }
    }

    /// Checks the index for a table that does not contain it yet. `attributes` must define its key.
    pub fn resolve(&self, db: &Database<'_>, table: &Table, attributes: &[KeyAttribute]) -> Result<Index> {
        let name = self.name;
        let is_global = self.key.is_global;
        if !is_global && table.key.sort.is_empty() {
            return Err(Error::invalid_parameter(
                "Table KeySchema does not have a range key, which is required when specifying a LocalSecondaryIndex",
            ));
        }
        let key = self.key.resolve(attributes)?;
        if !is_global {
            check_local_key(name, &key, &table.key)?;
        }
        let projection = self.projection()?;
        let capacity = Capacity::default();
        let dataset = db.new_dataset();
        let mut index =
            Index { name: name.to_owned(), dataset, is_global, key, projection, backfill: None, capacity };
        check_room(table, &index)?;
        let subject = Subject { index: Some(name), is_provisioned: table.is_provisioned(), changed_ms: None };
        self.capacity.apply(&mut index.capacity, subject)?;
        Ok(index)
    }

    fn projection(&self) -> Result<IndexProjection> {
        match (self.projection_type, &self.included) {
            (None, _) => Err(Error::invalid_parameter("Unknown ProjectionType: null")),
            (Some("INCLUDE"), Some(names)) => {
                Ok(IndexProjection::Include(names.iter().map(|&name| name.into()).collect()))
            }
            (Some("INCLUDE"), None) => Err(Error::invalid_parameter(
                "ProjectionType is INCLUDE, but NonKeyAttributes is not specified",
            )),
            (Some(kind), Some(_)) => Err(Error::invalid_parameter(format_args!(
                "ProjectionType is {kind}, but NonKeyAttributes is specified"
            ))),
            (Some("ALL"), None) => Ok(IndexProjection::All),
            (Some(_), None) => Ok(IndexProjection::KeysOnly),
        }
    }
}

fn check_local_key(name: &str, key: &KeySchema, table_key: &KeySchema) -> Result<()> {
    if key.sort.is_empty() {
        return Err(Error::invalid_parameter(format_args!(
            "Index KeySchema does not have a range key for index: {name}"
        )));
    }
    match key.partition.iter().zip(&table_key.partition).find(|(of_index, of_table)| of_index != of_table) {
        Some((of_index, of_table)) => Err(Error::invalid_parameter(format_args!(
            "Index KeySchema does not have the same leading hash key as table KeySchema for index: {name}. index \
             hash key: {}, table hash key: {}",
            of_index.name, of_table.name
        ))),
        None => Ok(()),
    }
}

fn check_room(table: &Table, new: &Index) -> Result<()> {
    let same_kind = table.indexes.iter().filter(|index| index.is_global == new.is_global).count();
    let projected = table.indexes.iter().chain([new]).map(|index| match &index.projection {
        IndexProjection::Include(names) => names.len(),
        IndexProjection::All | IndexProjection::KeysOnly => 0,
    });
    Err(Error::invalid_parameter(match new.is_global {
        _ if table.index(&new.name).is_some() => format!("Duplicate index name: {}", new.name),
        true if same_kind >= MAX_GLOBAL_INDEXES => {
            format!("GlobalSecondaryIndex count exceeds the per-table limit of {MAX_GLOBAL_INDEXES}")
        }
        false if same_kind >= MAX_LOCAL_INDEXES => {
            format!("Number of LocalSecondaryIndexes exceeds per-table limit of {MAX_LOCAL_INDEXES}")
        }
        _ if projected.sum::<usize>() > MAX_PROJECTED_ATTRIBUTES => {
            format!(
                "Number of projected attributes in all indexes exceeds limit of {MAX_PROJECTED_ATTRIBUTES}"
            )
        }
        _ => return Ok(()),
    }))
}

/// Each attribute definition of a new table must belong to a key, and must be unique.
pub fn check_attributes_are_used(table: &Table) -> Result<()> {
    let keys = table.indexes.iter().map(|index| &index.key).chain([&table.key]);
    let used: BTreeSet<&str> = keys.flat_map(KeySchema::attributes).map(|key| key.name.as_str()).collect();
    let defined = table.settings.attributes.iter().map(|attribute| attribute.name.as_str());
    match (defined.len() == used.len(), table.indexes.is_empty()) {
        (true, _) => Ok(()),
        (false, true) => Err(Error::invalid_parameter(
            "Number of attributes in KeySchema does not exactly match number of attributes defined in \
             AttributeDefinitions",
        )),
        (false, false) => Err(Error::invalid_parameter(format_args!(
            "Some AttributeDefinitions are not used. AttributeDefinitions: [{}], keys used: [{}]",
            sorted(defined),
            sorted(used)
        ))),
    }
}

pub fn remove_unused_attributes(table: &mut Table) {
    let attributes = std::mem::take(&mut table.settings.attributes).into_iter();
    table.settings.attributes =
        attributes.filter(|attribute| table.has_key_attribute(&attribute.name)).collect();
}

fn sorted<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    Vec::from_iter(BTreeSet::from_iter(names)).join(", ")
}
