//! TLS: certificates, their replacement at run time, and connections.
//!
//! One certificate authority signs all certificates. The certificate of a node contains the URI
//! `elastickv:node:CLUSTER/NAME`. Only this URI identifies a node, so a client certificate is never accepted as a
//! node certificate. The name of a client is the common name of its certificate.
//!
//! A node verifies the URI of another node, not its address, because a node keeps its name when it moves. Clients
//! verify host names as usual.
//!
//! The ports for Redis, DynamoDB, SQS and S3 can present a second certificate, from any authority.
//!
//! This crate only authenticates. Roles and permissions are checked elsewhere.

mod client_expiries;
mod connect;
mod error;
mod names;
mod node_verifier;
mod pem_files;
mod presented_certificate;
mod reload;

pub use client_expiries::ClientExpiries;
pub use connect::{
    Dialer, HandshakeRejection, NodeDialer, RejectionAwareStream, TLS_REQUIRED, dial_plaintext,
    is_handshake_error,
};
pub use error::TlsError;
pub use names::{CertificateNames, NodeUri};
pub use pem_files::CertificatePaths;
pub use presented_certificate::PresentedCertificate;
pub use reload::{Expiries, ReloadResult, ReloadingCertificates};
pub use rustls::ServerConfig;
