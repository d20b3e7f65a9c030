//! The bodies of the seven kinds of records.
//!
//! A log id is its term and its index, u64 each. An absent log id is all zeroes, and a flag marks it as absent.
//!
//! ```text
//! open      previous segment's id u64 (0 in the first) ‖ purged ‖ last ‖ committed ‖ vote term u64
//!           ‖ voted for u64 (0 for no vote) ‖ flags u8 ‖ zero 7
//!           flags: 1 purged · 2 last · 4 committed · 8 vote · 16 the vote is committed
//! entry     its log id ‖ payload
//! vote      term u64 ‖ voted for u64 (0 for no vote) ‖ committed u8 (0 or 1) ‖ zero 7
//! truncate  last log id kept ‖ flag u8 (0: nothing is kept) ‖ zero 7
//! purge     last log id purged
//! mark      committed log id ‖ flag u8 ‖ zero 7
//! close     next segment's id u64
//! ```

use bytes::BufMut;
use elastickv_types::{FullNodeId, LogId, LogIndex, Term};

use super::fields::FixedFieldReader;
use super::{RecordKind, SegmentId};
use crate::Vote;

/// The state of a log without its entries. Each segment begins with a copy of this state, so that older segments can be
/// removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogMetadata {
    pub purged: Option<LogId>,
    /// The id of the last entry. If the log is empty, the id of the last purged entry.
    pub last: Option<LogId>,
    pub committed: Option<LogId>,
    pub vote: Option<Vote>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OpeningRecord {
    pub previous: Option<SegmentId>,
    pub metadata: LogMetadata,
}

/// A record without the payload of an entry. On disk, the payload follows the encoded record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogRecord {
    Open(OpeningRecord),
    Entry(LogId),
    Vote(Vote),
    Truncate(Option<LogId>),
    Purge(LogId),
    Mark(Option<LogId>),
    Close(SegmentId),
}

/// The length of an entry's body without its payload.
pub(crate) const ENTRY_BYTES: usize = 16;

impl LogRecord {
    pub(crate) fn kind(&self) -> RecordKind {
        match self {
            Self::Open(_) => RecordKind::Open,
            Self::Entry(_) => RecordKind::Entry,
            Self::Vote(_) => RecordKind::Vote,
            Self::Truncate(_) => RecordKind::Truncate,
            Self::Purge(_) => RecordKind::Purge,
            Self::Mark(_) => RecordKind::Mark,
            Self::Close(_) => RecordKind::Close,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(80);
        match *self {
            Self::Open(opening) => opening.encode(&mut bytes),
            Self::Entry(id) | Self::Purge(id) => put_log_id(&mut bytes, Some(id)),
            Self::Vote(vote) => {
                put_vote(&mut bytes, Some(vote));
                put_flags(&mut bytes, u8::from(vote.committed));
            }
            Self::Truncate(id) | Self::Mark(id) => {
                put_log_id(&mut bytes, id);
                put_flags(&mut bytes, u8::from(id.is_some()));
            }
            Self::Close(next) => bytes.put_u64(next.get()),
        }
        bytes
    }

    /// Decodes a body. Returns `None` if it is not valid for this kind.
    pub(crate) fn decode(kind: RecordKind, body: &[u8]) -> Option<Self> {
        let mut fields = FixedFieldReader::of(body);
        let record = match kind {
            RecordKind::Open => Self::Open(OpeningRecord::decode(&mut fields)?),
            RecordKind::Entry => return fields.log_id().map(Self::Entry),
            RecordKind::Vote => Self::Vote(vote(&mut fields)?),
            RecordKind::Truncate => Self::Truncate(flagged_log_id(&mut fields)?),
            RecordKind::Purge => Self::Purge(fields.log_id()?),
            RecordKind::Mark => Self::Mark(flagged_log_id(&mut fields)?),
            RecordKind::Close => Self::Close(SegmentId::from_u64(fields.u64()?)?),
        };
        fields.end()?;
        Some(record)
    }
}

const PURGED: u8 = 1;
const LAST: u8 = 2;
const COMMITTED: u8 = 4;
const VOTE: u8 = 8;
const VOTE_COMMITTED: u8 = 16;
const ALL: u8 = 31;

const ZERO_ID: LogId = LogId::new(Term::new(0), LogIndex::new(0));
const ZERO_VOTE: Vote = Vote { term: Term::new(0), voted_for: None, committed: false };

impl OpeningRecord {
    fn encode(&self, bytes: &mut Vec<u8>) {
        let metadata = &self.metadata;
        bytes.put_u64(self.previous.map_or(0, SegmentId::get));
        put_log_id(bytes, metadata.purged);
        put_log_id(bytes, metadata.last);
        put_log_id(bytes, metadata.committed);
        put_vote(bytes, metadata.vote);
        let present = [
            (metadata.purged.is_some(), PURGED),
            (metadata.last.is_some(), LAST),
            (metadata.committed.is_some(), COMMITTED),
            (metadata.vote.is_some(), VOTE),
            (metadata.vote.is_some_and(|vote| vote.committed), VOTE_COMMITTED),
        ];
        put_flags(bytes, present.iter().filter(|(is, _)| *is).fold(0, |flags, (_, flag)| flags | flag));
    }

