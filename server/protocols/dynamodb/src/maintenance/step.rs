//! The amount of background work in one transaction. The writes of clients wait for that transaction.

use elastickv_store::Direction;

use crate::error::{Error, Result};
use crate::storage::{Database, ItemRange, KeyRange};
use crate::table::Table;
use crate::value::{Item, item_size};

pub const STEP_ITEMS: usize = 200;
/// Even with all 25 indexes, the rows of a step fit into one write.
const STEP_BYTES: usize = 256 << 10;
/// Items can be large, so a step begins with a small page.
const FIRST_PAGE_ROWS: usize = 16;

pub struct Step {
    pub items: Vec<Item>,
    /// If false, `items` is not empty.
    pub is_last: bool,
}

impl Step {
    pub fn take(unread: impl Iterator<Item = Result<Item>>) -> Result<Self> {
        let (mut items, mut bytes) = (Vec::new(), 0);
        for item in unread {
            let item = item?;
            if items.len() >= STEP_ITEMS || bytes >= STEP_BYTES {
                return Ok(Self { items, is_last: false });
            }
            bytes += item_size(&item);
            items.push(item);
        }
        Ok(Self { items, is_last: true })
    }

    pub fn read(db: &Database<'_>, table: &Table, after: Option<&Item>) -> Result<Self> {
        Self::take(Self::unread(db, table, after)?)
    }

    /// Like [`Self::read`], but skips damaged items. Also returns the last of their errors.
    pub fn read_undamaged(
        db: &Database<'_>,
        table: &Table,
        after: Option<&Item>,
    ) -> Result<(Self, Option<Error>)> {
        let mut damage = None;
        let step = Self::take(Self::unread(db, table, after)?.filter(|item| match item {
            Err(error) if !error.is_temporary() => {
                damage = Some(error.clone());
                false
            }
            _ => true,
        }))?;
        Ok((step, damage))
    }

    fn unread(
        db: &Database<'_>,
        table: &Table,
        after: Option<&Item>,
    ) -> Result<impl Iterator<Item = Result<Item>>> {
        let (keys, direction, expected) = (KeyRange::ALL, Direction::Forward, FIRST_PAGE_ROWS);
        let range = ItemRange { keys, direction, after, expected, is_validated: true };
        db.items(table, None, range)
    }

    /// The key after which the next step starts.
    pub fn next(&self, table: &Table) -> Option<Item> {
        self.items.last().filter(|_| !self.is_last).map(|item| table.key_of(None, item))
    }
}
