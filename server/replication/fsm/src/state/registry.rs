//! The registry records which writer encrypts with which key. A *writer* is one run of a server process.
//!
//! A nonce contains the short node id and the local epoch (a restart counter) of the writer. A repeated nonce
//! breaks the encryption. So two writers of one key must never have the same short id and the same epoch. To
//! ensure this, each writer registers before it encrypts. The registry looks up the row for the key and the
//! short id, and then decides as follows:
//!
//! | existing row | proposed | result |
//! |---|---|---|
//! | none | any | insert |
//! | same full id | higher epoch | update the row |
//! | same full id | same epoch, same token | no change: the same writer registers again |
//! | same full id | same epoch, other token | `LocalEpochRollback`: a second writer with this epoch |
//! | same full id | lower epoch | `LocalEpochRollback` |
//! | other full id | any | `NodeIdCollision` |

use std::cmp::Ordering;
use std::collections::BTreeMap;

use elastickv_types::{FullNodeId, KeyId, ShortNodeId};

use super::Rejection;
use crate::command::{EncryptionWriter, WriterRegistryRow};

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct WriterRegistry(BTreeMap<(KeyId, ShortNodeId), EncryptionWriter>);

impl WriterRegistry {
    /// The row of this node. A row of another node with the same short id is ignored.
    pub fn of(&self, key: KeyId, node: FullNodeId) -> Option<&EncryptionWriter> {
        self.at(key, node.short()).filter(|row| row.node == node)
    }

    pub fn iter(&self) -> impl Iterator<Item = (KeyId, &EncryptionWriter)> {
        self.0.iter().map(|((key, _), row)| (*key, row))
    }

    /// Checks a registration. Returns whether it changes the registry.
    pub fn check(&self, proposed: &WriterRegistryRow) -> Result<bool, Rejection> {
        let WriterRegistryRow { key, writer } = *proposed;
        let Some(row) = self.at(key, writer.node.short()) else { return Ok(true) };
        if row.node != writer.node {
            return Err(Rejection::NodeIdCollision { key, node: writer.node, holder: row.node });
        }
        match writer.epoch.cmp(&row.epoch) {
            Ordering::Greater => Ok(true),
            Ordering::Equal if writer.token == row.token => Ok(false),
            Ordering::Equal | Ordering::Less => {
                let (node, proposed, last) = (writer.node, writer.epoch, row.epoch);
                Err(Rejection::LocalEpochRollback { key, node, proposed, last })
            }
        }
    }

    pub(super) fn at(&self, key: KeyId, short: ShortNodeId) -> Option<&EncryptionWriter> {
        self.0.get(&(key, short))
    }

    pub(crate) fn put(&mut self, key: KeyId, row: EncryptionWriter) {
        self.0.insert((key, row.node.short()), row);
    }

    /// Removes all rows of a key and returns their node ids.
    pub(super) fn remove(&mut self, key: KeyId) -> Vec<ShortNodeId> {
        self.0.extract_if(.., |(row_key, _), _| *row_key == key).map(|((_, short), _)| short).collect()
    }
}
