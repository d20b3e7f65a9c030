//! A key encryption key (KEK) in a report.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

/// The KEK that wraps a key.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display, Serialize, JsonSchema)]
#[display("{provider}:{key} {version}")]
pub struct KekView {
    pub provider: String,
    pub key: String,
    pub version: String,
}

impl From<&v1::Kek> for KekView {
    fn from(kek: &v1::Kek) -> Self {
        Self { provider: kek.provider.clone(), key: kek.key.clone(), version: kek.version.clone() }
    }
}

impl KekView {
    pub fn is_local(&self) -> bool {
        matches!(self.provider.as_str(), "file" | "env")
    }

    /// Whether a node can find out that the KEK is disabled.
    pub fn is_revocable(&self) -> bool {
        !self.is_local() && self.provider != "pkcs11"
    }

    /// The version of a local KEK is its fingerprint. Members may keep the same KEK in different places.
    pub fn is_same(&self, other: &Self) -> bool {
        self == other || (self.is_local() && other.is_local() && self.version == other.version)
    }
}
