//! The commands that read and write stored data, with one module for each protocol.

pub mod dynamodb;
pub mod entries;
pub mod hot_keys;
pub mod kv;
pub mod redis;
pub mod s3;
pub mod sqs;
