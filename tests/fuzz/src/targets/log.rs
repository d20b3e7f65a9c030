//! Segments of the Raft log (docs/internals/formats/raft-log.md).

use std::path::Path;

use elastickv_log::{Log, LogEntry, LogOptions};
use elastickv_test_support::memory_files::MemoryFiles;
use elastickv_types::{GroupId, LogId, LogIndex, Term};

use super::{COSTLY_BYTES, target};
use crate::{FuzzTarget, MemoryLimit};

/// The fixed part of the limit is high because the log allocates its own read buffers.
const MEMORY: MemoryLimit = MemoryLimit { factor: 16, fixed: 256 << 10 };

pub const SEGMENT: FuzzTarget =
    target("log-segment", elastickv_log::fuzz::segment, segments, costly_segments, MEMORY);

fn segments() -> Vec<Vec<u8>> {
    write_segments(2048, (0..8).map(|at| entry(1, at, at as usize * 9)).collect())
}

/// Segments with many empty entries. Each entry has a different term.
fn costly_segments() -> Vec<Vec<u8>> {
    let entries = |count: usize| (0..count as u64).map(|at| entry(at, at, 0)).collect();
    [COSTLY_BYTES / 48 - 8, 514].map(|count| write_segments(COSTLY_BYTES as u64, entries(count))).concat()
}

fn entry(term: u64, at: u64, len: usize) -> LogEntry {
    LogEntry::new(LogId::new(Term::new(term), LogIndex::new(at)), vec![at as u8; len])
}

/// Writes these entries to a log and returns its segments.
fn write_segments(bytes: u64, entries: Vec<LogEntry>) -> Vec<Vec<u8>> {
    let files = MemoryFiles::shared();
    let options =
        LogOptions { first_segment_bytes: bytes, max_segment_bytes: bytes, ..LogOptions::default() };
    let log = Log::open(files.clone(), Path::new("/seed"), GroupId::CONTROL, options).expect("the log opens");
    let (appended, wait) = std::sync::mpsc::channel();
    drop(log.append(entries, Box::new(move |done| drop(appended.send(done)))));
    drop(wait.recv());
    drop(log.close());
    let segments = files.paths().into_iter().filter(|path| path.extension().is_some_and(|end| end == "log"));
    segments.filter_map(|path| files.get(&path)).collect()
}
