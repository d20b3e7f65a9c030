//! BatchGetItem and BatchWriteItem. Unlike on AWS, a batch is one transaction.

use std::collections::{BTreeMap, HashSet};

use super::capacity::{Capacity, CollectionMetrics, ReadMode};
use super::items::project;
use super::write::{ItemChange, WriteRequest};
use super::{Operation, TableAccess, keys, response};
use crate::Json;
use crate::error::{Error, Result};
use crate::expression::{ExpressionUse, Expressions, Projection};
use crate::json_text::{JsonText, MAX_RESPONSE_BYTES};
use crate::request::{Member, RequestReader, is_table_name};
use crate::storage::Database;
use crate::table::Table;
use crate::value::{Item, item_size};

pub const OPERATIONS: &[Operation] = &[
    Operation::with_items("BatchGetItem", TableAccess::Scan, batch_get_item),
    Operation::with_items("BatchWriteItem", TableAccess::Write, batch_write_item),
];

const MAX_GETS: usize = 100;
const MAX_WRITES: usize = 25;
/// When a batch has read or written this much, including index entries and stream records, it leaves the rest
/// unprocessed.
const MAX_BYTES: usize = 16 << 20;
/// The limit for the JSON text, which can be 68 times as large as the items. The text of one item always fits.
const MAX_TEXT_BYTES: usize = MAX_RESPONSE_BYTES / 2;

/// The items that a BatchGetItem request has read.
#[derive(Default)]
struct ReadTotal {
    bytes: usize,
    text_bytes: usize,
}

/// The part of a BatchGetItem request that is about one table.
struct TableGets<'a> {
    name: &'a str,
    json: &'a Json,
    keys: Vec<Item>,
    mode: ReadMode,
}

struct BatchWrite<'a> {
    table_name: &'a str,
    json: &'a Json,
    write: WriteRequest,
}

fn batch_get_item(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let tables = read_gets(&request);
    let mut capacity = Capacity::read(&request);
    request.finish()?;
    if tables.iter().map(|gets| gets.keys.len()).sum::<usize>() > MAX_GETS {
        return Err(Error::validation("Too many items requested for the BatchGetItem call"));
    }
    let projections = read_projections(&tables)?;
    let mut responses = Vec::new();
    let mut unprocessed = Vec::new();
    let mut total = ReadTotal::default();
    for (gets, projection) in tables.iter().zip(projections) {
        let table = keys::find_table(db, gets.name)?;
        gets.keys.iter().try_for_each(|key| keys::check_key(&table, key))?;
        let mut items = Vec::new();
        let mut unread = Vec::new();
        for key in &gets.keys {
            let item = if total.is_too_large() { None } else { db.get_item(&table, key)? };
            let size = item.as_ref().map_or(0, item_size);
            let text = item.map(|item| JsonText::new(project(item, projection.as_ref())));
            total.add(size, text.as_ref());
            if total.is_too_large() {
                unread.push(key);
            } else {
                capacity.add_read(&table.name, None, size, gets.mode);
                items.extend(text);
            }
        }
        responses.push((gets.name, JsonText::from_iter(items)));
        unprocessed.extend((!unread.is_empty()).then(|| (gets.name, gets.with_keys(&unread))));
    }
    Ok(response([
        ("Responses", Some(JsonText::object(responses))),
        ("UnprocessedKeys", Some(JsonText::object(unprocessed))),
        ("ConsumedCapacity", capacity.to_json_list()),
    ]))
}

fn read_gets<'a>(request: &RequestReader<'a>) -> Vec<TableGets<'a>> {
    // These errors do not show the value, unlike those of `Member::length`.
    let violate = |path: &str, bound: &str| {
        let constraint = format!("Member must have length {bound}");
        request.violation(format_args!(
            "Value at 'RequestItems{path}' failed to satisfy constraint: {constraint}"
        ));
    };
    let tables = with_table_names(request.structure_map("RequestItems", "KeysAndAttributes")).required();
    if tables.is_empty() && request.has("RequestItems") {
        violate("", "greater than or equal to 1");
    }
    let read = |(name, table): (&'a str, RequestReader<'a>)| {
        let keys = table.items("Keys").required();
        match table.get("Keys").and_then(Json::as_array).map(Vec::len) {
            Some(0) => violate(&format!(".{name}.member.Keys"), "greater than or equal to 1"),
            Some(count) if count > MAX_GETS => {
                violate(&format!(".{name}.member.Keys"), &format!("less than or equal to {MAX_GETS}"));
            }
            _ => {}
        }
        ExpressionUse::Get.check_types(&table);
        TableGets { name, json: table.json(), keys, mode: ReadMode::read(&table) }
    };
    tables.into_iter().map(read).collect()
}

/// Also checks everything else that does not depend on the definition of a table.
fn read_projections(tables: &[TableGets<'_>]) -> Result<Vec<Option<Projection>>> {
    let is_used = |member| tables.iter().any(|gets| RequestReader::new(gets.json).has(member));
    if is_used("AttributesToGet") && is_used("ProjectionExpression") {
        return Err(Error::validation(
            "Can not use both expression and non-expression parameters in the same request: Non-expression \
             parameters: {AttributesToGet} Expression parameters: {ProjectionExpression}",
        ));
    }
    let read = |gets: &TableGets<'_>| {
        let projection = Expressions::read(gets.json, ExpressionUse::Get)?.projection;
        let mut seen = HashSet::new();
        if gets.keys.iter().all(|key| seen.insert(key)) { Ok(projection) } else { Err(duplicate_keys()) }
    };
    tables.iter().map(read).collect()
}

