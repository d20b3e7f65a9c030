//! The read set of a write: the keys and ranges that the client has read, and the timestamp of that read.
//!
//! ```text
//! Write       … · fixed64 read_ts = 3 · repeated bytes read_keys = 4 (not empty) · repeated Span read_spans = 5 · …
//! Span        bytes start = 1 · bytes end = 2 (omitted: unbounded)
//! ```

use bytes::{Bytes, BytesMut};
use elastickv_types::{KeySpan, Timestamp};
use serde::{Deserialize, Serialize};

use super::EmptyKey;
use crate::decode_fields::{DecodeError, FieldReader};
use crate::encode_fields::{optional_part_len, put_head, put_optional_part, put_part};

/// The field numbers in a `Write` message.
pub(super) const KEYS: u8 = 4;
pub(super) const SPANS: u8 = 5;

pub(super) fn read_span(raw: &[u8]) -> Result<KeySpan<'_>, DecodeError> {
    let mut fields = FieldReader::new(raw);
    let (start, end) = (fields.optional_part(1)?, fields.optional_part(2)?);
    fields.end()?;
    Ok(KeySpan { start, end })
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
        let is_valid =
            check_keys(&keys).is_ok() && FieldReader::new(&spans).check_list(SPANS, read_span).is_ok();
        (is_valid && at > Timestamp::ZERO)
            .then_some(Self { at, keys, spans })
            .ok_or("the read set is invalid")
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
        keys(&self.keys)
    }

    pub fn spans(&self) -> impl Iterator<Item = KeySpan<'_>> {
        let parts = FieldReader::new(&self.spans).parts(SPANS);
        parts.map(|part| read_span(part).expect("the list was checked"))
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
        let len = optional_part_len(span.start.len()) + optional_part_len(span.end.len());
        put_head(SPANS.into(), len, &mut self.spans);
        put_optional_part(1, span.start, &mut self.spans);
        put_optional_part(2, span.end, &mut self.spans);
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
    put_part(KEYS.into(), key, out);
    Ok(())
}

/// Iterates over a list that [`check_keys`] has accepted.
pub(super) fn keys(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    FieldReader::new(list).parts(KEYS)
}

/// Checks that the input is a valid list of keys and nothing else.
pub(super) fn check_keys(list: &[u8]) -> Result<(), DecodeError> {
    let check = |key: &[u8]| if key.is_empty() { Err("a key is empty".into()) } else { Ok(()) };
    FieldReader::new(list).check_list(KEYS, check)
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
