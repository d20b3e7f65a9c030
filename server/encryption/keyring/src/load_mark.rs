//! A *load mark* is a record in each part of a data directory. The marks show whether the parts belong together.
//!
//! When the process starts, it generates a random number, the *load token*. It writes the token into three parts: the
//! sidecar, the state store and the Raft log. If some parts were restored from an older copy, the tokens differ, and
//! the node refuses to start.
//!
//! A crash between these writes also leaves different tokens, but the node must start in that case. To distinguish the
//! two cases, one part is written twice: first and last. This *leading part* is the sidecar. If there is no sidecar, it
//! is the store.
//!
//! ```text
//! lead ← starting {token, previous}    others ← token    lead ← settled {token}
//! ```
//!
//! While the leading part is marked *starting*, the other parts may contain the new or the previous token. After a
//! crash in this state, the next process reuses the new token. This is safe because nothing was encrypted yet.
//!
//! The process also writes its highest local epoch (the maximum over all keys) to the store and the log. If the sidecar
//! is lost, this number shows which epochs may already have been used.
//!
//! Each data group has its own token, also without encryption. Its leading part is a file outside the group's directory.

use std::path::PathBuf;

use elastickv_sys::files::SharedFiles;
use elastickv_sys::small_file;
use elastickv_types::{LoadToken, LocalEpoch};

/// Identifies the last process that used a part of the data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoadMark {
    /// The process is starting. The other parts may still contain the previous token.
    Starting { token: LoadToken, previous: Option<LoadToken> },
    /// All parts contain this token.
    Settled { token: LoadToken },
}

impl LoadMark {
    pub fn token(self) -> LoadToken {
        match self {
            LoadMark::Starting { token, .. } | LoadMark::Settled { token } => token,
        }
    }

    pub fn previous(self) -> Option<LoadToken> {
        match self {
            LoadMark::Starting { previous, .. } => previous,
            LoadMark::Settled { .. } => None,
        }
    }

    /// Whether the mark of another part is consistent with this mark. `self` must be the mark of the leading part.
    pub(crate) fn agrees_with(self, other: Option<LoadMark>) -> bool {
        match (self, other.map(LoadMark::token)) {
            (LoadMark::Starting { previous, .. }, None) => previous.is_none(),
            (LoadMark::Settled { .. }, None) => false,
            (_, Some(other)) => other == self.token() || Some(other) == self.previous(),
        }
    }

    /// Returns the mark for a starting process. If the previous process crashed while starting, its mark is reused.
    pub(crate) fn begin(last: Option<LoadMark>, new_token: impl FnOnce() -> LoadToken) -> LoadMark {
        match last {
            Some(unfinished @ LoadMark::Starting { .. }) => unfinished,
            Some(LoadMark::Settled { token }) => {
                LoadMark::Starting { token: new_token(), previous: Some(token) }
            }
            None => LoadMark::Starting { token: new_token(), previous: None },
        }
    }

    pub(crate) fn settled(self) -> LoadMark {
        LoadMark::Settled { token: self.token() }
    }
}

/// What a starting process writes to the store and the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadRecord {
    pub mark: LoadMark,
    /// The highest epoch of the process, over all keys. `None` if the node had no keys yet.
    pub reached: Option<LocalEpoch>,
}

impl From<LoadMark> for LoadRecord {
    fn from(mark: LoadMark) -> Self {
        Self { mark, reached: None }
    }
}

const MAGIC: &[u8; 8] = b"ekv-load";
const WITHOUT_EPOCH: u8 = 1;
const WITH_EPOCH: u8 = 2;
const STARTING: u8 = 1;
const PREVIOUS: u8 = 2;

/// Why bytes are not a valid load mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LoadMarkError {
    #[error("a load mark has {found} bytes, not {}", LoadRecord::BYTES)]
    Length { found: usize },
    #[error("a load mark does not match its checksum")]
    Checksum,
    #[error("a load mark has version {found}, which this build does not support")]
    Version { found: u8 },
    #[error("a load mark is not in canonical form")]
    NotCanonical,
}

/// ```text
/// 0   magic     8    "ekv-load"
/// 8   version   u8   1 without an epoch · 2 with one
/// 9   flags     u8   1 starting · 2 there is a previous token
/// 10  reached   u16  the highest epoch; 0 if there is none
/// 12  checksum  u32  CRC32C of the other 28 bytes
/// 16  token     u64
/// 24  previous  u64  0 if there is none
/// ```
impl LoadRecord {
    pub const BYTES: usize = 32;

