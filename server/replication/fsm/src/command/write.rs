//! Users' writes.
//!
//! ```text
//! Write    [commit_ts, request_id, mutations] · [commit_ts, request_id, mutations, read_ts, read_keys, read_spans]
//!          · [commit_ts, request_id, mutations, read_ts, read_keys, read_spans, predecessors]
//! ```

use bytes::{Bytes, BytesMut};
use elastickv_types::{RequestId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Mutation, Mutations, ReadSet, UnixMillis, read_set, uuid_created_at};
use crate::encoding::list::{self, ListReader, encoded_list};

/// The array header, the request id, two timestamps and the headers of four lists take at most this much.
const MAX_OVERHEAD_BYTES: usize = 1 + 18 + 2 * list::MAX_NUMBER_BYTES + 4 * 5;

/// The range of timestamps that the group may use. A value of zero leaves a bound unchanged. The bounds never decrease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TimestampBounds {
    /// The leader promises to use no timestamp above the ceiling. The next leader starts above the ceiling.
    /// The state machine does not compare writes with the ceiling.
    pub ceiling: Timestamp,
    /// No reads are allowed below this timestamp. So versions that are visible only below this timestamp may
    /// be garbage-collected.
    pub oldest: Timestamp,
}

/// Writes of several clients in one entry. Each write is accepted or rejected on its own.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WriteBatch {
    pub bounds: TimestampBounds,
    pub writes: Writes,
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
        let fields = match &self.reads {
            None => 3,
            Some(reads) if reads.predecessors.is_empty() => 6,
            Some(_) => 7,
        };
        list::put_array_header(fields, out);
        list::put_number(self.commit_ts.get(), out);
        list::put_bytes(self.request_id.as_ref().map_or(&[], |request| request.as_bytes()), out);
        list::put_bytes(&self.mutations.0, out);
        if let Some(reads) = &self.reads {
            list::put_number(reads.at.get(), out);
            list::put_bytes(&reads.keys, out);
            list::put_bytes(&reads.spans, out);
            if !reads.predecessors.is_empty() {
                list::put_bytes(&reads.predecessors, out);
            }
        }
    }

    fn max_encoded_len(&self) -> usize {
        MAX_OVERHEAD_BYTES
            + self.mutations.encoded_len()
            + self.reads.as_ref().map_or(0, ReadSet::encoded_len)
    }
}

/// A list of writes in encoded form.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
#[debug("{:?}", self.iter().collect::<Vec<_>>())]
pub struct Writes(Bytes);

encoded_list!(Writes, |list| EncodedWrite::read(list).filter(EncodedWrite::is_valid));

impl Writes {
    pub fn encoded_len(&self) -> usize {
        self.0.len()
    }

    pub fn of(writes: &[Write]) -> Self {
        let len = writes.iter().map(Write::max_encoded_len).sum();
        let mut out = BytesMut::with_capacity(len);
        writes.iter().for_each(|write| write.put(&mut out));
        Self(out.freeze())
    }

    pub fn iter(&self) -> impl Iterator<Item = Write> + '_ {
        list::items(&self.0, EncodedWrite::read).map(|write| write.decode(&self.0))
    }
}

/// The fields of a write. The lists are still encoded.
struct EncodedWrite<'a> {
    commit_ts: Timestamp,
    request_id: Option<RequestId>,
    mutations: &'a [u8],
    /// The timestamp, the keys and the spans.
    reads: Option<(Timestamp, &'a [u8], &'a [u8])>,
    predecessors: &'a [u8],
}

impl<'a> EncodedWrite<'a> {
    fn read(list: &mut ListReader<'a>) -> Option<Self> {
        let fields = list.array_header()?;
        Some(Self {
            commit_ts: Timestamp::from_u64(list.number()?),
            request_id: match list.bytes()? {
                [] => None,
                id => Some(RequestId::from_slice(id)?),
            },
            mutations: list.bytes()?,
            reads: match fields {
                3 => None,
                6 | 7 => Some((Timestamp::from_u64(list.number()?), list.bytes()?, list.bytes()?)),
                _ => return None,
            },
            predecessors: if fields == 7 { list.bytes()? } else { &[] },
        })
    }

    fn is_valid(&self) -> bool {
        list::is_valid(self.mutations, Mutation::read)
            && self.reads.is_none_or(|(at, keys, spans)| read_set::is_valid(at, keys, spans))
            && read_set::are_valid_predecessors(self.predecessors)
    }

    /// Builds the write. It shares the memory of `whole`.
    fn decode(self, whole: &Bytes) -> Write {
        let part = |bytes: &[u8]| whole.slice_ref(bytes);
        Write {
            commit_ts: self.commit_ts,
            request_id: self.request_id,
            reads: self.reads.map(|(at, keys, spans)| ReadSet {
                at,
                keys: part(keys),
                spans: part(spans),
                predecessors: part(self.predecessors),
            }),
            mutations: Mutations(part(self.mutations)),
        }
    }
}

/// The time at which a request id was generated, or `None` if the id is not a UUIDv7. Only requests with a
/// UUIDv7 are deduplicated.
pub fn request_created_at(request: &RequestId) -> Option<UnixMillis> {
    uuid_created_at(request.as_bytes())
}
