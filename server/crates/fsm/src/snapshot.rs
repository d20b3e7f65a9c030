//! Snapshot files.
//!
//! ```text
//! header v1   "EKVTHLC1" ‖ ceiling_ms u64                            if the group has no raft cutover
//! header v2   "EKVTHLC2" ‖ len u16 ‖ ceiling_ms u64 ‖ raft cutover u64 ‖ later fields up to len (16..=1024)
//! section     tag u8 ‖ length u64 ‖ bytes ‖ crc32c u32 (over tag, length and bytes)
//! sections    01 state (first, once) · then in this order any number of 03 requests · 04 ended transactions ·
//!             05 locks · 02 rows · ff end (last, once)
//! requests    request id 16 ‖ commit_ts u64 ‖ index u64, repeated; ids ascending over all sections
//! ended       start_ts u64 ‖ kind u8 ‖ commit_ts u64 ‖ index u64, repeated; kind 00 rolled back (numbers zero) ·
//!             01 committed; start_ts ascending over all sections
//! locks       like rows
//! rows        key length u32 ‖ key ‖ value length u32 ‖ value, repeated; keys ascending over all sections
//! end         rows u64 ‖ sections u64 (including the end section)
//! ```
//!
//! Rows have the same form as in the store. If a file does not match this format, the reader fails and
//! reports the position.

mod read;
mod write;

use bytes::Bytes;
use elastickv_types::{GroupId, LogId, LogIndex, Term, Timestamp};
use prost::Message;

use crate::command::UnixMillis;
use crate::decode_fields::{self, DecodeError, FieldReader};
use crate::keyspaces::Generation;
use crate::perform::{AppliedState, MembershipRecord};
use crate::state::GroupState;

pub use read::{SnapshotReader, SnapshotRows, SnapshotSection, read_snapshot_head};
pub use write::SnapshotWriter;

pub(crate) const MAGIC_V1: &[u8; 8] = b"EKVTHLC1";
pub(crate) const MAGIC_V2: &[u8; 8] = b"EKVTHLC2";
/// The allowed length of the fields in a v2 header.
pub(crate) const HEADER_V2_LEN: std::ops::RangeInclusive<u16> = 16..=1024;
pub(crate) const TAG_STATE: u8 = 0x01;
pub(crate) const TAG_ROWS: u8 = 0x02;
pub(crate) const TAG_REQUESTS: u8 = 0x03;
pub(crate) const TAG_TRANSACTIONS: u8 = 0x04;
pub(crate) const TAG_LOCKS: u8 = 0x05;
pub(crate) const TAG_END: u8 = 0xff;
/// Size of a section's tag, length and checksum.
pub(crate) const FRAME_BYTES: u64 = 1 + 8 + 4;
/// The size of a transaction outcome: its kind, a commit timestamp and an index.
pub(crate) const OUTCOME_BYTES: usize = 17;
/// A section of requests, transactions, locks or rows ends when it reaches this size.
pub(crate) const SECTION_BYTES: usize = 1 << 20;
/// The maximum length of a section. It is large enough for the largest row.
pub(crate) const MAX_SECTION_LEN: u64 = 32 << 20;

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("the snapshot {file}: {error}")]
    Io { file: String, error: std::io::Error },
    #[error("the snapshot {file} starts with {found:02x?}, which is not a header that this build supports")]
    HeaderUnknownMagic { file: String, found: [u8; 8] },
    #[error("the snapshot {file} is damaged at byte {offset}: {reason}")]
    Damaged { file: String, offset: u64, reason: String },
    #[error("the snapshot {file} belongs to group {found}, not to group {expected}")]
    OtherGroup { file: String, found: u64, expected: GroupId },
}

/// The content of a snapshot except its rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotHead {
    pub group: GroupId,
    pub applied: AppliedState,
    pub membership: MembershipRecord,
    /// The minimum version of the key table that is needed to decrypt the rows.
    pub keyring_version: Option<LogIndex>,
}

/// Statistics of a complete snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotSummary {
    pub rows: u64,
    pub bytes: u64,
    pub crc32c: u32,
}

mod wire {
    use bytes::Bytes;

    /// The tag of the last field in [`Head`].
    pub const RECORDS: u8 = 15;

