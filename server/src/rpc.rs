//! The gRPC services and their shared helpers. Each service has its own file.

mod admin;
pub mod backup;
mod changes;
pub mod cluster;
mod distribution;
pub mod dynamodb;
mod encryption;
mod encryption_admin;
pub mod health;
mod jobs;
pub mod operations;
pub mod peer;
pub mod raft_admin;
mod ranges;
mod raw_kv;
pub mod registration;
mod single_write;
pub mod startup;
mod transactional_kv;
pub mod txn;
mod wire;

type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;