impl ReadTotal {
    fn add(&mut self, size: usize, text: Option<&JsonText>) {
        self.bytes += size;
        self.text_bytes += text.map_or(0, JsonText::size);
    }

    fn is_too_large(&self) -> bool {
        self.bytes > MAX_BYTES || self.text_bytes > MAX_TEXT_BYTES
    }
}

impl TableGets<'_> {
    /// The client can send the result again to get the remaining items.
    fn with_keys(&self, keys: &[&Item]) -> JsonText {
        let members = self.json.as_object().into_iter().flatten().map(|(name, value)| match name.as_str() {
            "Keys" => ("Keys", JsonText::new(keys)),
            name => (name, JsonText::new(value)),
        });
        JsonText::object(members)
    }
}

fn batch_write_item(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let mut capacity = Capacity::read(&request);
    let mut collections = CollectionMetrics::read(&request);
    let writes = read_writes(&request)?;
    let targets = writes.iter().map(|write| Ok((keys::find_table(db, write.table_name)?, &write.write)));
    let targets = targets.collect::<Result<Vec<_>>>()?;
    if keys::has_duplicates(targets.iter().map(|(table, write)| (&**table, &write.item))) {
        return Err(duplicate_keys());
    }
    targets.iter().try_for_each(|(table, write)| check_keys(table, write))?;
    let mut unprocessed = BTreeMap::<_, Vec<_>>::new();
    let earlier_bytes = db.rows.write_size().bytes;
    for ((table, write), BatchWrite { table_name, json, .. }) in targets.iter().zip(&writes) {
        if db.rows.write_size().bytes > earlier_bytes + MAX_BYTES {
            unprocessed.entry(*table_name).or_default().push(json);
            continue;
        }
        capacity.add_write(table, &write.execute(db, table)?.bytes);
        collections.add(db, table, &write.item)?;
    }
    Ok(response([
        ("UnprocessedItems", Some(JsonText::new(unprocessed))),
        ("ConsumedCapacity", capacity.to_json_list()),
        ("ItemCollectionMetrics", collections.into_json_map()),
    ]))
}

fn read_writes<'a>(request: &RequestReader<'a>) -> Result<Vec<BatchWrite<'a>>> {
    let tables = request.structures_map("RequestItems", "WriteRequest").check(
        |tables| tables.iter().all(|(_, writes)| (1..=MAX_WRITES).contains(&writes.len())),
        format_args!(
            "Map value must satisfy constraint: [Member must have length less than or equal to {MAX_WRITES}, Member \
             must have length greater than or equal to 1]"
        ),
    );
    let tables = with_table_names(tables).required();
    let writes =
        tables.iter().flat_map(|(name, writes)| writes.iter().map(|write| BatchWrite::read(name, write)));
    let writes: Vec<_> = writes.take(MAX_WRITES + 1).collect();
    request.finish()?;
    match writes.len() {
        0 => Err(Error::validation("The requestItems parameter is required for BatchWriteItem")),
        1..=MAX_WRITES => writes.into_iter().collect(),
        _ => Err(Error::validation("Too many items requested for the BatchWriteItem call")),
    }
}

impl<'a> BatchWrite<'a> {
    fn read(table_name: &'a str, request: &RequestReader<'a>) -> Result<Self> {
        let read =
            |action, member| Some(request.structure(action, action).optional()?.item(member).required());
        let write = match (read("PutRequest", "Item"), read("DeleteRequest", "Key")) {
            (Some(item), None) => WriteRequest::new(item, ItemChange::Put),
            (None, Some(key)) => WriteRequest::new(key, ItemChange::Delete),
            _ => {
                return Err(Error::validation(
                    "Supplied AttributeValue has more than one datatypes set, must contain exactly one of the \
                     supported datatypes",
                ));
            }
        };
        write.check_size()?;
        Ok(Self { table_name, json: request.json(), write })
    }
}

/// Unlike PutItem, a batch does not name the key attribute that is missing or has the wrong type.
fn check_keys(table: &Table, write: &WriteRequest) -> Result<()> {
    if matches!(write.change, ItemChange::Put) {
        keys::check_key(table, &table.key_of(None, &write.item))?;
    }
    write.check_keys(table)
}

fn with_table_names<'a, T>(tables: Member<'a, Vec<(&'a str, T)>>) -> Member<'a, Vec<(&'a str, T)>> {
    tables.check(
        |tables| tables.iter().all(|(name, _)| is_table_name(name)),
        "Map keys must satisfy constraint: [Member must have length less than or equal to 255, Member must have \
         length greater than or equal to 3, Member must satisfy regular expression pattern: [a-zA-Z0-9_.-]+]",
    )
}

fn duplicate_keys() -> Error {
    Error::validation("Provided list of item keys contains duplicates")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::{AttributeValue, Number};

    #[test]
    fn long_numbers_fill_a_batch_before_its_items_reach_the_size_limit() {
        let value = AttributeValue::L(vec![AttributeValue::N(Number::parse("1e125").unwrap()); 1000]);
        let text = JsonText::new(&value);
        let mut total = ReadTotal::default();
        while !total.is_too_large() {
            total.add(value.size(), Some(&text));
        }
        assert!(total.text_bytes < MAX_RESPONSE_BYTES);
    }
}
