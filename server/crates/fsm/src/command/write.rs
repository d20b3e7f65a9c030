//! Users' writes.
//!
//! ```text
//! WriteBatch  fixed64 ceiling = 1 · fixed64 oldest = 2 · repeated Write writes = 3
//! Write       fixed64 commit_ts = 1 · bytes request_id = 2 (16, or omitted) · fixed64 read_ts = 3
//!             · repeated bytes read_keys = 4 · repeated Span read_spans = 5 · repeated Mutation mutations = 6
//! ```
//!
//! Most log entries are write batches, so they have a hand-written codec. Building a batch copies each write
//! once. Decoding validates the whole entry once and allocates nothing, even for long lists. The decoded
//! batch refers to the bytes of the entry, and each iteration parses these bytes again.

use bytes::{Bytes, BytesMut};
use elastickv_types::{RequestId, Timestamp};

use super::{Mutations, ReadSet, UnixMillis, read_set, uuid_created_at};
use crate::decode_fields::{DecodeError, FieldReader};
use crate::encode_fields::{fixed64_len, part_len, put_fixed64, put_head, put_part};

/// The field number of the writes in a `WriteBatch` message.
const FIELD: u8 = 3;

/// The range of timestamps that the group may use. A value of zero leaves a bound unchanged. The bounds never decrease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TimestampBounds {
    /// The leader promises to use no timestamp above the ceiling. The next leader starts above the ceiling.
    /// The state machine does not compare writes with the ceiling.
    pub ceiling: Timestamp,
    /// No reads are allowed below this timestamp. So versions that are visible only below this timestamp may
    /// be garbage-collected.
    pub oldest: Timestamp,
}

impl TimestampBounds {
    pub(crate) fn put(self, out: &mut BytesMut) {
        put_fixed64(1, self.ceiling.get(), out);
        put_fixed64(2, self.oldest.get(), out);
    }

    pub(crate) fn read(raw: &Bytes) -> Result<Self, DecodeError> {
        let mut fields = FieldReader::new(raw);
        let bounds = Self::take(&mut fields)?;
        fields.end()?;
        Ok(bounds)
    }

    fn take(fields: &mut FieldReader<'_>) -> Result<Self, DecodeError> {
        let (ceiling, oldest) = (fields.fixed64(1)?, fields.fixed64(2)?);
        Ok(Self { ceiling: Timestamp::from_u64(ceiling), oldest: Timestamp::from_u64(oldest) })
    }
}

/// Writes of several clients in one entry. Each write is accepted or rejected on its own.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WriteBatch {
    pub bounds: TimestampBounds,
    pub writes: Writes,
}

impl WriteBatch {
    pub(crate) fn encoded_len(&self) -> usize {
        let TimestampBounds { ceiling, oldest } = self.bounds;
        fixed64_len(ceiling.get()) + fixed64_len(oldest.get()) + self.writes.0.len()
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        self.bounds.put(out);
        out.extend_from_slice(&self.writes.0);
    }

    pub(crate) fn read(raw: &Bytes) -> Result<Self, DecodeError> {
        let mut fields = FieldReader::new(raw);
        let bounds = TimestampBounds::take(&mut fields)?;
        Writes::check(fields.rest())?;
        Ok(Self { bounds, writes: Writes(raw.slice_ref(fields.rest())) })
    }
}

/// An atomic write of one client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    pub commit_ts: Timestamp,
    /// If the request id is a UUIDv7, the write is idempotent: a retry has no further effect.
    pub request_id: Option<RequestId>,
    /// The write is rejected if any of these keys or ranges changed since they were read.
    pub reads: Option<ReadSet>,
    pub mutations: Mutations,
}

