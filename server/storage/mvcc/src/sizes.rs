//! Measures the size of spans.

use bytes::Bytes;
use elastickv_crypto::ENVELOPE_OVERHEAD_BYTES;
use elastickv_engine::{Direction, LOST_VALUE};
use elastickv_types::{KeySpan, Span, Timestamp};

use crate::key_iter::KeyIter;
use crate::row::{ROW_HEADER_BYTES, RowHeader, RowState};
use crate::row_reader::RowReader;
use crate::rowkey::RowKey;
use crate::{Result, expiry};

impl RowReader<'_> {
    /// Calls `add` with each key that has a value at time `now`, and with the size of that key plus its value. Stops
    /// after about `max_rows` rows and returns the key at which to continue.
    ///
    /// Rows are not decrypted or authenticated, so the sizes are only suitable for statistics.
    pub fn key_sizes(
        &self,
        span: KeySpan<'_>,
        now: Timestamp,
        max_rows: usize,
        mut add: impl FnMut(Bytes, u64),
    ) -> Result<Option<Bytes>> {
        let mut keys = KeyIter::new(self, span.start, span.end, Timestamp::MAX, Direction::Forward)?;
        let mut has_advanced = false;
        while let Some(entry) = keys.next()? {
            if has_advanced && keys.visited() > max_rows {
                return Ok(Some(entry.user_key));
            }
            has_advanced = true;
            if let Some(value_bytes) = entry.newest.and_then(|(_, row)| live_value_len(row, now)) {
                let bytes = entry.user_key.len() + value_bytes;
                add(entry.user_key, bytes as u64);
            }
        }
        Ok(None)
    }

    /// Calls `visit` with each key that has a value at `at`, and with its expiry time. Continues like
    /// [`Self::key_sizes`]. It uses only the headers of the rows, which it does not authenticate.
    pub fn live_keys(
        &self,
        span: KeySpan<'_>,
        at: Timestamp,
        max_rows: usize,
        mut visit: impl FnMut(Bytes, u64),
    ) -> Result<Option<Bytes>> {
        self.check_retained(at)?;
        let heads = self.view.heads(self.keyspace, RowKey::range(span.start, span.end), ROW_HEADER_BYTES)?;
        let mut last_key = None;
        for (visited, pair) in heads.enumerate() {
            let (raw_key, head) = pair?;
            let RowKey { user_key, commit_ts } = self.decode(&raw_key)?;
            let is_judged = last_key.as_ref() == Some(&user_key);
            if visited >= max_rows && (is_judged || user_key != span.start) {
                return Ok(Some(if is_judged { [&user_key[..], &[0]].concat().into() } else { user_key }));
            }
            if is_judged || commit_ts > at {
                continue;
            }
            let (tombstone, expire_at) = if head.bytes == LOST_VALUE {
                // The cipher asks the other replicas for a copy.
                let row = self.cipher.decrypt(&raw_key, head.bytes)?;
                (row.tombstone, row.expire_at)
            } else {
                let (header, _) = RowHeader::split(head.bytes)?;
                (header.tombstone, header.expire_at)
            };
            if !tombstone && !expiry::is_expired(expire_at, at) {
                visit(user_key.clone(), expire_at);
            }
            last_key = Some(user_key);
        }
        Ok(None)
    }

    /// The first part of a span. It ends after the key at which its stored rows reach one of the limits.
    pub fn first_chunk(&self, span: KeySpan<'_>, max_rows: usize, max_bytes: usize) -> Result<Span> {
        let (mut rows, mut bytes) = (0, 0);
        for pair in self.view.range(self.keyspace, RowKey::range(span.start, span.end), Direction::Forward)? {
            let (raw_key, value) = pair?;
            (rows, bytes) = (rows + 1, bytes + raw_key.len() + value.len());
            if rows >= max_rows || bytes >= max_bytes {
                let next_key = [&self.decode(&raw_key)?.user_key[..], &[0]].concat();
                return Ok(KeySpan { end: &next_key, ..span }.to_span());
            }
        }
        Ok(span.to_span())
    }
}

fn live_value_len(row: Bytes, now: Timestamp) -> Option<usize> {
    let (header, body) = RowHeader::split(row).ok()?;
    let overhead = match header.state {
        RowState::Clear => 0,
        RowState::Encrypted => ENVELOPE_OVERHEAD_BYTES,
    };
    (!header.tombstone && !expiry::is_expired(header.expire_at, now))
        .then(|| body.len().saturating_sub(overhead))
}