    fn decode(fields: &mut FixedFieldReader<'_>) -> Option<Self> {
        let previous = fields.u64()?;
        let (purged, last, committed) = (fields.log_id()?, fields.log_id()?, fields.log_id()?);
        let (term, voted_for) = (Term::new(fields.u64()?), FullNodeId::from_u64(fields.u64()?));
        let flags = fields.u8().filter(|flags| flags & !ALL == 0)?;
        fields.zeroes::<7>()?;
        let vote = Vote { term, voted_for, committed: flags & VOTE_COMMITTED != 0 };
        let metadata = LogMetadata {
            purged: optional(purged, flags & PURGED != 0, ZERO_ID)?,
            last: optional(last, flags & LAST != 0, ZERO_ID)?,
            committed: optional(committed, flags & COMMITTED != 0, ZERO_ID)?,
            vote: optional(vote, flags & VOTE != 0, ZERO_VOTE)?,
        };
        Some(Self { previous: SegmentId::from_u64(previous), metadata })
    }
}

fn put_log_id(bytes: &mut Vec<u8>, id: Option<LogId>) {
    bytes.put_u64(id.map_or(0, |id| id.term.get()));
    bytes.put_u64(id.map_or(0, |id| id.index.get()));
}

fn put_vote(bytes: &mut Vec<u8>, vote: Option<Vote>) {
    bytes.put_u64(vote.map_or(0, |vote| vote.term.get()));
    bytes.put_u64(vote.and_then(|vote| vote.voted_for).map_or(0, FullNodeId::get));
}

fn put_flags(bytes: &mut Vec<u8>, flags: u8) {
    bytes.push(flags);
    bytes.extend_from_slice(&[0; 7]);
}

fn flag(fields: &mut FixedFieldReader<'_>) -> Option<bool> {
    let flag = fields.u8().filter(|flag| *flag <= 1)?;
    fields.zeroes::<7>()?;
    Some(flag == 1)
}

fn vote(fields: &mut FixedFieldReader<'_>) -> Option<Vote> {
    let (term, voted_for) = (fields.u64()?, fields.u64()?);
    let committed = flag(fields)?;
    Some(Vote { term: Term::new(term), voted_for: FullNodeId::from_u64(voted_for), committed })
}

fn flagged_log_id(fields: &mut FixedFieldReader<'_>) -> Option<Option<LogId>> {
    optional(fields.log_id()?, flag(fields)?, ZERO_ID)
}

/// Decodes an optional value with its presence flag. An absent value must be all zeroes.
fn optional<T: PartialEq>(value: T, present: bool, zero: T) -> Option<Option<T>> {
    (present || value == zero).then(|| present.then_some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every_record() -> Vec<LogRecord> {
        let id = |term, index| LogId::new(Term::new(term), LogIndex::new(index));
        let vote = Vote { term: Term::new(4), voted_for: FullNodeId::from_u64(9), committed: true };
        let metadata = LogMetadata {
            purged: Some(id(1, 2)),
            last: Some(id(3, 4)),
            committed: Some(id(2, 3)),
            vote: Some(vote),
        };
        vec![
            LogRecord::Open(OpeningRecord { previous: None, metadata: LogMetadata::default() }),
            LogRecord::Open(OpeningRecord { previous: Some(SegmentId::from_random(5)), metadata }),
            LogRecord::Entry(id(7, 8)),
            LogRecord::Vote(vote),
            LogRecord::Vote(Vote { term: Term::new(0), voted_for: None, committed: false }),
            LogRecord::Truncate(None),
            LogRecord::Truncate(Some(id(0, 0))),
            LogRecord::Purge(id(1, 1)),
            LogRecord::Mark(None),
            LogRecord::Mark(Some(id(6, 6))),
            LogRecord::Close(SegmentId::from_random(1)),
        ]
    }

    #[test]
    fn bodies_round_trip_and_reject_other_lengths() {
        for record in every_record() {
            let body = record.encode();
            assert_eq!(LogRecord::decode(record.kind(), &body), Some(record));
            assert_eq!(LogRecord::decode(record.kind(), &body[..body.len() - 1]), None);
            if record.kind() != RecordKind::Entry {
                assert_eq!(LogRecord::decode(record.kind(), &[body.as_slice(), &[0]].concat()), None);
            }
        }
    }

    #[test]
    fn every_valid_body_re_encodes_to_the_same_bytes() {
        for record in every_record() {
            let good = record.encode();
            for bit in 0..good.len() * 8 {
                let mut other = good.clone();
                other[bit / 8] ^= 1 << (bit % 8);
                if let Some(read) = LogRecord::decode(record.kind(), &other) {
                    assert_eq!(read.encode(), other, "{record:?} bit {bit}");
                }
            }
        }
    }
}
