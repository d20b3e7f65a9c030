//! Snapshot files.
//!
//! ```text
//! header v1   "EKVTHLC1" ‖ ceiling_ms u64                            if the group has no raft cutover
//! header v2   "EKVTHLC2" ‖ len u16 ‖ ceiling_ms u64 ‖ raft cutover u64 ‖ later fields up to len (16..=1024)
//! section     tag u8 ‖ length u64 ‖ bytes ‖ crc32c u32 (over tag, length and bytes)
//! sections    01 state (first, once) · then in this order any number of 03 requests · 04 ended transactions ·
//!             05 locks · 02 rows · ff end (last, once)
//! state       cluster version u32 ‖ the encoded state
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

use bytes::{Bytes, BytesMut};
use elastickv_types::{GroupId, LogIndex};
use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::encoding::list::{self, ListReader, encoded_list};
use crate::keyspaces::Generation;
use crate::perform::{AppliedState, MembershipRecord};
use crate::state::UnsupportedVersion;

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
/// May follow the counts in the end section.
const OMITS_ROWS: u8 = 1;
/// Size of a section's tag, length and checksum.
pub(crate) const FRAME_BYTES: u64 = 1 + 8 + 4;
/// The size of a transaction outcome: its kind, a commit timestamp and an index.
pub(crate) const OUTCOME_BYTES: usize = 17;
/// A section of requests, transactions, locks or rows ends when it reaches this size.
pub(crate) const SECTION_BYTES: usize = 1 << 20;
/// The maximum length of a section. It is large enough for the largest row.
pub(crate) const MAX_SECTION_LEN: u64 = 32 << 20;

#[derive(Debug, thiserror::Error)]
pub enum SnapshotFileError {
    #[error("the snapshot {file}: {error}")]
    Io { file: String, error: std::io::Error },
    #[error("the snapshot {file} starts with {found:02x?}, which is not a header that this build supports")]
    HeaderUnknownMagic { file: String, found: [u8; 8] },
    #[error("the snapshot {file} needs a newer build: this build {error}")]
    Unsupported { file: String, error: UnsupportedVersion },
    #[error("the snapshot {file} is damaged at byte {offset}: {reason}")]
    Damaged { file: String, offset: u64, reason: String },
    #[error("the snapshot {file} belongs to group {found}, not to group {expected}")]
    OtherGroup { file: String, found: u64, expected: GroupId },
}

/// The content of a snapshot except its rows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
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

/// The keys and values of the records. There can be very many, so they are decoded one at a time.
struct RecordList(Bytes);

encoded_list!(RecordList, read_record);

fn read_record<'a>(list: &mut ListReader<'a>) -> Option<(&'a [u8], &'a [u8])> {
    Some((list.bytes()?, list.bytes()?))
}

impl SnapshotHead {
    fn encode(&self) -> Bytes {
        let mut records = BytesMut::new();
        for (key, value) in self.applied.state.records() {
            list::put_bytes(&key, &mut records);
            list::put_bytes(&value, &mut records);
        }
        encoding::encode(&(self, RecordList(records.freeze())))
    }

    fn decode(raw: &Bytes) -> Result<Self, String> {
        let (mut head, records): (Self, RecordList) =
            encoding::decode_shared(raw).map_err(|error| format!("the state cannot be decoded: {error}"))?;
        let records = list::items(&records.0, read_record);
        let records = records.map(|(key, value)| (raw.slice_ref(key), raw.slice_ref(value)));
        let state = head.applied.state.with_records(head.group, records);
        head.applied.state = state.map_err(|error| error.to_string())?;
        head.applied.state.membership = head.membership.id;
        // The receiving replica chooses its own generation.
        head.applied.generation = Generation::FIRST;
        // A data group reports version zero until its node has keys.
        head.keyring_version.take_if(|version| version.get() == 0);
        Ok(head)
    }
}

#[cfg(test)]
mod tests;
