//! The read set of a write: the keys and ranges that the client has read, and the timestamp of that read.

use bytes::{Bytes, BytesMut};
use elastickv_types::{KeySpan, Timestamp};
use serde::{Deserialize, Serialize};

use super::EmptyKey;
use crate::encoding::list::{self, ListReader};

fn read_span<'a>(list: &mut ListReader<'a>) -> Option<KeySpan<'a>> {
    list.array_header().filter(|fields| *fields == 2)?;
    Some(KeySpan { start: list.bytes()?, end: list.bytes()? })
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
}

impl TryFrom<(Timestamp, Bytes, Bytes)> for ReadSet {
    type Error = &'static str;

    fn try_from((at, keys, spans): (Timestamp, Bytes, Bytes)) -> Result<Self, Self::Error> {
        is_valid(at, &keys, &spans).then_some(Self { at, keys, spans }).ok_or("the read set is invalid")
    }
}

impl ReadSet {
    /// Returns `None` for timestamp zero, since nothing can be read at that timestamp.
    pub fn builder(at: Timestamp) -> Option<ReadSetBuilder> {
        (at > Timestamp::ZERO).then(|| ReadSetBuilder { at, keys: BytesMut::new(), spans: BytesMut::new() })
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

    pub fn encoded_len(&self) -> usize {
        self.keys.len() + self.spans.len()
    }

    /// Returns a builder that starts with the contents of this read set.
    pub fn extend(&self) -> ReadSetBuilder {
        ReadSetBuilder { at: self.at, keys: self.keys[..].into(), spans: self.spans[..].into() }
    }
}

#[derive(derive_more::Debug)]
#[debug("ReadSetBuilder({} bytes at {at})", keys.len() + spans.len())]
pub struct ReadSetBuilder {
    at: Timestamp,
    keys: BytesMut,
    spans: BytesMut,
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
    pub fn spans(&mut self, mut spans: Vec<KeySpan<'_>>) {
        spans.retain(|span| span.end.is_empty() || span.start < span.end);
        spans.sort_by_key(|span| span.start);
        spans.dedup_by(|next, merged| {
            let overlaps = merged.end.is_empty() || next.start <= merged.end;
            if overlaps && !merged.end.is_empty() && (next.end.is_empty() || next.end > merged.end) {
                merged.end = next.end;
            }
            overlaps
        });
        spans.into_iter().for_each(|span| self.span(span));
    }

    pub fn build(self) -> ReadSet {
        ReadSet { at: self.at, keys: self.keys.freeze(), spans: self.spans.freeze() }
    }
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