impl Write {
    fn put(&self, out: &mut BytesMut) {
        put_head(FIELD.into(), self.encoded_len(), out);
        put_fixed64(1, self.commit_ts.get(), out);
        if let Some(request) = &self.request_id {
            put_part(2, request.as_bytes(), out);
        }
        if let Some(reads) = &self.reads {
            put_fixed64(3, reads.at.get(), out);
            out.extend_from_slice(&reads.keys);
            out.extend_from_slice(&reads.spans);
        }
        out.extend_from_slice(&self.mutations.0);
    }

    fn encoded_len(&self) -> usize {
        let request = if self.request_id.is_some() { part_len(16) } else { 0 };
        let reads = self.reads.as_ref().map_or(0, |reads| fixed64_len(reads.at.get()) + reads.encoded_len());
        fixed64_len(self.commit_ts.get()) + request + reads + self.mutations.encoded_len()
    }
}

/// A list of writes in encoded form.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
#[debug("{:?}", self.iter().collect::<Vec<_>>())]
pub struct Writes(Bytes);

crate::serialized::encoded_list!(Writes, Writes::check);

impl Writes {
    pub fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn check(list: &[u8]) -> Result<(), DecodeError> {
        FieldReader::new(list).check_list(FIELD, |write| EncodedWrite::split(write)?.check())
    }

    pub fn of(writes: &[Write]) -> Self {
        let len = writes.iter().map(|write| part_len(write.encoded_len())).sum();
        let mut out = BytesMut::with_capacity(len);
        writes.iter().for_each(|write| write.put(&mut out));
        Self(out.freeze())
    }

    pub fn iter(&self) -> impl Iterator<Item = Write> + '_ {
        let parts = FieldReader::new(&self.0).parts(FIELD);
        parts.map(move |part| EncodedWrite::split(part).expect("the list was checked").decode(&self.0))
    }
}

/// The fields of a write. The lists are still encoded.
struct EncodedWrite<'a> {
    commit_ts: Timestamp,
    request_id: Option<RequestId>,
    read_ts: Timestamp,
    keys: &'a [u8],
    spans: &'a [u8],
    mutations: &'a [u8],
}

impl<'a> EncodedWrite<'a> {
    fn split(raw: &'a [u8]) -> Result<Self, DecodeError> {
        let mut fields = FieldReader::new(raw);
        let commit_ts = Timestamp::from_u64(fields.fixed64(1)?);
        let parse_id = |id| RequestId::from_slice(id).ok_or("the request id does not have 16 bytes");
        let request_id = fields.part(2)?.map(parse_id).transpose()?;
        let read_ts = Timestamp::from_u64(fields.fixed64(3)?);
        let (keys, spans) = (fields.run(read_set::KEYS)?, fields.run(read_set::SPANS)?);
        Ok(Self { commit_ts, request_id, read_ts, keys, spans, mutations: fields.rest() })
    }

    fn check(&self) -> Result<(), DecodeError> {
        if self.read_ts == Timestamp::ZERO && !(self.keys.is_empty() && self.spans.is_empty()) {
            return Err(DecodeError::Invalid("a read set has no timestamp"));
        }
        read_set::check_keys(self.keys)?;
        FieldReader::new(self.spans).check_list(read_set::SPANS, read_set::read_span)?;
        Mutations::check(self.mutations)
    }

    /// Builds the write. It shares the memory of `whole`.
    fn decode(self, whole: &Bytes) -> Write {
        let part = |bytes: &[u8]| whole.slice_ref(bytes);
        let (at, keys, spans) = (self.read_ts, part(self.keys), part(self.spans));
        Write {
            commit_ts: self.commit_ts,
            request_id: self.request_id,
            reads: (at > Timestamp::ZERO).then_some(ReadSet { at, keys, spans }),
            mutations: Mutations(part(self.mutations)),
        }
    }
}

/// The time at which a request id was generated, or `None` if the id is not a UUIDv7. Only requests with a
/// UUIDv7 are deduplicated.
pub fn request_created_at(request: &RequestId) -> Option<UnixMillis> {
    uuid_created_at(request.as_bytes())
}
