//! The payloads of log entries.
//!
//! ```text
//! payload   format u8 = 01 ‖ kind u8 ‖ body      kind 00 cleartext: a command · 01 encrypted: its envelope
//! ```
//!
//! All replicas have to read the same command from an entry. So an unknown format, command or field is an error.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::command::Command;
use crate::encoding::{self, DecodeError};

const FORMAT: u8 = 0x01;
const KIND_CLEAR: u8 = 0x00;
const KIND_ENCRYPTED: u8 = 0x01;
/// Enough for everything in the payload of a write batch except its writes.
const HEAD_BYTES: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("the payload ends before its {what}")]
    Short { what: &'static str },
    #[error("this build does not support payload format {found:#04x}")]
    Format { found: u8 },
    #[error("this build does not support payload kind {found:#04x}")]
    Kind { found: u8 },
    #[error("the payload is encrypted, and this build cannot decrypt it")]
    Encrypted,
    #[error("the command is damaged, or this build does not support it: {0}")]
    Command(#[from] DecodeError),
}

/// A payload whose body is not decoded yet.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// The debug output omits the contents, because they are user data.
pub enum Payload {
    /// An encoded command, see [`decode_command`].
    #[debug("Clear({} bytes)", _0.len())]
    Clear(Bytes),
    /// An envelope with an encrypted command.
    #[debug("Encrypted({} bytes)", _0.len())]
    Encrypted(Bytes),
}

impl Payload {
    pub fn split(mut payload: Bytes) -> Result<Self, CodecError> {
        match take(&mut payload, "format")? {
            FORMAT => {}
            found => return Err(CodecError::Format { found }),
        }
        match take(&mut payload, "kind")? {
            KIND_CLEAR => Ok(Payload::Clear(payload)),
            KIND_ENCRYPTED => Ok(Payload::Encrypted(payload)),
            found => Err(CodecError::Kind { found }),
        }
    }
}

/// Encodes a command as a cleartext payload.
pub fn encode_payload(command: &Command) -> Bytes {
    let mut out = BytesMut::with_capacity(capacity_for(command));
    out.put_slice(&[FORMAT, KIND_CLEAR]);
    encoding::append(command, &mut out);
    out.freeze()
}

/// The buffer capacity to reserve for a command. Only write batches are frequent enough to need an accurate value.
fn capacity_for(command: &Command) -> usize {
    match command {
        Command::WriteBatch(batch) => HEAD_BYTES + batch.writes.encoded_len(),
        _ => HEAD_BYTES,
    }
}

/// Encodes a command without the payload header.
pub fn encode_command(command: &Command) -> Bytes {
    encoding::encode(command)
}

/// Encodes a command as an encrypted payload. `encrypt` receives the buffer and a function that produces the
/// plaintext. It must append the ciphertext to the buffer. `overhead` is the size that encryption adds.
pub fn encode_encrypted<E>(
    command: &Command,
    overhead: usize,
    encrypt: impl FnOnce(&mut BytesMut, &mut dyn FnMut(&mut BytesMut)) -> Result<(), E>,
) -> Result<Bytes, E> {
    let mut out = BytesMut::with_capacity(overhead + capacity_for(command));
    out.put_slice(&[FORMAT, KIND_ENCRYPTED]);
    encrypt(&mut out, &mut |out| encoding::append(command, out))?;
    Ok(out.freeze())
}

/// Decodes a cleartext payload. Values share the memory of the payload.
pub fn decode_payload(payload: Bytes) -> Result<Command, CodecError> {
    match Payload::split(payload)? {
        Payload::Clear(command) => decode_command(command),
        Payload::Encrypted(_) => Err(CodecError::Encrypted),
    }
}

/// Decodes a command. Values share the memory of the input.
pub fn decode_command(command: Bytes) -> Result<Command, CodecError> {
    Ok(encoding::decode_shared(&command)?)
}

fn take(payload: &mut Bytes, what: &'static str) -> Result<u8, CodecError> {
    payload.try_get_u8().map_err(|_| CodecError::Short { what })
}

#[cfg(test)]
mod fuzzing;
#[cfg(test)]
mod tests;
