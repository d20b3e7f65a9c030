//! Encoding of log entries.
//!
//! ```text
//! payload   format u8 = 01 ‖ kind u8 ‖ body      kind 00 cleartext: a command · 01 encrypted: its envelope
//! command   opcode u8 ‖ version u8 = 01 ‖ message     protobuf, or postcard from opcode 20 on
//! ```
//!
//! Decoding is strict, because all replicas have to read the same command from an entry. An unknown format,
//! opcode, version or field is an error. If a replica skipped an unknown field, it would diverge from the
//! replicas that know the field.
//!
//! Each command also has exactly one valid encoding. After decoding, the message is encoded again and
//! compared with the input. This comparison finds both unknown fields and non-canonical encodings.

mod encryption;
pub(crate) mod fields;
mod job;
pub(crate) mod wire;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::command::{Command, PreWriteCommand, ResolveCommand, TimestampBounds, WriteBatch};
use crate::decode_fields::{self, DecodeError};
use crate::serialized;

const FORMAT: u8 = 0x01;
const KIND_CLEAR: u8 = 0x00;
const KIND_SEALED: u8 = 0x01;
const COMMAND_VERSION: u8 = 0x01;
const HEAD_BYTES: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Opcode {
    WriteBatch = 0x00,
    Ceiling = 0x02,
    RegisterWriter = 0x03,
    Bootstrap = 0x04,
    KeyChange = 0x05,
    PreWrite = 0x10,
    Resolve = 0x11,
    Job = 0x12,
    Catalog = 0x20,
    Ownership = 0x21,
    Transaction = 0x22,
    RaiseVersion = 0x23,
}

