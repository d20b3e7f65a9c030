//! A client for the DynamoDB protocol, and other servers to compare with.

mod client;
mod dynoxide;
pub mod histories;
mod response;
mod signature;

pub use client::{DynamoClient, simple_table};
pub use dynoxide::Dynoxide;
pub use response::Response;
pub use signature::Credentials;
