//! A client for the Redis protocol, and a real Redis server to compare with.

mod connection;
pub mod histories;
mod reference;
mod reply;

pub use connection::Connection;
pub use reference::ReferenceServer;
pub use reply::Reply;
