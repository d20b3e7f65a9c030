//! Query and Scan.

use std::ops::Bound;

use elastickv_store::Direction;

use super::capacity::{Capacity, ReadMode};
use super::page::{AttributeSelection, PagedRead, find_index};
use super::{Operation, TableAccess, keys, response};
use crate::Json;
use crate::error::{Error, Result};
use crate::expression::{ExpressionUse, Expressions};
use crate::json_text::JsonText;
use crate::request::{RequestReader, enveloped};
use crate::storage::{Database, KeyRange, SortRange};
use crate::table::{Index, IndexProjection, Table};
use crate::value::{Item, item_from_json};

pub const OPERATIONS: &[Operation] = &[
    Operation::with_items("Query", TableAccess::Scan, query),
    Operation::with_items("Scan", TableAccess::Scan, scan),
];

const MAX_SEGMENTS: u32 = 1_000_000;
const INVALID_START: &str = "The provided starting key is invalid";

/// The members that Query and Scan have in common.
struct ReadRequest<'a> {
    table_name: &'a str,
    index_name: Option<&'a str>,
    start: Option<Item>,
    limit: Option<u32>,
    select: Option<&'a str>,
    mode: ReadMode,
    expressions: Expressions,
}

fn query(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let limit = read_count(&request, "Limit", 1, u32::MAX);
    let is_backward = request.boolean("ScanIndexForward").optional() == Some(false);
    let (read, capacity) = ReadRequest::read(&request, limit, ExpressionUse::Query)?;
    let table = keys::find_table(db, read.table_name)?;
    let key_condition = read.expressions.key_condition.as_ref().ok_or_else(|| {
        Error::validation(
            "Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.",
        )
    })?;
    let index = read.index(&table)?;
    read.start.iter().try_for_each(|start| check_start_schema(&table, index, start))?;
    let keys = key_condition.range(index.map_or(&table.key, |index| &index.key))?;
    read.start.iter().try_for_each(|start| check_start_position(&table, index, &keys, start))?;
    let direction = if is_backward { Direction::Backward } else { Direction::Forward };
    respond(db, &read.plan(&table, index, keys, direction)?, capacity)
}

fn scan(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let limit = read_count(&request, "Limit", 1, u32::MAX);
    let number = read_count(&request, "Segment", 0, MAX_SEGMENTS - 1);
    let total = read_count(&request, "TotalSegments", 1, MAX_SEGMENTS);
    let (read, capacity) = ReadRequest::read(&request, limit, ExpressionUse::Scan)?;
    let keys = segment(number, total)?;
    let table = keys::find_table(db, read.table_name)?;
    let index = read.index(&table)?;
    let plan = read.plan(&table, index, keys, Direction::Forward)?;
    if let Some(start) = &read.start {
        check_start_types(&table, index, start)?;
        check_start_schema(&table, index, start)?;
        check_start_position(&table, index, &plan.keys, start)?;
    }
    respond(db, &plan, capacity)
}

fn respond(db: &Database<'_>, read: &PagedRead<'_>, mut capacity: Capacity) -> Result<JsonText> {
    let page = read.execute(db, &mut capacity)?;
    let has_items = !matches!(read.selection, AttributeSelection::Count);
    Ok(response([
        ("Items", has_items.then(|| page.items.iter().map(JsonText::new).collect())),
        ("Count", Some(JsonText::new(page.count))),
        ("ScannedCount", Some(JsonText::new(page.scanned_count))),
        ("LastEvaluatedKey", page.last_key.map(JsonText::new)),
        ("ConsumedCapacity", capacity.to_json()),
    ]))
}

/// The errors about these members do not show the value, unlike those of `Member::range`.
fn read_count(request: &RequestReader<'_>, name: &'static str, min: u32, max: u32) -> Option<u32> {
    let value = request.integer(name).optional()?.min(i32::MAX.into());
    let (relation, bound) = match u32::try_from(value) {
        Ok(count) if count > max => ("less", max),
        Ok(count) if count >= min => return Some(count),
        _ => ("greater", min),
    };
    request.violation(format_args!(
        "Value at '{name}' failed to satisfy constraint: Member must have value {relation} than or equal to {bound}"
    ));
    None
}

fn segment(number: Option<u32>, total: Option<u32>) -> Result<KeyRange<'static>> {
    Err(Error::validation(match (number, total) {
        (None, None) => return Ok(KeyRange::ALL),
        (Some(number), Some(total)) if number < total => return Ok(KeyRange::Segment { number, total }),
        (Some(_), Some(_)) => {
            "The Segment parameter is zero-based and must be less than parameter TotalSegments"
        }
        (Some(_), None) => {
            "The TotalSegments parameter is required but was not present in the request when Segment parameter is \
             present"
        }
        (None, Some(_)) => {
            "The Segment parameter is required but was not present in the request when parameter TotalSegments is \
             present"
        }
    }))
}

impl<'a> ReadRequest<'a> {
    /// Also reports the problems that the caller has found in `request`.
    fn read(
        request: &RequestReader<'a>,
        limit: Option<u32>,
        usage: ExpressionUse,
    ) -> Result<(Self, Capacity)> {
        let table_name = keys::read_table_name(request);
        let capacity = Capacity::read(request);
        let index_name = request.string("IndexName").name().optional();
        let mode = ReadMode::read(request);
        usage.check_types(request);
        request.prefer_wrong_types(|request| {
            drop((request.string("Select"), request.item("ExclusiveStartKey")))
        });
        request.finish()?;
        let expressions = Expressions::read(request.json(), usage)?;
        let selections = ["SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES"];
        let select = request.string("Select").one_of(&selections).optional();
        request.finish()?;
        let start = request.get("ExclusiveStartKey").map(read_start_key).transpose()?;
        select.into_iter().try_for_each(|select| check_select(request, select)).map_err(enveloped)?;
        Ok((Self { table_name, index_name, start, limit, select, mode, expressions }, capacity))
    }

