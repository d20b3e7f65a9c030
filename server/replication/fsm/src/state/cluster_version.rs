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

#[cfg(feature = "testing")]
static PRETENDED: std::sync::OnceLock<SupportedVersions> = std::sync::OnceLock::new();

impl SupportedVersions {
    pub fn of_this_build() -> Self {
        #[cfg(feature = "testing")]
        if let Some(pretended) = PRETENDED.get() {
            return *pretended;
        }
        Self::new(1, 1)
    }

    /// Makes this process act as a build with these versions. Only the first call has an effect.
    #[cfg(feature = "testing")]
    pub fn pretend(self) {
        PRETENDED.get_or_init(|| self);
    }

    pub const fn new(oldest: u32, newest: u32) -> Self {
        Self { oldest: ClusterVersion(oldest), newest: ClusterVersion(newest) }
    }

    /// The newest version that all builds support. `None` if they have none in common.
    pub fn newest_common(builds: &[Self]) -> Option<ClusterVersion> {
        let newest = builds.iter().map(|build| build.newest).min()?;
        builds.iter().all(|build| build.oldest <= newest).then_some(newest)
    }

    pub fn check(self, version: ClusterVersion) -> Result<(), UnsupportedVersion> {
        if (self.oldest..=self.newest).contains(&version) {
            return Ok(());
        }
        Err(UnsupportedVersion { version, supported: self })
    }

    /// Checks a version from the log or a snapshot. It may be lower than `oldest`, because a rebuild of the store
    /// passes through earlier versions.
    pub fn check_stored(self, version: ClusterVersion) -> Result<(), UnsupportedVersion> {
        self.check(version.max(self.oldest))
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
