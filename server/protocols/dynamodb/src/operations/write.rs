//! One write to one item. Single, batch and transactional operations share it with PartiQL.

use super::keys;
use crate::error::{Error, Exception, Result};
use crate::expression::{Condition, Update};
use crate::json_text::JsonText;
use crate::request::RequestReader;
use crate::storage::{Database, WrittenBytes};
use crate::table::Table;
use crate::value::{Item, MAX_DEPTH, MAX_ITEM_BYTES, item_size};

#[derive(derive_more::Debug)]
#[debug("WriteRequest({change:?})")]
pub struct WriteRequest {
    /// The new item of [`ItemChange::Put`], and the key of all other changes.
    pub item: Item,
    pub change: ItemChange,
    /// Applies to the stored item. A missing item has no attributes.
    pub condition: Option<Condition>,
    /// Whether the error about a failed condition contains the stored item.
    pub returns_item_on_failure: bool,
}

#[derive(derive_more::Debug)]
pub enum ItemChange {
    Put,
    /// Creates a missing item, even without an [`Update`]. As on AWS, an update that only removes creates nothing.
    #[debug("Update")]
    Update(Option<Update>),
    Delete,
    /// Only checks the condition.
    Check,
}

#[derive(derive_more::Debug)]
#[debug("Written")]
pub struct Written {
    pub old: Option<Item>,
    pub new: Option<Item>,
    pub bytes: WrittenBytes,
}

pub fn read_returns_item_on_failure(request: &RequestReader<'_>) -> bool {
    request.string("ReturnValuesOnConditionCheckFailure").one_of(&["ALL_OLD", "NONE"]).optional()
        == Some("ALL_OLD")
}

impl WriteRequest {
    /// A write without a condition.
    pub fn new(item: Item, change: ItemChange) -> Self {
        Self { item, change, condition: None, returns_item_on_failure: false }
    }

    /// Call this before you look up the table, because AWS reports a large item before a missing table.
    pub fn check_size(&self) -> Result<()> {
        match self.change {
            ItemChange::Put if item_size(&self.item) > MAX_ITEM_BYTES => {
                Err(Error::validation("Item size has exceeded the maximum allowed size"))
            }
            _ => Ok(()),
        }
    }

    pub fn check_keys(&self, table: &Table) -> Result<()> {
        match self.change {
            ItemChange::Put => {
                keys::check_item_key(table, &self.item)?;
                keys::check_index_keys(table, &self.item, None)
            }
            _ => keys::check_key(table, &self.item),
        }
    }

    /// The caller must have called [`Self::check_size`].
    pub fn execute(&self, db: &Database<'_>, table: &Table) -> Result<Written> {
        if !matches!(self.change, ItemChange::Check) {
            db.check(elastickv_access::Action::Write, &table.name)?;
        }
        self.check_keys(table)?;
        let is_blind =
            self.condition.is_none() && matches!(self.change, ItemChange::Put | ItemChange::Delete);
        let old = match db.get_item(table, &self.item) {
            Err(_) if is_blind && db.delete_if_lost(table, &self.item)? => None,
            old => old?,
        };
        self.check_condition(old.as_ref())?;
        let new = match &self.change {
            ItemChange::Put => Some(self.item.clone()),
            ItemChange::Update(update) => {
                let new = updated(table, update.as_ref(), &self.item, old.as_ref())?;
                (old.is_some() || !update.as_ref().is_some_and(Update::only_removes)).then_some(new)
            }
            ItemChange::Delete => None,
            ItemChange::Check => old.clone(),
        };
        let bytes = db.write_item(table, old.as_ref(), new.as_ref())?;
        Ok(Written { old, new, bytes })
    }

    fn check_condition(&self, stored: Option<&Item>) -> Result<()> {
        if self.condition.as_ref().is_none_or(|condition| condition.matches(stored.unwrap_or(&Item::new()))) {
            return Ok(());
        }
        let error = Error::new(Exception::ConditionalCheckFailed, "The conditional request failed");
        Err(match stored {
            Some(item) if self.returns_item_on_failure => error.with("Item", JsonText::new(item)),
            _ => error,
        })
    }
}

fn updated(table: &Table, update: Option<&Update>, key: &Item, old: Option<&Item>) -> Result<Item> {
    let new = match update {
        Some(update) => update.check_key(&table.key).and_then(|()| update.apply(old.unwrap_or(key)))?,
        None => old.unwrap_or(key).clone(),
    };
    if new.values().any(|value| value.depth() > MAX_DEPTH) {
        return Err(Error::validation("Nesting Levels have exceeded supported limits"));
    }
    // The key of a new item must be checked too, because an index can use it with a lower size limit.
    keys::check_index_keys(table, &new, Some(old.unwrap_or(&Item::new())))?;
    if item_size(&new) > MAX_ITEM_BYTES {
        return Err(Error::validation("Item size to update has exceeded the maximum allowed size"));
    }
    Ok(new)
}
