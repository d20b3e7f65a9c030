//! The progress of this node in a rewrite job. It is stored in two records, which `docs/internals/formats/jobs.md` describes.
//!
//! Each record is written in the same batch as the rows that it describes. A record is ignored if it belongs to another
//! generation of rows or to another job.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use elastickv_engine::View;
use elastickv_fsm::{Generation, GroupKeyspaces, PerformError};
use elastickv_mvcc::rewrite::RowAmount;
use elastickv_types::{KeyId, OperationId};

pub const RECORD: &[u8] = b"rewrite";
pub const ENCRYPTED_ONLY: &[u8] = b"encrypted-only";
const VERSION: u8 = 1;
const FIXED_BYTES: usize = 70;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RewritePhase {
    Rows,
    Locks,
    /// All rows are encrypted. Their old bytes are being removed from the files.
    Erasing,
    Done {
        /// Whether the log contains no plaintext command.
        log_encrypted: bool,
    },
}

impl RewritePhase {
    fn as_u8(self) -> u8 {
        match self {
            RewritePhase::Rows => 1,
            RewritePhase::Locks => 2,
            RewritePhase::Erasing => 3,
            RewritePhase::Done { log_encrypted: true } => 4,
            RewritePhase::Done { log_encrypted: false } => 5,
        }
    }

    fn from_u8(raw: u8) -> Option<Self> {
        let done = |log_encrypted| Self::Done { log_encrypted };
        [Self::Rows, Self::Locks, Self::Erasing, done(true), done(false)]
            .into_iter()
            .find(|phase| phase.as_u8() == raw)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RewriteProgress {
    pub job: OperationId,
    pub generation: Generation,
    /// The key that was active when the rewrite began. After a key rotation, the rows before `position` may still use
    /// this older key.
    pub under: KeyId,
    pub phase: RewritePhase,
    /// The amount of work when the rewrite began.
    pub total: RowAmount,
    pub done: RowAmount,
    /// The number of rows that were skipped because they cannot be decrypted.
    pub undecryptable: u64,
    pub position: Option<Bytes>,
}

impl RewriteProgress {
    pub fn new(job: OperationId, generation: Generation, under: KeyId, total: RowAmount) -> Self {
        let (phase, done) = (RewritePhase::Rows, RowAmount::default());
        Self { job, generation, under, phase, total, done, undecryptable: 0, position: None }
    }

    pub fn encode(&self) -> Bytes {
        let position = self.position.as_deref().unwrap_or_default();
        let mut out = BytesMut::with_capacity(FIXED_BYTES + position.len());
        out.put_u8(VERSION);
        out.put_slice(self.job.as_bytes());
        out.put_u64(self.generation.get());
        out.put_u32(self.under.get());
        out.put_u8(self.phase.as_u8());
        for amount in [self.total, self.done] {
            out.put_u64(amount.rows);
            out.put_u64(amount.bytes);
        }
        out.put_u64(self.undecryptable);
        out.put_slice(position);
        out.freeze()
    }

    pub fn decode(mut raw: Bytes) -> Result<Self, &'static str> {
        if raw.len() < FIXED_BYTES {
            return Err("it is too short");
        }
        if raw.get_u8() != VERSION {
            return Err("this build does not support its version");
        }
        let job = OperationId::from_slice(&raw.split_to(16)).ok_or("its job id is invalid")?;
        let generation = Generation::from_u64(raw.get_u64());
        let under = KeyId::from_u32(raw.get_u32()).ok_or("its key id is invalid")?;
        let phase = RewritePhase::from_u8(raw.get_u8()).ok_or("this build does not support its phase")?;
        let mut amount = || RowAmount { rows: raw.get_u64(), bytes: raw.get_u64() };
        let (total, done) = (amount(), amount());
        let undecryptable = raw.get_u64();
        let position = (!raw.is_empty()).then_some(raw);
        Ok(Self { job, generation, under, phase, total, done, undecryptable, position })
    }

    /// Reads the stored progress. `None` if it belongs to another generation.
    pub fn read(
        view: &dyn View,
        keyspaces: &GroupKeyspaces,
        generation: Generation,
    ) -> Result<Option<Self>, PerformError> {
        let Some(raw) = view.get(keyspaces.meta(), RECORD)? else { return Ok(None) };
        let read = Self::decode(raw)
            .map_err(|reason| PerformError::Record { record: "rewrite", reason: reason.to_owned() })?;
        Ok(Some(read).filter(|read| read.generation == generation))
    }
}

pub fn encrypted_only(generation: Generation) -> Bytes {
    let mut out = BytesMut::with_capacity(9);
    out.put_u8(VERSION);
    out.put_u64(generation.get());
    out.freeze()
}

/// Whether all rows of this generation are known to be encrypted.
pub fn read_encrypted_only(
    view: &dyn View,
    keyspaces: &GroupKeyspaces,
    generation: Generation,
) -> Result<bool, PerformError> {
    match view.get(keyspaces.meta(), ENCRYPTED_ONLY)? {
        None => Ok(false),
        Some(raw) if raw.len() == 9 && raw.first() == Some(&VERSION) => Ok(raw == encrypted_only(generation)),
        Some(_) => Err(PerformError::Record {
            record: "encrypted-only",
            reason: "this build does not support it".to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../../../../../docs/internals/formats/jobs.md");

    fn documented(name: &str) -> Bytes {
        let block = PAGE.split("```").find_map(|block| block.strip_prefix(&format!("hex {name}\n")));
        let digits: String = block.expect("the page has this example").split_whitespace().collect();
        hex::decode(digits).unwrap().into()
    }

    fn sample() -> RewriteProgress {
        RewriteProgress {
            job: OperationId::from_bytes(
                *b"\x01\x91\xf2\xa4\x00\x00\x70\x00\x80\x00\x00\x00\x00\x00\x00\x07",
            ),
            generation: Generation::from_u64(3),
            under: KeyId::from_u32(9).unwrap(),
            phase: RewritePhase::Rows,
            total: RowAmount { rows: 300, bytes: 90_000 },
            done: RowAmount { rows: 200, bytes: 60_000 },
            undecryptable: 1,
            position: Some(Bytes::from_static(b"user:17\x00\x01\xff\xff\xff\xff\xff\xff\xff\xf8")),
        }
    }

    #[test]
    fn the_records_match_their_documentation() {
        assert_eq!(hex::encode(sample().encode()), hex::encode(documented("rewrite")));
        assert_eq!(RewriteProgress::decode(documented("rewrite")), Ok(sample()));
        assert_eq!(encrypted_only(Generation::from_u64(3)), documented("encrypted-only"));
        let fresh = RewriteProgress {
            position: None,
            phase: RewritePhase::Done { log_encrypted: false },
            ..sample()
        };
        assert_eq!(RewriteProgress::decode(fresh.encode()), Ok(fresh));
    }

    #[test]
    fn invalid_records_are_rejected() {
        let with = |at: usize, byte: u8| {
            let mut raw = sample().encode().to_vec();
            raw[at] = byte;
            RewriteProgress::decode(raw.into())
        };
        assert!(with(0, 2).is_err() && with(28, 0).is_err() && with(29, 0).is_err() && with(29, 6).is_err());
        assert!(RewriteProgress::decode(sample().encode().slice(..FIXED_BYTES - 1)).is_err());
    }
}
