//! The cluster version: one replicated number that says which formats and calls the members may use (ADR 74).
//!
//! Each build supports a range of versions. A member writes and sends only what every build with the active version
//! understands. So builds can be mixed and rolled back until an operator raises the version. The version never
//! decreases.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display, Serialize, Deserialize,
)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The version of a new cluster.
    pub const FIRST: Self = Self(1);
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

/// The cluster versions at which a build can be a member. Both bounds are inclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SupportedVersions {
    pub oldest: ClusterVersion,
    pub newest: ClusterVersion,
}

impl SupportedVersions {
    pub const THIS_BUILD: Self = Self::new(1, 1);

    pub const fn new(oldest: u32, newest: u32) -> Self {
        Self { oldest: ClusterVersion(oldest), newest: ClusterVersion(newest) }
    }

    pub fn check(self, version: ClusterVersion) -> Result<(), UnsupportedVersion> {
        if (self.oldest..=self.newest).contains(&version) {
            return Ok(());
        }
        Err(UnsupportedVersion { version, supported: self })
    }
}

impl fmt::Display for SupportedVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.oldest == self.newest {
            return write!(f, "version {}", self.oldest);
        }
        write!(f, "versions {} to {}", self.oldest, self.newest)
    }
}

/// The text continues a sentence about a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("does not support cluster version {version}, only {supported}")]
pub struct UnsupportedVersion {
    pub version: ClusterVersion,
    pub supported: SupportedVersions,
}

impl UnsupportedVersion {
    /// What the operator must do if `version` is the active version.
    pub fn remedy(self) -> String {
        let install = format!("install a build that supports cluster version {}", self.version);
        if self.version > self.supported.newest {
            return install;
        }
        format!("{install}, and run `elastickv-admin cluster finalize-upgrade` before the next upgrade")
    }
}
