//! A backup is a dataset with a copy of a table's items, and a record with the definition of that table.

use elastickv_access::Action;
use serde::{Deserialize, Serialize};

use super::{Database, DatasetId, RecordKind};
use crate::error::Result;
use crate::table::Table;

#[derive(Serialize, Deserialize)]
pub struct Backup {
    pub name: String,
    pub dataset: DatasetId,
    pub created_ms: u64,
    pub source: Table,
}

impl Backup {
    /// The end of the backup's ARN. It is also the name of its record.
    pub fn resource(&self) -> String {
        format!("table/{}/backup/{:014}-{:.8}", self.source.name, self.created_ms, self.dataset.to_string())
    }

    /// A definition with which the items of the backup can be read and written.
    pub fn contents(&self) -> Table {
        Table { dataset: self.dataset, indexes: Vec::new(), stream: None, ..self.source.clone() }
    }
}

impl Database<'_> {
    pub fn backup(&self, resource: &str) -> Result<Option<Backup>> {
        self.check_visible(resource)?;
        self.record(RecordKind::Backup, resource)
    }

    /// Deletes the record. The items are deleted in the background.
    pub fn delete_backup(&self, backup: &Backup) -> Result<()> {
        self.check(Action::Drop, &backup.source.name)?;
        self.drop_dataset(backup.dataset)?;
        self.delete_record(RecordKind::Backup, &backup.resource())
    }
}
