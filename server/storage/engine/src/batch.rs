//! Atomic write batches.

use bytes::Bytes;

use crate::KeyspaceName;

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// Keys and values are user data and never appear in debug output.
pub enum BatchOp {
    #[debug("Put({keyspace}, key of {} bytes, value of {} bytes)", key.len(), value.len())]
    Put { keyspace: KeyspaceName, key: Bytes, value: Bytes },
    #[debug("Delete({keyspace}, key of {} bytes)", key.len())]
    Delete { keyspace: KeyspaceName, key: Bytes },
}

/// Changes that become visible atomically. If a batch changes a key twice, the later change wins.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
#[debug("Batch({} ops, {bytes} bytes)", ops.len())]
pub struct Batch {
    ops: Vec<BatchOp>,
    bytes: usize,
}

impl Batch {
    pub fn put(&mut self, keyspace: &KeyspaceName, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let (key, value) = (key.into(), value.into());
        self.bytes += key.len() + value.len();
        self.ops.push(BatchOp::Put { keyspace: keyspace.clone(), key, value });
    }

    pub fn delete(&mut self, keyspace: &KeyspaceName, key: impl Into<Bytes>) {
        let key = key.into();
        self.bytes += key.len();
        self.ops.push(BatchOp::Delete { keyspace: keyspace.clone(), key });
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Total size of all keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn into_ops(self) -> Vec<BatchOp> {
        self.ops
    }

    pub fn ops(&self) -> &[BatchOp] {
        &self.ops
    }
}
