//! DynamoDB clients that record their history: conditional writes, transactions and batches on an indexed table.

#![allow(clippy::indexing_slicing, reason = "a panic fails the test")]

mod client;
mod lists;
pub mod table;

pub use client::HistoryClient;
pub use lists::Method;
