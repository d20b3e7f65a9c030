//! Loads a KEK from the location that its URI names.

use std::sync::Arc;

use elastickv_sys::random::SharedRandom;

use crate::kms::{KmsKek, KmsVariables};
use crate::{Kek, KekUri, Result, environment, file};

impl Kek {
    /// Loads the key at this location, without waiting for the network.
    pub fn open(uri: &KekUri, random: SharedRandom) -> Result<Self> {
        Self::open_with(uri, random, None)
    }

    /// For a KMS, `variables` override the environment.
    pub fn open_with(
        uri: &KekUri,
        random: SharedRandom,
        variables: Option<Arc<KmsVariables>>,
    ) -> Result<Self> {
        Ok(Self::new(match uri {
            KekUri::File(path) => Arc::new(file::open(path, random)?),
            KekUri::Environment(name) => Arc::new(environment::open(name, random)?),
            KekUri::Kms(uri) => Arc::new(KmsKek::open(uri, random, variables)?),
        }))
    }
}