impl Opcode {
    const ALL: [Opcode; 12] = [
        Self::WriteBatch,
        Self::Ceiling,
        Self::RegisterWriter,
        Self::Bootstrap,
        Self::KeyChange,
        Self::PreWrite,
        Self::Resolve,
        Self::Job,
        Self::Catalog,
        Self::Ownership,
        Self::Transaction,
        Self::RaiseVersion,
    ];
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("the payload ends before its {what}")]
    Short { what: &'static str },
    #[error("this build does not support payload format {found:#04x}")]
    Format { found: u8 },
    #[error("this build does not support payload kind {found:#04x}")]
    Kind { found: u8 },
    #[error("the payload is encrypted, and this build cannot decrypt it")]
    Sealed,
    #[error("this build does not support opcode {found:#04x}")]
    Opcode { found: u8 },
    #[error("this build does not support version {found} of opcode {opcode:#04x}")]
    Version { opcode: u8, found: u8 },
    #[error("cannot decode the message of opcode {opcode:#04x}: {reason}")]
    Message { opcode: u8, reason: String },
    #[error("the message of opcode {opcode:#04x} is invalid: {reason}")]
    Invalid { opcode: u8, reason: &'static str },
    #[error("the message of opcode {opcode:#04x} has a field or sub-tag that this build does not support")]
    Unknown { opcode: u8 },
}

/// A payload whose body is not decoded yet.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// The debug output omits the contents, because they are user data.
pub enum Payload {
    /// An encoded command, see [`decode_command`].
    #[debug("Clear({} bytes)", _0.len())]
    Clear(Bytes),
    /// An envelope with an encrypted command.
    #[debug("Sealed({} bytes)", _0.len())]
    Sealed(Bytes),
}

impl Payload {
    pub fn split(mut payload: Bytes) -> Result<Self, CodecError> {
        match take(&mut payload, "format")? {
            FORMAT => {}
            found => return Err(CodecError::Format { found }),
        }
        match take(&mut payload, "kind")? {
            KIND_CLEAR => Ok(Payload::Clear(payload)),
            KIND_SEALED => Ok(Payload::Sealed(payload)),
            found => Err(CodecError::Kind { found }),
        }
    }
}

/// Encodes a command as a cleartext payload.
pub fn encode_payload(command: &Command) -> Bytes {
    let mut out = BytesMut::with_capacity(2 + capacity_for(command));
    out.put_slice(&[FORMAT, KIND_CLEAR]);
    put_command(command, &mut out);
    out.freeze()
}

/// The buffer capacity to reserve for a command. Only write batches are frequent enough to need an accurate value.
fn capacity_for(command: &Command) -> usize {
    match command {
        Command::WriteBatch(batch) => HEAD_BYTES + batch.encoded_len(),
        _ => 0,
    }
}

/// Encodes a command without the payload header.
pub fn encode_command(command: &Command) -> Bytes {
    let mut out = BytesMut::new();
    put_command(command, &mut out);
    out.freeze()
}

/// Encodes a command as an encrypted payload. The callback `seal` receives the buffer and a function that produces the
/// plaintext. It must append the ciphertext to the buffer. `overhead` is the size that encryption adds.
pub fn encode_sealed<E>(
    command: &Command,
    overhead: usize,
    seal: impl FnOnce(&mut BytesMut, &mut dyn FnMut(&mut BytesMut)) -> Result<(), E>,
) -> Result<Bytes, E> {
    let mut out = BytesMut::with_capacity(2 + overhead + capacity_for(command));
    out.put_slice(&[FORMAT, KIND_SEALED]);
    seal(&mut out, &mut |out| put_command(command, out))?;
    Ok(out.freeze())
}

fn put_command(command: &Command, out: &mut BytesMut) {
    match command {
        Command::WriteBatch(batch) => batch.put(after_head(Opcode::WriteBatch, out)),
        Command::Ceiling(bounds) => bounds.put(after_head(Opcode::Ceiling, out)),
        Command::PreWrite(command) => command.put(after_head(Opcode::PreWrite, out)),
        Command::Resolve(command) => command.put(after_head(Opcode::Resolve, out)),
        Command::RegisterWriter(registration) => {
            put(Opcode::RegisterWriter, &encryption::registration_to_wire(registration), out);
        }
        Command::Step(step) => encryption::put_step(step, out),
        Command::Group(command) => put(Opcode::KeyChange, &encryption::group_to_wire(command), out),
        Command::Operation(command) => put(Opcode::KeyChange, &encryption::operation_to_wire(command), out),
        Command::Job(command) => put(Opcode::Job, &job::to_wire(command), out),
        Command::Catalog(command) => after_head(Opcode::Catalog, out).put(serialized::encode(command)),
        Command::Ownership(command) => after_head(Opcode::Ownership, out).put(serialized::encode(command)),
        Command::RaiseVersion { to, membership } => {
            after_head(Opcode::RaiseVersion, out).put(serialized::encode(&(to, membership)))
        }
        Command::Transaction(command) => {
            after_head(Opcode::Transaction, out).put(serialized::encode(command))
        }
    }
}

fn put(opcode: Opcode, message: &impl Message, out: &mut BytesMut) {
    message.encode(after_head(opcode, out)).expect("the buffer grows as needed");
}

fn after_head(opcode: Opcode, out: &mut BytesMut) -> &mut BytesMut {
    out.put_slice(&[opcode as u8, COMMAND_VERSION]);
    out
}

/// Decodes a cleartext payload. Values share the memory of the payload.
pub fn decode_payload(payload: Bytes) -> Result<Command, CodecError> {
    match Payload::split(payload)? {
        Payload::Clear(command) => decode_command(command),
        Payload::Sealed(_) => Err(CodecError::Sealed),
    }
}

/// Decodes a command. Values share the memory of the input.
pub fn decode_command(mut command: Bytes) -> Result<Command, CodecError> {
    let raw = take(&mut command, "opcode")?;
    let version = take(&mut command, "version")?;
    let opcode = Opcode::ALL.into_iter().find(|known| *known as u8 == raw);
    let opcode = opcode.ok_or(CodecError::Opcode { found: raw })?;
    if version != COMMAND_VERSION {
        return Err(CodecError::Version { opcode: raw, found: version });
    }
    read(opcode, command).map_err(|error| match error {
        DecodeError::Malformed(reason) => CodecError::Message { opcode: raw, reason },
        DecodeError::Unknown => CodecError::Unknown { opcode: raw },
        DecodeError::Invalid(reason) => CodecError::Invalid { opcode: raw, reason },
    })
}

fn read(opcode: Opcode, message: Bytes) -> Result<Command, DecodeError> {
    Ok(match opcode {
        Opcode::WriteBatch => Command::WriteBatch(WriteBatch::read(&message)?),
        Opcode::Ceiling => Command::Ceiling(TimestampBounds::read(&message)?),
        Opcode::PreWrite => Command::PreWrite(PreWriteCommand::read(&message)?),
        Opcode::Resolve => Command::Resolve(ResolveCommand::read(&message)?),
        Opcode::RegisterWriter => {
            let message = decode_fields::read(message)?;
            Command::RegisterWriter(encryption::registration_from_wire(&message)?)
        }
        Opcode::Bootstrap => Command::Step(encryption::bootstrap_from_wire(decode_fields::read(message)?)?),
        Opcode::KeyChange => encryption::key_change_from_wire(decode_fields::read(message)?)?,
        Opcode::Job => Command::Job(job::from_wire(decode_fields::read(message)?)?),
        Opcode::Catalog => Command::Catalog(read_serialized(&message)?),
        Opcode::Ownership => Command::Ownership(read_serialized(&message)?),
        Opcode::RaiseVersion => {
            let (to, membership) = read_serialized(&message)?;
            Command::RaiseVersion { to, membership }
        }
        Opcode::Transaction => Command::Transaction(read_serialized(&message)?),
    })
}

fn read_serialized<T: Serialize + DeserializeOwned>(message: &[u8]) -> Result<T, DecodeError> {
    let command = serialized::decode(message).filter(|command| serialized::encode(command) == message);
    command.ok_or(DecodeError::Unknown)
}

fn take(payload: &mut Bytes, what: &'static str) -> Result<u8, CodecError> {
    payload.try_get_u8().map_err(|_| CodecError::Short { what })
}

#[cfg(test)]
mod fuzzing;
#[cfg(test)]
mod tests;