    pub fn encode(self) -> [u8; Self::BYTES] {
        let Self { mark, reached } = self;
        let starting = if matches!(mark, LoadMark::Starting { .. }) { STARTING } else { 0 };
        let flags = starting | if mark.previous().is_some() { PREVIOUS } else { 0 };
        let version = if reached.is_some() { WITH_EPOCH } else { WITHOUT_EPOCH };
        let [high, low] = reached.map_or(0, LocalEpoch::get).to_be_bytes();
        let head = [version, flags, high, low];
        let token = mark.token().get().to_be_bytes();
        let previous = mark.previous().map_or(0, LoadToken::get).to_be_bytes();
        let checksum = checksum(&[MAGIC, &head, &token, &previous]).to_be_bytes();
        let mut bytes = [0; Self::BYTES];
        let fields = MAGIC.iter().chain(&head).chain(&checksum).chain(&token).chain(&previous);
        bytes.iter_mut().zip(fields).for_each(|(into, byte)| *into = *byte);
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, LoadMarkError> {
        let encoded: &[u8; Self::BYTES] =
            bytes.try_into().map_err(|_| LoadMarkError::Length { found: bytes.len() })?;
        let (magic, rest) = encoded.split_first_chunk::<8>().ok_or(LoadMarkError::NotCanonical)?;
        let (head, rest) = rest.split_first_chunk::<4>().ok_or(LoadMarkError::NotCanonical)?;
        let (sum, rest) = rest.split_first_chunk::<4>().ok_or(LoadMarkError::NotCanonical)?;
        let (token, rest) = rest.split_first_chunk::<8>().ok_or(LoadMarkError::NotCanonical)?;
        let previous = rest.first_chunk::<8>().ok_or(LoadMarkError::NotCanonical)?;
        if u32::from_be_bytes(*sum) != checksum(&[magic, head, token, previous]) {
            return Err(LoadMarkError::Checksum);
        }
        let [version, flags, high, low] = *head;
        let reached = match version {
            WITHOUT_EPOCH => None,
            WITH_EPOCH => Some(LocalEpoch::new(u16::from_be_bytes([high, low]))),
            found => return Err(LoadMarkError::Version { found }),
        };
        let token = LoadToken::new(u64::from_be_bytes(*token));
        let previous = LoadToken::new(u64::from_be_bytes(*previous));
        let mark = match flags {
            0 => LoadMark::Settled { token },
            STARTING => LoadMark::Starting { token, previous: None },
            _ => LoadMark::Starting { token, previous: Some(previous) },
        };
        let record = Self { mark, reached };
        // Every mark has exactly one valid encoding.
        if record.encode() == *encoded { Ok(record) } else { Err(LoadMarkError::NotCanonical) }
    }
}

fn checksum(parts: &[&[u8]]) -> u32 {
    parts.iter().fold(0, |sum, part| elastickv_crc::crc32c_append(sum, part))
}

/// An error from the store or the log. For I/O errors, the error kind is kept.
pub type DataDirPartError = Box<dyn std::error::Error + Send + Sync>;

/// Access to the load mark of the store or of the log. Other crates implement these parts.
pub trait DataDirPart: Send + Sync {
    /// Returns `None` if the part has no mark yet, or is being rebuilt.
    fn read(&self) -> Result<Option<LoadRecord>, DataDirPartError>;
    /// Makes the record durable.
    fn write(&self, record: LoadRecord) -> Result<(), DataDirPartError>;
}

/// A load mark that is stored in a separate file. The log uses this type.
#[derive(Debug)]
pub struct LoadMarkFile {
    files: SharedFiles,
    path: PathBuf,
}

impl LoadMarkFile {
    pub fn at(files: SharedFiles, path: PathBuf) -> Self {
        Self { files, path }
    }
}

/// Gives two parts a new token. Returns `false`, and writes nothing, if their marks do not match.
pub fn renew_load_marks(
    lead: &dyn DataDirPart,
    other: &dyn DataDirPart,
    new_token: LoadToken,
) -> Result<bool, DataDirPartError> {
    let last = lead.read()?.map(|record| record.mark);
    let found = other.read()?.map(|record| record.mark);
    if !last.map_or(found.is_none(), |last| last.agrees_with(found)) {
        return Ok(false);
    }
    let mark = LoadMark::begin(last, || new_token);
    lead.write(mark.into())?;
    other.write(mark.settled().into())?;
    lead.write(mark.settled().into())?;
    Ok(true)
}

impl DataDirPart for LoadMarkFile {
    fn read(&self) -> Result<Option<LoadRecord>, DataDirPartError> {
        small_file::read(&self.path, |path| {
            if !self.files.exists(path)? {
                return Ok(None);
            }
            let bytes = self.files.read(path, LoadRecord::BYTES as u64)?;
            Ok(Some(LoadRecord::decode(&bytes)?))
        })
    }

    fn write(&self, record: LoadRecord) -> Result<(), DataDirPartError> {
        Ok(small_file::replace(&*self.files, &self.path, &record.encode())?)
    }
}

/// The parts of a data directory whose load marks do not match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum MismatchedParts {
    #[display("the sidecar names another start than store and log")]
    Sidecar,
    #[display("the state store names another start than sidecar and log")]
    Store,
    #[display("the log names another start than the sidecar, or none")]
    Log,
    #[display("state store and log name different starts")]
    StoreAndLog,
    #[display("sidecar, state store and log name different starts")]
    All,
}
