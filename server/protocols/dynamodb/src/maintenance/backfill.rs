//! Adds the existing items to a new index. Meanwhile, the writes of clients already maintain the whole index.

use super::TaskRunner;
use super::step::Step;
use crate::error::{Error, Exception, Result};
use crate::storage::{Database, DatasetId};
use crate::table::{Backfill, Index, Table};
use crate::value::{item_from_json, item_to_json};

/// Indexes the next items. Returns the new value for [`Index::backfill`].
pub fn advance(db: &Database<'_>, table: &Table, index: &Index) -> Result<Option<Backfill>> {
    let Some(Backfill { after }) = &index.backfill else { return Ok(None) };
    let step = Step::read(db, table, after.as_ref().map(item_from_json).transpose()?.as_ref())?;
    step.items.iter().try_for_each(|item| db.index_item(table, index, item))?;
    Ok(step.next(table).map(|key| Backfill { after: Some(item_to_json(&key)) }))
}

pub(super) async fn run(runner: &TaskRunner<'_>, table: &str, index: DatasetId) -> Result<()> {
    loop {
        let table = table.to_owned();
        if !runner.write(move |db| advance_and_save(db, &table, index)).await? {
            return Ok(());
        }
    }
}

/// Returns whether items are left.
fn advance_and_save(db: &Database<'_>, name: &str, dataset: DatasetId) -> Result<bool> {
    let Some(table) = db.table(name)? else { return Ok(false) };
    let mut changed = Table::clone(&table);
    let incomplete =
        changed.indexes.iter_mut().find(|index| index.dataset == dataset && index.backfill.is_some());
    let Some(index) = incomplete else { return Ok(false) };
    let written_before = db.written_bytes();
    index.backfill = advance(db, &table, index)?;
    if !db.fits_quota(name, db.written_bytes().saturating_sub(written_before)) {
        // This error undoes the step. The task starts again until the table has room.
        return Err(Error::new(Exception::Throttling, "the table has reached its quota"));
    }
    let has_more = index.backfill.is_some();
    db.save_table(&changed).map(|()| has_more)
}