    #[derive(Clone, PartialEq, Eq, prost::Message)]
    #[prost(skip_debug)]
    pub struct Head {
        #[prost(uint64, tag = "1")]
        pub group_id: u64,
        /// The log index of the last change to the key table, or zero if the table has never changed.
        #[prost(uint64, tag = "2")]
        pub keyring_version: u64,
        #[prost(uint64, optional, tag = "3")]
        pub last_term: Option<u64>,
        #[prost(uint64, optional, tag = "4")]
        pub last_index: Option<u64>,
        #[prost(fixed64, tag = "5")]
        pub last_commit_ts: u64,
        #[prost(uint64, optional, tag = "6")]
        pub membership_term: Option<u64>,
        #[prost(uint64, optional, tag = "7")]
        pub membership_index: Option<u64>,
        #[prost(bytes = "bytes", tag = "8")]
        pub membership: Bytes,
        #[prost(fixed64, repeated, tag = "9")]
        pub admitted: Vec<u64>,
        #[prost(fixed64, tag = "10")]
        pub ceiling: u64,
        #[prost(fixed64, tag = "11")]
        pub oldest: u64,
        #[prost(uint64, optional, tag = "12")]
        pub horizon_ms: Option<u64>,
        #[prost(fixed64, optional, tag = "13")]
        pub over_horizon: Option<u64>,
        /// The encryption state, as records of the store.
        #[prost(message, repeated, tag = "15")]
        pub records: Vec<StateRecord>,
    }

    #[derive(Clone, PartialEq, Eq, prost::Message)]
    #[prost(skip_debug)]
    pub struct StateRecord {
        #[prost(bytes = "bytes", tag = "1")]
        pub key: Bytes,
        #[prost(bytes = "bytes", tag = "2")]
        pub value: Bytes,
    }
}

fn split(id: Option<LogId>) -> (Option<u64>, Option<u64>) {
    (id.map(|id| id.term.get()), id.map(|id| id.index.get()))
}

fn join(term: Option<u64>, index: Option<u64>) -> Option<LogId> {
    Some(LogId::new(Term::new(term?), LogIndex::new(index?)))
}

impl SnapshotHead {
    fn encode(&self) -> Vec<u8> {
        let (last_term, last_index) = split(self.applied.last);
        let (membership_term, membership_index) = split(self.membership.id);
        let records = self.applied.state.records();
        wire::Head {
            group_id: self.group.get(),
            keyring_version: self.keyring_version.map_or(0, LogIndex::get),
            last_term,
            last_index,
            last_commit_ts: self.applied.state.last_commit_ts.get(),
            ceiling: self.applied.state.ceiling.get(),
            oldest: self.applied.state.oldest.get(),
            horizon_ms: self.applied.state.horizon.map(UnixMillis::get),
            over_horizon: self.applied.state.transaction_horizon.map(Timestamp::get),
            membership_term,
            membership_index,
            membership: self.membership.body.clone(),
            admitted: self.membership.admitted.iter().map(|id| id.get()).collect(),
            records: records.map(|(key, value)| wire::StateRecord { key, value }).collect(),
        }
        .encode_to_vec()
    }

    /// Decodes the state section. A snapshot has no generation number. The receiving replica chooses that number.
    fn decode(raw: &Bytes) -> Result<Self, String> {
        // There can be very many records, so they are decoded one at a time.
        let (fields, records) = decode_fields::split_list(raw, wire::RECORDS).map_err(decode_error)?;
        let head: wire::Head = decode_fields::read(fields).map_err(decode_error)?;
        let group = GroupId::from_u64(head.group_id).ok_or("it has group id 0")?;
        let membership = join(head.membership_term, head.membership_index);
        let records = FieldReader::new(&records);
        records.check_list(wire::RECORDS, split_record).map_err(decode_error)?;
        let records = records.parts(wire::RECORDS).flat_map(split_record);
        let records =
            records.map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        let mut state = GroupState::from_records(group, records).map_err(|error| error.to_string())?;
        state.last_commit_ts = Timestamp::from_u64(head.last_commit_ts);
        state.ceiling = Timestamp::from_u64(head.ceiling);
        state.oldest = Timestamp::from_u64(head.oldest);
        state.horizon = head.horizon_ms.map(UnixMillis::new);
        state.transaction_horizon = head.over_horizon.map(Timestamp::from_u64);
        state.membership = membership;
        let last = join(head.last_term, head.last_index);
        let admitted = crate::perform::admitted_from_wire(&head.admitted).ok_or("it contains node id 0")?;
        // Copy the bytes, because a slice would keep the whole section in memory.
        let body = Bytes::copy_from_slice(&head.membership);
        Ok(Self {
            group,
            applied: AppliedState { last, generation: Generation::FIRST, state },
            membership: MembershipRecord { id: membership, body, admitted },
            keyring_version: (head.keyring_version != 0).then_some(LogIndex::new(head.keyring_version)),
        })
    }
}

fn split_record(record: &[u8]) -> Result<(&[u8], &[u8]), DecodeError> {
    let mut reader = FieldReader::new(record);
    let pair = reader.part(1)?.zip(reader.part(2)?).ok_or("a record has no key or no value")?;
    reader.end()?;
    Ok(pair)
}

fn decode_error(error: DecodeError) -> String {
    match error {
        DecodeError::Malformed(reason) => format!("the state cannot be decoded: {reason}"),
        DecodeError::Unknown => "the state has a field that this build does not support".to_owned(),
        DecodeError::Invalid(reason) => reason.to_owned(),
    }
}

#[cfg(test)]
mod tests;
