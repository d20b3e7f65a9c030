//! Compares the stored rows with a model, on both storage engines.

mod bounds;
mod changes;
mod delete_range;
mod export;
mod forged;
mod format;
mod garbage_collection;
mod latch;
mod model;
mod paging;
mod queues;
mod random;
mod row_encryption;
mod support;
mod tokens;
