//! Reads one page of a table or an index. Query and Scan share this with PartiQL.

use std::collections::BTreeSet;

use elastickv_store::Direction;

use super::capacity::{Capacity, ReadMode};
use crate::error::{Error, Result};
use crate::expression::{Condition, Projection};
use crate::storage::{Database, ItemRange, KeyRange};
use crate::table::{Index, IndexProjection, Table};
use crate::value::{Item, item_size};

/// The limit applies to the items before the filter.
pub const MAX_PAGE_BYTES: usize = 1 << 20;
/// The number of items that a read without a limit requests first.
const EXPECTED_ITEMS: usize = 64;

#[derive(Clone, derive_more::Debug)]
#[debug("PagedRead({table:?})")]
pub struct PagedRead<'a> {
    pub table: &'a Table,
    pub index: Option<&'a Index>,
    pub keys: KeyRange<'a>,
    pub direction: Direction,
    /// The `last_key` of the previous page.
    pub after: Option<&'a Item>,
    /// The most items to read, including those that the filter rejects.
    pub limit: Option<usize>,
    pub filter: Option<&'a Condition>,
    pub selection: AttributeSelection<'a>,
    pub mode: ReadMode,
}

/// The attributes that a read returns.
#[derive(Clone, Copy, derive_more::Debug)]
pub enum AttributeSelection<'a> {
    /// What the table or the index stores.
    Stored,
    /// Includes the attributes that a local index does not store.
    All,
    #[debug("Specific")]
    Specific(&'a Projection),
    Count,
}

#[derive(Default, derive_more::Debug)]
#[debug("ItemPage({count})")]
pub struct ItemPage {
    /// Empty for [`AttributeSelection::Count`].
    pub items: Vec<Item>,
    pub count: usize,
    pub scanned_count: usize,
    pub scanned_bytes: usize,
    /// Set if the read stopped at a limit. The next page may be empty.
    pub last_key: Option<Item>,
}

/// Finds an index that can be read in this mode.
pub fn find_index<'a>(table: &'a Table, name: &str, mode: ReadMode) -> Result<&'a Index> {
    let index = table.index(name);
    Err(Error::validation(match index {
        _ if mode != ReadMode::Eventual && index.is_none_or(|index| index.is_global) => {
            "Consistent reads are not supported on global secondary indexes".into()
        }
        None => format!("The table does not have the specified index: {name}"),
        Some(Index { backfill: Some(_), .. }) => {
            format!("Cannot read from backfilling global secondary index: {name}")
        }
        Some(index) => return Ok(index),
    }))
}

impl PagedRead<'_> {
    pub fn execute(&self, db: &Database<'_>, capacity: &mut Capacity) -> Result<ItemPage> {
        let Self { table, index, direction, after, limit, mode, .. } = *self;
        index.map_or(Ok(()), |index| self.check_projected(index))?;
        let range = ItemRange {
            keys: self.keys.clone(),
            direction,
            after,
            expected: limit.unwrap_or(EXPECTED_ITEMS),
            // A scan of many groups would conflict with most writes.
            is_validated: mode != ReadMode::Eventual
                || direction == Direction::Backward
                || matches!(self.keys, KeyRange::Partition { .. }),
        };
        let needs_table = self.needs_table();
        let mut page = ItemPage::default();
        let mut entry_bytes = 0;
        let mut is_full = false;
        for entry in db.items(table, index, range)?.take(limit.unwrap_or(usize::MAX)) {
            let entry = entry?;
            let fetched = if needs_table { db.get_item(table, &entry)? } else { None };
            let entry_size = item_size(&entry);
            let fetched_size = fetched.as_ref().map(item_size);
            page.scanned_bytes += fetched_size.unwrap_or(entry_size);
            is_full = page.scanned_bytes > MAX_PAGE_BYTES;
            if is_full {
                break;
            }
            entry_bytes += entry_size;
            fetched_size.into_iter().for_each(|size| capacity.add_read(&table.name, None, size, mode));
            page.scanned_count += 1;
            page.last_key = Some(table.key_of(index, &entry));
            self.add_if_matching(&mut page, entry, fetched);
        }
        capacity.add_read(&table.name, index, entry_bytes, mode);
        page.last_key.take_if(|_| !is_full && limit != Some(page.scanned_count));
        Ok(page)
    }

    fn add_if_matching(&self, page: &mut ItemPage, entry: Item, fetched: Option<Item>) {
        let item = fetched.as_ref().unwrap_or(&entry);
        if self.filter.is_none_or(|filter| filter.matches(item)) {
            page.count += 1;
            page.items.extend(match self.selection {
                AttributeSelection::Stored => Some(entry),
                AttributeSelection::All => fetched.or(Some(entry)),
                AttributeSelection::Specific(projection) => Some(projection.apply(item)),
                AttributeSelection::Count => None,
            });
        }
    }

    /// A read of a local index gets missing selected attributes from the table. A read of a global index does not.
    fn needs_table(&self) -> bool {
        let Some(index) = self.index.filter(|index| !index.is_global) else { return false };
        match self.selection {
            AttributeSelection::All => index.projection != IndexProjection::All,
            AttributeSelection::Specific(projection) => {
                projection.attributes().any(|name| !self.table.projects(index, name))
            }
            AttributeSelection::Stored | AttributeSelection::Count => false,
        }
    }

    /// A scan may filter by an attribute that the index lacks, but a query may not.
    fn check_projected(&self, index: &Index) -> Result<()> {
        let check = |mut names: BTreeSet<&str>, kind: &str, what: &str| {
            names.retain(|name| !self.table.projects(index, name));
            if names.is_empty() {
                return Ok(());
            }
            let names = Vec::from_iter(names).join(", ");
            Err(Error::invalid_parameter(format!(
                "{kind} index {} does not project {what}[{names}]",
                index.name
            )))
        };
        if let (AttributeSelection::Specific(projection), true) = (self.selection, index.is_global) {
            check(projection.attributes().collect(), "Global secondary", "")?;
        }
        let filter = self.filter.filter(|_| matches!(self.keys, KeyRange::Partition { .. }));
        let filtered = filter.into_iter().flat_map(Condition::paths).map(|path| path.attribute.as_str());
        check(filtered.collect(), "Secondary", "one or more filter attributes: ")
    }
}
