//! KEKs in a key management service (KMS). `tests/python/kms_server.py` describes the servers of these tests.

mod checks;
mod lifecycle;
mod outages;
mod secrets;
mod servers;
mod softhsm;
