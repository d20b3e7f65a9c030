//! The `vault` program, for tests of KEKs in HashiCorp Vault.

use std::path::PathBuf;

use anyhow::Result;

use crate::{conda, python};

/// Returns the program from `PATH`, or installs it from conda-forge. Returns `None` if the test should be skipped.
pub fn program() -> Result<Option<PathBuf>> {
    python::or_skip("Vault", conda::find_or_install("vault", "vault"))
}
