//! Listeners and authentication of callers.
//!
//! If the node has no TLS certificate, all callers are anonymous and may do everything. The node then listens only on
//! loopback, unless the operator sets `--allow-insecure`.
//!
//! With a certificate, all connections are encrypted. Members identify themselves with their certificates. Other
//! callers use a certificate or a token, which belongs to a user or to an entry of the access file. Permissions are
//! checked for each call, so a change also affects existing connections.

mod accept;
pub mod access;
mod access_file;
pub mod audit;
mod authorize;
mod bounded_body;
mod call_memory;
mod caller;
mod connection;
mod connection_limit;
mod handshakes;
mod reload;
mod throttle;

pub use accept::Listener;
pub use authorize::{
    AuthorizationRequest, Authorizer, CredentialExpiry, USERS_NOT_LOADED, check_is_node, not_a_member,
};
pub use bounded_body::{charge_responses, is_refused_response};
pub use call_memory::CallMemory;
pub use caller::{Caller, PreviewMark, previewed};
pub use connection::{ClientStream, ConnectionInfo};
pub use connection_limit::ConnectionLimit;
pub(crate) use reload::reload_changed_files;
