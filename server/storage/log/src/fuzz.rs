//! Fuzz target: opens a log whose segment holds arbitrary bytes.

use std::path::Path;
use std::sync::Arc;

use elastickv_sys::files::SharedFiles;
use elastickv_test_support::memory_files::MemoryFiles;
use elastickv_types::{GroupId, LogId, LogIndex};

use crate::format::{HEADER_BYTES, SegmentHeader, Seq, identity};
use crate::index::EntrySlot;
use crate::read::ReadBatch;
use crate::recovery::{LogDir, recover};
use crate::segment::file_name;
use crate::{LogEntry, LogError, LogOptions, Vote};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogContents {
    pub entries: Vec<LogEntry>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
}

impl LogContents {
    /// Opens a log without its writer thread and reads all of it.
    pub(crate) fn read(files: SharedFiles, dir: &Path, group: GroupId) -> Result<Self, LogError> {
        let log_dir = LogDir { files, dir: dir.to_owned(), group };
        let recovered = recover(&log_dir, &LogOptions::default())?;
        let (index, position) = (recovered.index, recovered.position);
        let segments = || position.finished.iter().chain([&position.current]).map(|used| &used.segment);
        let mut entries = Vec::new();
        for at in (index.first_index().get()..index.next_index().get()).map(LogIndex::new) {
            let (Some(id), Some(EntrySlot::Written(location))) = (index.id_at(at), index.slot(at)) else {
                return Err(LogError::MissingLocation { index: at });
            };
            let segment = segments().find(|segment| segment.seq == location.seq);
            let segment = segment.ok_or(LogError::MissingLocation { index: at })?;
            ReadBatch::new(Arc::clone(segment), id, location).read(&mut entries)?;
        }
        let metadata = position.metadata;
        let committed = metadata.committed.filter(|id| index.holds(*id));
        Ok(Self { entries, purged: index.purged(), last: index.last(), vote: metadata.vote, committed })
    }
}

/// Opens a log whose only segment holds `data`. Opening must return without a panic. If it succeeds, opening
/// again must give the same content.
pub fn segment(data: &[u8]) {
    let dir = Path::new("/log");
    let claimed =
        data.first_chunk::<{ HEADER_BYTES as usize }>().and_then(|bytes| SegmentHeader::decode(bytes).ok());
    let group = claimed.map_or(GroupId::CONTROL, |header| header.group);
    let seq = claimed.map_or(Seq::FIRST, |header| header.seq);
    let files = MemoryFiles::shared();
    files.put(&dir.join("identity"), identity::encode(group));
    files.put(&dir.join(file_name(seq)), data.to_vec());
    if let Ok(first) = LogContents::read(files.clone(), dir, group) {
        let second = LogContents::read(files.clone(), dir, group);
        assert_eq!(Ok(first), second, "the content differs after reopening");
    }
    let (largest_read, file_len) = (files.largest_read(), data.len().max(HEADER_BYTES as usize));
    assert!(largest_read <= file_len, "a read of {largest_read} bytes, but the file has {file_len}");
}
