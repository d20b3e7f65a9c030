//! Tests with real files and with faulty providers.

#![allow(clippy::disallowed_methods, reason = "tests create files directly")]

mod environments;
mod files;
mod providers;
mod uris;

use elastickv_crypto::KeyMaterial;
use elastickv_sys::random::SharedRandom;
use elastickv_test_support::random::SeededRandom;
use elastickv_types::{ClusterId, KeyId, Purpose};

use super::*;

fn random() -> SharedRandom {
    SeededRandom::shared(7)
}

fn cluster() -> ClusterId {
    ClusterId::from_bytes([5; 16])
}

fn material(id: u32) -> KeyMaterial {
    KeyMaterial::generate(KeyId::from_u32(id).unwrap(), Purpose::Storage, |bytes| bytes.fill(id as u8))
}
