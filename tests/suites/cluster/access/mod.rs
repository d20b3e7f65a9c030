//! Tests access control with certificates, tokens and roles, including changes while the server runs.

mod certificate_rotation;
mod credentials;
mod peers;
mod permissions;
mod revocation;
mod secrets;
mod teams;
mod unauthenticated;
