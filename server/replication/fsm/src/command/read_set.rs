//! The read set of a write: the keys and ranges that the client has read, and the timestamp of that read.

use bytes::{Bytes, BytesMut};
use elastickv_types::{KeySpan, RequestId, Timestamp};
use serde::{Deserialize, Serialize};

use super::EmptyKey;
use crate::encoding::list::{self, ListReader};

fn read_span<'a>(list: &mut ListReader<'a>) -> Option<KeySpan<'a>> {
    list.array_header().filter(|fields| *fields == 2)?;
    Some(KeySpan { start: list.bytes()?, end: list.bytes()? })
}

/// A request, and the list of the keys that were read from it.
fn read_predecessor<'a>(list: &mut ListReader<'a>) -> Option<(RequestId, &'a [u8])> {
    list.array_header().filter(|fields| *fields == 2)?;
    Some((RequestId::from_slice(list.bytes()?)?, list.bytes()?))
}

pub(super) fn are_valid_predecessors(predecessors: &[u8]) -> bool {
    list::is_valid(predecessors, |list| {
        read_predecessor(list).filter(|(_, keys)| list::is_valid(keys, ListReader::key))
    })
}

pub(super) fn is_valid(at: Timestamp, keys: &[u8], spans: &[u8]) -> bool {
    at > Timestamp::ZERO && list::is_valid(keys, ListReader::key) && list::is_valid(spans, read_span)
}

/// Keys and ranges that were read at a timestamp, in encoded form.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("ReadSet({} keys and {} ranges at {at})", self.keys().count(), self.spans().count())]
#[derive(Serialize, Deserialize)]
#[serde(try_from = "(Timestamp, Bytes, Bytes)")]
pub struct ReadSet {
    pub(super) at: Timestamp,
    pub(super) keys: Bytes,
    pub(super) spans: Bytes,
    /// See [`Predecessor`]. They never leave their group, so only a [`Write`](super::Write) encodes them.
    #[serde(skip)]
    pub(super) predecessors: Bytes,
}

/// A write of the same group whose values were read before it had committed (ADR 117).
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Predecessor({request})")]
pub struct Predecessor {
    pub request: RequestId,
    keys: Bytes,
}

impl Predecessor {
    /// The values are those of the predecessor, so they were read at its commit timestamp.
    pub fn reads(&self, commit_ts: Timestamp) -> ReadSet {
        ReadSet { at: commit_ts, keys: self.keys.clone(), spans: Bytes::new(), predecessors: Bytes::new() }
    }
}

impl TryFrom<(Timestamp, Bytes, Bytes)> for ReadSet {
    type Error = &'static str;

    fn try_from((at, keys, spans): (Timestamp, Bytes, Bytes)) -> Result<Self, Self::Error> {
        is_valid(at, &keys, &spans)
            .then_some(Self { at, keys, spans, predecessors: Bytes::new() })
            .ok_or("the read set is invalid")
    }
}

impl ReadSet {
    /// Returns `None` for timestamp zero, since nothing can be read at that timestamp.
    pub fn builder(at: Timestamp) -> Option<ReadSetBuilder> {
        (at > Timestamp::ZERO).then(|| ReadSetBuilder {
            at,
            keys: BytesMut::new(),
            spans: BytesMut::new(),
            predecessors: BytesMut::new(),
        })
    }

    pub fn at(&self) -> Timestamp {
        self.at
    }

    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        list::items(&self.keys, ListReader::key)
    }

    pub fn spans(&self) -> impl Iterator<Item = KeySpan<'_>> {
        list::items(&self.spans, read_span)
    }

    pub fn predecessors(&self) -> impl Iterator<Item = Predecessor> {
        list::items(&self.predecessors, read_predecessor)
            .map(|(request, keys)| Predecessor { request, keys: self.predecessors.slice_ref(keys) })
    }

    pub fn encoded_len(&self) -> usize {
        self.keys.len() + self.spans.len() + self.predecessors.len()
    }

    /// Returns a builder that starts with the contents of this read set.
    pub fn extend(&self) -> ReadSetBuilder {
        ReadSetBuilder {
            at: self.at,
            keys: self.keys[..].into(),
            spans: self.spans[..].into(),
            predecessors: self.predecessors[..].into(),
        }
    }
}

