//! PartiQL. A statement becomes the same trees, reads and writes as the other operations use.

mod parser;
mod scanner;
mod select;

use std::collections::BTreeMap;
use std::sync::Arc;

use elastickv_store::Direction;

pub use self::parser::parse;
pub use self::scanner::skip_blanks;
pub use self::select::SelectPosition;
use crate::error::{Error, Exception, Result};
use crate::expression::{Comparator, Condition, Operand, Path, Update};
use crate::operations::keys;
use crate::operations::write::{ItemChange, WriteRequest, Written};
use crate::storage::Database;
use crate::table::{KeyAttribute, Table};
use crate::value::{AttributeValue, Item};

/// The parameters are already replaced by their values.
#[derive(derive_more::Debug)]
#[debug("Statement({table})")]
pub struct Statement {
    pub table: String,
    pub kind: StatementKind,
}

#[derive(Debug)]
pub enum StatementKind {
    Select(Select),
    Modify(Modification),
}

#[derive(Debug)]
pub struct Select {
    pub index: Option<String>,
    /// The name and the source of each returned attribute. `None` stands for `*`.
    columns: Option<BTreeMap<String, Path>>,
    filter: Option<Condition>,
    order: Vec<(String, Direction)>,
}

#[derive(Debug)]
pub struct Modification {
    pub verb: Verb,
    filter: Option<Condition>,
    pub returning: Option<Returning>,
}

#[derive(Debug)]
pub enum Verb {
    Insert(Item),
    Update(Update),
    Delete,
    /// `EXISTS(SELECT ...)`: the condition check of a transaction.
    Exists,
}

/// `RETURNING (ALL | MODIFIED) (OLD | NEW) *`
#[derive(Clone, Copy, Debug)]
pub struct Returning {
    only_modified: bool,
    is_new: bool,
}

/// A [`Modification`] that fits the key schema of its table.
#[derive(Debug)]
pub struct ItemWrite {
    pub write: WriteRequest,
    returning: Option<Returning>,
}

impl Modification {
    pub fn bind(self, table: &Table, returns_item_on_failure: bool) -> Result<ItemWrite> {
        let Self { verb, filter, returning } = self;
        let key = || {
            let incomplete = "Where clause does not contain a mandatory equality on all key attributes";
            primary_key(table, filter.as_ref())?.ok_or_else(|| Error::validation(incomplete))
        };
        let has_key = table.key.attributes().map(|key| Condition::Exists(Path::new(&key.name)));
        let is_missing = !Condition::And(has_key.collect());
        // The filter contains the key, so it fails for a missing item. Only DELETE accepts a missing item.
        let (item, change, condition) = match verb {
            Verb::Insert(item) => (item, ItemChange::Put, Some(is_missing)),
            Verb::Update(update) => (key()?, ItemChange::Update(Some(update)), filter),
            Verb::Delete => {
                (key()?, ItemChange::Delete, filter.map(|filter| Condition::Or(vec![is_missing, filter])))
            }
            Verb::Exists => (key()?, ItemChange::Check, filter),
        };
        let write = WriteRequest { item, change, condition, returns_item_on_failure };
        write.check_size()?;
        Ok(ItemWrite { write, returning })
    }
}

impl ItemWrite {
    pub fn execute(&self, db: &Database<'_>, table: &Table) -> Result<Written> {
        self.write.execute(db, table).map_err(|error| match (error.exception, &self.write.change) {
            (Exception::ConditionalCheckFailed, ItemChange::Put) => {
                Error::new(Exception::DuplicateItem, "Duplicate primary key exists in table")
            }
            _ => error,
        })
    }

    /// The result of the `RETURNING` clause.
    pub fn returned(&self, Written { old, new, .. }: Written) -> Option<Item> {
        let Returning { only_modified, is_new } = self.returning?;
        let item = if is_new { new } else { old }?;
        match &self.write.change {
            ItemChange::Update(Some(update)) if only_modified => {
                Some(update.updated_attributes(&item)).filter(|item| !item.is_empty())
            }
            _ => Some(item),
        }
    }
}

/// Returns `None` unless the filter allows exactly one value for each attribute of the primary key.
fn primary_key(table: &Table, filter: Option<&Condition>) -> Result<Option<Item>> {
    let mut key = Item::new();
    for attribute in table.key.attributes() {
        let Some([value]) = &key_values(attribute, filter)?.and_then(|all| <[_; 1]>::try_from(all).ok())
        else {
            return Ok(None);
        };
        key.insert(attribute.name.clone(), AttributeValue::clone(value));
    }
    Ok(Some(key))
}

/// The sorted values that the filter allows for a key attribute, or `None` if the filter does not list them.
fn key_values(
    attribute: &KeyAttribute,
    filter: Option<&Condition>,
) -> Result<Option<Vec<Arc<AttributeValue>>>> {
    let name = &attribute.name;
    let Some(mut values) = filter.and_then(|filter| allowed_values(filter, &Path::new(name))) else {
        return Ok(None);
    };
    if !values.iter().all(|value| keys::has_type(attribute, value)) {
        return Err(Error::validation(format!(
            "Key attribute's data type should match its data type in table's schema: Key {name}"
        )));
    }
    values.sort_by(|left, right| left.compare(right).unwrap_or(std::cmp::Ordering::Equal));
    values.dedup();
    Ok(Some(values))
}

/// If `condition` holds, then `path` has one of the returned values.
fn allowed_values(condition: &Condition, path: &Path) -> Option<Vec<Arc<AttributeValue>>> {
    let value = |operand: &Operand| match operand {
        Operand::Value(value) => Some(Arc::clone(value)),
        _ => None,
    };
    match condition {
        Condition::Compare(Operand::Path(own), Comparator::Eq, other)
        | Condition::Compare(other, Comparator::Eq, Operand::Path(own))
            if own == path =>
        {
            Some(vec![value(other)?])
        }
        Condition::In(Operand::Path(own), list) if own == path => list.iter().map(value).collect(),
        Condition::And(all) => all.iter().filter_map(|part| allowed_values(part, path)).min_by_key(Vec::len),
        Condition::Or(all) => {
            Some(all.iter().map(|part| allowed_values(part, path)).collect::<Option<Vec<_>>>()?.concat())
        }
        _ => None,
    }
}
