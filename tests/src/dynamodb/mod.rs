//! A client for the DynamoDB protocol, and other servers to compare with.

mod client;
mod dynoxide;
mod response;
mod signature;

pub use client::DynamoClient;
pub use dynoxide::Dynoxide;
pub use response::Response;
pub use signature::Credentials;
