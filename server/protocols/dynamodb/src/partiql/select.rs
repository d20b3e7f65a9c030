//! Runs a `SELECT`. If the filter lists partition keys, it reads these partitions. Otherwise it scans.

use std::sync::Arc;

use elastickv_store::Direction;

use super::{Select, key_values, primary_key};
use crate::error::{Error, Result};
use crate::expression::{Comparator, Condition, KeyCondition, Operand, Path, Projection};
use crate::json_text::JsonText;
use crate::operations::capacity::{Capacity, ReadMode};
use crate::operations::page::{AttributeSelection, MAX_PAGE_BYTES, PagedRead, find_index};
use crate::storage::{Database, KeyRange};
use crate::table::{Index, KeySchema, Table};
use crate::value::{AttributeValue, Item};

const MAX_PARTITIONS: usize = 50;

/// Where a page starts.
#[derive(Default, Debug)]
pub struct SelectPosition {
    /// The number of partitions that earlier pages have completed.
    pub partition: u8,
    pub after: Option<Item>,
}

impl Select {
    /// The key of the only item that can match. A batch or a transaction requires it.
    pub fn key(&self, table: &Table, operation: &str) -> Result<Item> {
        primary_key(table, self.filter.as_ref())?.filter(|_| self.index.is_none()).ok_or_else(|| {
            Error::validation(format!(
                "Select statements within {operation} must specify the primary key in the where clause."
            ))
        })
    }

    /// Applies the filter and selects the columns.
    pub fn row(&self, item: &Item) -> Option<JsonText> {
        self.filter.as_ref().is_none_or(|filter| filter.matches(item)).then(|| self.project(item))
    }

    /// Returns the items for [`Self::project`], and the start of the next page.
    pub fn page(
        &self,
        db: &Database<'_>,
        table: &Table,
        SelectPosition { partition: first, mut after }: SelectPosition,
        mut limit: Option<usize>,
        mode: ReadMode,
        capacity: &mut Capacity,
    ) -> Result<(Vec<Item>, Option<SelectPosition>)> {
        let index = self.index.as_ref().map(|name| Self::find_index(table, name, mode)).transpose()?;
        let schema = index.map_or(&table.key, |index| &index.key);
        let (partitions, direction) = self.plan(schema)?;
        let ranges = match &partitions {
            Some(partitions) => partitions.iter().map(|keys| keys.range(schema)).collect::<Result<_>>()?,
            None => vec![KeyRange::ALL],
        };
        let projection = self.columns.is_some().then(|| Projection::new(self.attributes().map(Path::new)));
        let selection = projection.as_ref().map_or(AttributeSelection::Stored, AttributeSelection::Specific);
        let mut rows = Vec::new();
        let mut bytes = 0;
        for (partition, keys) in (0..=u8::MAX).zip(ranges).skip(first.into()) {
            if bytes >= MAX_PAGE_BYTES {
                return Ok((rows, Some(SelectPosition { partition, after: None })));
            }
            let start = after.take();
            let filter = self.filter.as_ref();
            let read = PagedRead {
                table,
                index,
                keys,
                direction,
                after: start.as_ref(),
                limit,
                filter,
                selection,
                mode,
            };
            let page = read.execute(db, capacity)?;
            bytes += page.scanned_bytes;
            limit = limit.map(|limit| limit.saturating_sub(page.scanned_count));
            rows.extend(page.items);
            if page.last_key.is_some() {
                return Ok((rows, Some(SelectPosition { partition, after: page.last_key })));
            }
        }
        Ok((rows, None))
    }

    fn find_index<'a>(table: &'a Table, name: &str, mode: ReadMode) -> Result<&'a Index> {
        table.index(name).ok_or_else(|| Error::validation("The table does not have the specified index"))?;
        find_index(table, name, mode)
    }

    /// Returns the partitions in order, or `None` for a scan, and the direction inside of each partition.
    fn plan(&self, schema: &KeySchema) -> Result<(Option<Vec<KeyCondition>>, Direction)> {
        let ([partition], [] | [_]) = (schema.partition.as_slice(), schema.sort.as_slice()) else {
            return Err(Error::validation(
                "PartiQL statements cannot be executed on tables with multi-attribute HASH keys or \
                 multi-attribute RANGE keys.",
            ));
        };
        let order_of =
            |name: &str| self.order.iter().find(|(own, _)| own == name).map(|(_, direction)| *direction);
        if let Some((name, _)) = self.order.iter().find(|(name, _)| !schema.contains(name)) {
            return Err(Error::validation(format!(
                "Attribute {name} in ORDER BY clause must be part of the primary key"
            )));
        }
        let problem = match key_values(partition, self.filter.as_ref())? {
            None if self.order.is_empty() => return Ok((None, Direction::Forward)),
            None if self.filter.is_none() => {
                "Must have WHERE clause in the statement when using ORDER BY clause."
            }
            None => {
                "Must have at least one non-optional hash key condition in WHERE clause when using ORDER BY clause."
            }
            Some(values) if values.len() > MAX_PARTITIONS => {
                "Too many decomposed read operations for a given query."
            }
            Some(values)
                if values.len() > 1 && !self.order.is_empty() && order_of(&partition.name).is_none() =>
            {
                "Must have hash key in ORDER BY clause when more than one hash key condition specified in WHERE \
                 clause."
            }
            Some(mut values) => {
                if order_of(&partition.name) == Some(Direction::Backward) {
                    values.reverse();
                }
                let partitions =
                    values.into_iter().map(|value| self.key_condition(schema, &partition.name, value));
                let direction = schema.sort.first().and_then(|sort| order_of(&sort.name));
                return Ok((
                    Some(partitions.collect::<Result<_>>()?),
                    direction.unwrap_or(Direction::Forward),
                ));
            }
        };
        Err(Error::validation(problem))
    }

    /// The sort key narrows the read if the filter has a suitable test. The whole filter applies in any case.
    fn key_condition(
        &self,
        schema: &KeySchema,
        name: &str,
        value: Arc<AttributeValue>,
    ) -> Result<KeyCondition> {
        let partition =
            Condition::Compare(Operand::Path(Path::new(name)), Comparator::Eq, Operand::Value(value));
        let narrowed = |test: &Condition| {
            let keys = KeyCondition::new(Condition::And(vec![partition.clone(), test.clone()])).ok()?;
            keys.range(schema).is_ok().then_some(keys)
        };
        self.filter
            .iter()
            .flat_map(required_tests)
            .find_map(narrowed)
            .map_or_else(|| KeyCondition::new(partition), Ok)
    }

    /// The top-level attributes of the columns.
    fn attributes(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().flatten().map(|(_, path)| path.attribute.as_str())
    }

    /// Columns may overlap, so the row can be much larger than the item.
    pub fn project(&self, item: &Item) -> JsonText {
        let Some(columns) = &self.columns else { return JsonText::new(item) };
        JsonText::object(
            columns.iter().filter_map(|(name, path)| Some((name.as_str(), JsonText::new(path.get(item)?)))),
        )
    }
}

/// The parts of a condition that must all hold.
fn required_tests(condition: &Condition) -> Vec<&Condition> {
    match condition {
        Condition::Or(all) if all.len() > 1 => Vec::new(),
        Condition::And(all) | Condition::Or(all) => all.iter().flat_map(required_tests).collect(),
        test => vec![test],
    }
}
