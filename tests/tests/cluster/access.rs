//! Access control: certificates, tokens and roles, also when they are replaced while the server runs.

mod certificate_rotation;
mod credentials;
mod permissions;
mod revocation;
mod secrets;
mod unauthenticated;