#[derive(derive_more::Debug)]
#[debug("ReadSetBuilder({} bytes at {at})", keys.len() + spans.len())]
pub struct ReadSetBuilder {
    at: Timestamp,
    keys: BytesMut,
    spans: BytesMut,
    predecessors: BytesMut,
}

impl ReadSetBuilder {
    pub fn key(&mut self, key: &[u8]) -> Result<(), EmptyKey> {
        put_key(key, &mut self.keys)
    }

    pub fn span(&mut self, span: KeySpan<'_>) {
        list::put_array_header(2, &mut self.spans);
        list::put_bytes(span.start, &mut self.spans);
        list::put_bytes(span.end, &mut self.spans);
    }

    /// Adds ranges and merges overlapping ones, so that no key is checked twice.
    pub fn spans(&mut self, spans: Vec<KeySpan<'_>>) {
        merge_spans(spans).into_iter().for_each(|span| self.span(span));
    }

    /// The write is rejected unless `request` has committed, and the keys have not changed since then.
    pub fn predecessor(&mut self, request: RequestId, keys: &[Bytes]) -> Result<(), EmptyKey> {
        let mut encoded = BytesMut::new();
        keys.iter().try_for_each(|key| put_key(key, &mut encoded))?;
        list::put_array_header(2, &mut self.predecessors);
        list::put_bytes(request.as_bytes(), &mut self.predecessors);
        list::put_bytes(&encoded, &mut self.predecessors);
        Ok(())
    }

    pub fn build(self) -> ReadSet {
        let Self { at, keys, spans, predecessors } = self;
        ReadSet { at, keys: keys.freeze(), spans: spans.freeze(), predecessors: predecessors.freeze() }
    }
}

/// Sorts ranges, merges those that overlap, and drops the empty ones.
pub fn merge_spans(mut spans: Vec<KeySpan<'_>>) -> Vec<KeySpan<'_>> {
    spans.retain(|span| span.end.is_empty() || span.start < span.end);
    spans.sort_by_key(|span| span.start);
    spans.dedup_by(|next, merged| {
        let overlaps = merged.end.is_empty() || next.start <= merged.end;
        if overlaps && !merged.end.is_empty() && (next.end.is_empty() || next.end > merged.end) {
            merged.end = next.end;
        }
        overlaps
    });
    spans
}

pub(super) fn put_key(key: &[u8], out: &mut BytesMut) -> Result<(), EmptyKey> {
    if key.is_empty() {
        return Err(EmptyKey);
    }
    list::put_bytes(key, out);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_are_merged_and_empty_ones_dropped() {
        let joined = |given: &[(&str, &str)]| {
            let mut reads = ReadSet::builder(Timestamp::from_u64(1)).unwrap();
            let spans =
                given.iter().map(|(start, end)| KeySpan { start: start.as_bytes(), end: end.as_bytes() });
            reads.spans(spans.collect());
            let text = |part: &[u8]| String::from_utf8(part.to_vec()).unwrap();
            reads.build().spans().map(|span| text(span.start) + "-" + &text(span.end)).collect::<Vec<_>>()
        };
        assert_eq!(joined(&[("d", "f"), ("a", "b"), ("b", "c"), ("a", "aa")]), ["a-c", "d-f"]);
        assert_eq!(joined(&[("b", ""), ("a", "c"), ("x", "y"), ("", "")]), ["-"]);
        assert_eq!(joined(&[("b", "a"), ("b", "b"), ("c", "")]), ["c-"]);
    }
}
