//! Records the nonces of a process, to check that none repeats.
//!
//! Before a nonce is used, one system call writes it to a file. So even a killed process has recorded every nonce that
//! it used. A record has 16 bytes: the key id and the nonce. An all-zero record is a slot that a killed process had
//! reserved but not written.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use elastickv_crypto::nonce_hooks;
use elastickv_sys::files::{OpenMode, SharedFiles};

const RECORD_BYTES: u64 = 16;

/// Appends every nonce of this process to a file.
pub fn record_nonces(files: &SharedFiles, path: &Path) -> io::Result<()> {
    let mode = if files.exists(path)? { OpenMode::Write } else { OpenMode::New };
    let file = files.open(path, mode)?;
    let end = AtomicU64::new(file.len()?.next_multiple_of(RECORD_BYTES));
    nonce_hooks::observe(move |key, nonce| {
        let record = [&key.get().to_be_bytes()[..], nonce].concat();
        let at = end.fetch_add(RECORD_BYTES, Ordering::Relaxed);
        file.write_all_at(&record, at).expect("an unrecorded nonce must not be used");
    });
    Ok(())
}
