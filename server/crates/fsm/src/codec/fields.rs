//! Encoding of the message parts that several commands have in common.

use bytes::Bytes;
use elastickv_types::{
    Commitment, FullNodeId, KekLabel, KeyId, LoadToken, LocalEpoch, LogId, LogIndex, OperationId, Term,
    WrappedKey,
};
use prost::Message;

use super::wire;
use crate::command::{
    ActorName, Cohort, CommandOrigin, EncryptionWriter, KeyWrapping, NewKey, ReasonText, UnixMillis,
};
use crate::decode_fields::{self, DecodeError, FieldLimits};
use crate::encode_fields::append_list;

pub type FieldResult<T> = Result<T, &'static str>;

pub fn key_id(raw: u32) -> FieldResult<KeyId> {
    KeyId::from_u32(raw).ok_or("key id 0 is invalid")
}

pub fn log_id_to_wire(id: LogId) -> wire::LogIdMessage {
    wire::LogIdMessage { term: id.term.get(), index: id.index.get() }
}

pub fn log_id_from_wire(raw: wire::LogIdMessage) -> LogId {
    LogId::new(Term::new(raw.term), LogIndex::new(raw.index))
}

pub fn log_id(raw: Option<wire::LogIdMessage>) -> FieldResult<LogId> {
    raw.map(log_id_from_wire).ok_or("the membership is missing")
}

pub fn writer_to_wire(writer: &EncryptionWriter) -> wire::Writer {
    wire::Writer { node: writer.node.get(), epoch: u32::from(writer.epoch.get()), token: writer.token.get() }
}

pub fn writer(raw: &wire::Writer) -> FieldResult<EncryptionWriter> {
    Ok(EncryptionWriter {
        node: FullNodeId::from_u64(raw.node).ok_or("node id 0 is invalid")?,
        epoch: LocalEpoch::from_wire(raw.epoch).map_err(|_| "the local epoch does not fit into two bytes")?,
        token: LoadToken::new(raw.token),
    })
}

pub fn wrapping_to_wire(wrapping: &KeyWrapping) -> wire::Wrapping {
    let kek = wrapping.kek();
    wire::Wrapping {
        wrapped: wrapping.wrapped().as_bytes().clone(),
        provider: kek.provider.clone(),
        key: kek.key.clone(),
        version: kek.version.clone(),
    }
}

pub fn wrapping(raw: Option<wire::Wrapping>) -> FieldResult<KeyWrapping> {
    let raw = raw.ok_or("the key has no wrapped form")?;
    let wrapped = WrappedKey::new(raw.wrapped).ok_or("the wrapped key is empty or too long")?;
    let kek = KekLabel { provider: raw.provider, key: raw.key, version: raw.version };
    KeyWrapping::new(wrapped, kek).ok_or("the KEK label is too long or has control characters")
}

pub fn commitment(raw: &[u8]) -> FieldResult<Commitment> {
    Commitment::from_slice(raw).ok_or("the commitment does not have 32 bytes")
}

/// The number of the last field of a new key. This field lists the nodes that may encrypt with the key (the cohort).
const COHORT: u8 = 5;
/// Each element has at least a node id, which takes eight bytes and a field tag.
const COHORT_WRITER: FieldLimits = FieldLimits {
    field: COHORT,
    max_count: Cohort::MAX_LEN,
    too_many: "the cohort is too large",
    bytes: 9..=usize::MAX,
    within: &[],
};

pub fn new_key_to_wire(key: &NewKey) -> Bytes {
    let head = wire::NewKeyHead {
        id: key.id.get(),
        wrapping: Some(wrapping_to_wire(&key.wrapping)),
        commitment: Bytes::copy_from_slice(key.commitment.as_bytes()),
        created_ms: key.created.get(),
    };
    append_list(head.encode_to_vec(), COHORT, key.cohort.iter().map(writer_to_wire))
}

pub fn new_key(raw: Option<Bytes>) -> Result<NewKey, DecodeError> {
    let (head, cohort) = decode_fields::split_list(&raw.ok_or("the new key is missing")?, COHORT)?;
    let raw: wire::NewKeyHead = decode_fields::read(head)?;
    let cohort = decode_fields::read_list(&cohort, &COHORT_WRITER, |one| Ok(writer(&one)?))?;
    Ok(NewKey {
        id: key_id(raw.id)?,
        wrapping: wrapping(raw.wrapping)?,
        commitment: commitment(&raw.commitment)?,
        created: UnixMillis::new(raw.created_ms),
        cohort: Cohort::new(cohort).ok_or(COHORT_WRITER.too_many)?,
    })
}

pub fn origin_to_wire(origin: &CommandOrigin) -> wire::Origin {
    wire::Origin {
        operation: Bytes::copy_from_slice(origin.operation.as_bytes()),
        actor: origin.actor.as_str().to_owned(),
        reason: origin.reason.as_str().to_owned(),
        at_ms: origin.at.get(),
    }
}

pub fn origin(raw: Option<wire::Origin>) -> FieldResult<CommandOrigin> {
    let raw = raw.ok_or("the origin is missing")?;
    Ok(CommandOrigin {
        operation: OperationId::from_slice(&raw.operation)
            .ok_or("the operation id does not have 16 bytes")?,
        actor: ActorName::new(raw.actor).ok_or("the actor is too long or has control characters")?,
        reason: ReasonText::new(raw.reason).ok_or("the reason is too long or has control characters")?,
        at: UnixMillis::new(raw.at_ms),
    })
}
