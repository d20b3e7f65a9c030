//! Data about recent operations. It is kept only in the memory of this node, and has a size limit.

use std::collections::VecDeque;

use elastickv_types::OperationId;
use parking_lot::Mutex;

const CAPACITY: usize = 64;

#[derive(Debug)]
pub struct RecentOperations<T>(Mutex<VecDeque<(OperationId, T)>>);

impl<T> Default for RecentOperations<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> RecentOperations<T> {
    pub fn insert(&self, operation: OperationId, value: T) {
        let mut entries = self.0.lock();
        entries.retain(|(id, _)| *id != operation);
        entries.push_back((operation, value));
        while entries.len() > CAPACITY {
            entries.pop_front();
        }
    }

    pub fn find(&self, operation: OperationId) -> Option<T> {
        self.0.lock().iter().find(|(id, _)| *id == operation).map(|(_, value)| value.clone())
    }
}