    fn index<'t>(&self, table: &'t Table) -> Result<Option<&'t Index>> {
        self.index_name.map(|name| find_index(table, name, self.mode)).transpose()
    }

    fn plan<'t>(
        &'t self,
        table: &'t Table,
        index: Option<&'t Index>,
        keys: KeyRange<'t>,
        direction: Direction,
    ) -> Result<PagedRead<'t>> {
        self.expressions.check_filter(table, index)?;
        let selection = match (self.select, index) {
            (Some("ALL_ATTRIBUTES"), Some(index))
                if index.is_global && index.projection != IndexProjection::All =>
            {
                return Err(Error::invalid_parameter(format!(
                    "Select type ALL_ATTRIBUTES is not supported for global secondary index {} because its \
                     projection type is not ALL",
                    index.name
                )));
            }
            (Some("ALL_ATTRIBUTES"), _) => AttributeSelection::All,
            (Some("COUNT"), _) => AttributeSelection::Count,
            _ => self
                .expressions
                .projection
                .as_ref()
                .map_or(AttributeSelection::Stored, AttributeSelection::Specific),
        };
        let after = self.start.as_ref();
        let filter = self.expressions.condition.as_ref();
        let limit = self.limit.map(|limit| limit as usize);
        Ok(PagedRead { table, index, keys, direction, after, limit, filter, selection, mode: self.mode })
    }
}

fn check_select(request: &RequestReader<'_>, select: &str) -> Result<()> {
    let projection = ["AttributesToGet", "ProjectionExpression"].into_iter().find(|name| request.has(name));
    Err(Error::validation(match (select, projection) {
        ("SPECIFIC_ATTRIBUTES", Some(_)) => return Ok(()),
        ("SPECIFIC_ATTRIBUTES", None) => {
            format!("Must specify the AttributesToGet or ProjectionExpression when choosing to get {select}")
        }
        ("COUNT", Some(member)) => format!("Cannot specify the {member} when choosing to get only the Count"),
        (_, Some(member)) => format!("Cannot specify the {member} when choosing to get {select}"),
        ("ALL_PROJECTED_ATTRIBUTES", None) if !request.has("IndexName") => {
            format!("{select} can be used only when Querying using an IndexName")
        }
        (_, None) => return Ok(()),
    }))
}

fn read_start_key(json: &Json) -> Result<Item> {
    item_from_json(json).map_err(|error| match error.message.starts_with("Supplied AttributeValue") {
        true => Error::validation(format!("{INVALID_START}: {}", error.message)),
        false => error,
    })
}

/// If the table has an index, Scan reports a wrong type as an error of an index key.
fn check_start_types(table: &Table, index: Option<&Index>, start: &Item) -> Result<()> {
    let first_index = || table.indexes.iter().min_by_key(|index| !index.is_global);
    let Some(index) = index.or_else(first_index) else { return Ok(()) };
    let attributes =
        table.key.attributes().chain(table.indexes.iter().flat_map(|index| index.key.attributes()));
    let mut values = attributes.filter_map(|attribute| Some((attribute, start.get(&attribute.name)?)));
    values.try_for_each(|(attribute, value)| keys::check_index_key_type(index, attribute, value))
}

fn check_start_schema(table: &Table, index: Option<&Index>, start: &Item) -> Result<()> {
    let mut attributes =
        table.key.attributes().chain(index.into_iter().flat_map(|index| index.key.attributes()));
    let is_complete =
        attributes.all(|key| start.get(&key.name).is_some_and(|value| keys::has_type(key, value)));
    if !is_complete || table.key_of(index, start).len() != start.len() {
        return Err(Error::validation(INVALID_START));
    }
    start.iter().try_for_each(|(name, value)| keys::check_not_empty(name, value))?;
    keys::check_sizes(&table.key, start)?;
    index.map_or(Ok(()), |index| keys::check_sizes(&index.key, start))
}

/// The start key must lie in the range that is read.
fn check_start_position(
    table: &Table,
    index: Option<&Index>,
    keys: &KeyRange<'_>,
    start: &Item,
) -> Result<()> {
    if keys.contains(table, index, start) {
        return Ok(());
    }
    let (key, sort_prefix, sort) = match keys.clone() {
        KeyRange::Partition { key, sort_prefix, sort } => (key, sort_prefix, sort),
        KeyRange::Segment { number, total } => {
            return Err(Error::validation(format!(
                "{INVALID_START}: Invalid ExclusiveStartKey. Please use ExclusiveStartKey with correct Segment. \
                 TotalSegments: {total} Segment: {number}"
            )));
        }
    };
    let partition = &index.map_or(&table.key, |index| &index.key).partition;
    let start_partition: Vec<_> = partition.iter().filter_map(|key| start.get(&key.name)).collect();
    let differs_early = key.iter().zip(&start_partition).rev().skip(1).any(|(wanted, found)| wanted != found);
    let has_sort_condition =
        !sort_prefix.is_empty() || !matches!(sort, SortRange::Between(Bound::Unbounded, Bound::Unbounded));
    let matches_sort_key =
        KeyRange::Partition { key: start_partition, sort_prefix, sort }.contains(table, index, start);
    Err(Error::validation(if differs_early || (has_sort_condition && matches_sort_key) {
        "The query can return at most one row and cannot be restarted"
    } else if has_sort_condition {
        "The provided starting key does not match the range key predicate"
    } else if index.is_none() && table.key.sort.is_empty() {
        "The provided exclusive start key is invalid"
    } else {
        "The provided starting key is outside query boundaries based on provided conditions"
    }))
}
