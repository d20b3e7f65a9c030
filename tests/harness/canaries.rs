//! Search for canaries: random byte strings that a test has written to a cluster.
//!
//! The search uses the same code as `elastickv-admin encryption scan`.

use std::fmt;
use std::ops::Deref;
use std::path::Path;

use anyhow::Result;
use elastickv_offline::leak::{self, Canaries};
use elastickv_offline::{ProgressCounter, RateLimiter};

use crate::cluster::kek;

pub const BYTES: usize = 32;
const MAX_EXAMPLES: usize = 5;

pub type Canary = [u8; BYTES];

#[derive(Debug)]
pub struct CanarySearch(leak::CanarySearch);

#[derive(Clone, Debug, Default)]
pub struct FoundCanaries(leak::CanarySearchResult);

impl CanarySearch {
    pub fn of(canaries: &[Canary]) -> Result<Self> {
        Ok(Self(leak::CanarySearch::new(&Canaries::numbered(canaries)?)?))
    }

    /// Search every file below a directory, and also inside the encrypted files. So a value without its own encryption
    /// is found.
    pub fn below(&self, dir: &Path) -> Result<FoundCanaries> {
        let mut search = self.0.clone();
        for encrypted in leak::CanarySearch::encrypted_dirs(dir)? {
            search.look_inside(&encrypted.path, kek::unlock(&encrypted)?);
        }
        Self(search).without_keys(dir)
    }

    /// Search what a thief of the disk can read.
    pub fn without_keys(&self, dir: &Path) -> Result<FoundCanaries> {
        Ok(FoundCanaries(self.0.below(dir, RateLimiter::unlimited(), &ProgressCounter::default())?))
    }
}

impl Deref for FoundCanaries {
    type Target = leak::CanarySearchResult;

    fn deref(&self) -> &leak::CanarySearchResult {
        &self.0
    }
}

impl FoundCanaries {
    /// The number of canaries that were found at least once.
    pub fn canaries(&self) -> usize {
        self.0.canaries.len()
    }

    pub fn per_cent(&self) -> f64 {
        100.0 * self.canaries() as f64 / self.sought.max(1) as f64
    }
}

impl fmt::Display for FoundCanaries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let leak::CanarySearchResult { files, bytes, sought, .. } = &self.0;
        write!(f, "{} of {sought} canaries in {bytes} bytes of {files} files", self.canaries())?;
        self.findings.iter().take(MAX_EXAMPLES).try_for_each(|finding| {
            let leak::CanaryMatch { file, offset, canary, encoding } = finding;
            write!(f, "\n  number {canary}, {encoding}, at byte {offset} of {}", file.display())
        })
    }
}
