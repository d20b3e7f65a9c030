//! Envelopes of Raft log entries. Each envelope is bound to its Raft group.

use bytes::BytesMut;

use crate::Result;
use crate::context::EntryContext;
use crate::key::{Dek, Raft};
use crate::nonce::FreshNonce;

const PLAIN: u8 = 0;

impl Dek<Raft> {
    /// Calls `write`, which appends the plaintext to `out`. Then turns that plaintext into an envelope, in place.
    pub fn encrypt(
        &self,
        nonce: FreshNonce<Raft>,
        context: EntryContext,
        out: &mut BytesMut,
        write: impl FnOnce(&mut BytesMut),
    ) -> Result<()> {
        self.encrypt_frame(nonce, context, out, |out| {
            write(out);
            PLAIN
        })
    }

    /// Appends the decrypted content of an envelope, or nothing on failure.
    pub fn decrypt(&self, context: EntryContext, envelope: &[u8], out: &mut BytesMut) -> Result<()> {
        self.decrypt_frame(context, envelope, out).map(|_| ())
    }
}
