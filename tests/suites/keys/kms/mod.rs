//! Tests KEKs in a key management service (KMS). See `tests/python/kms_server.py` for the KMS servers.

mod checks;
mod lifecycle;
mod outages;
mod secrets;
pub mod servers;
mod softhsm;
