//! The kinds of files in a data directory.

use std::io;
use std::path::{Path, PathBuf};

use elastickv_sys::dir_tree;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FileKind {
    Lock,
    Identity,
    LogIdentity,
    Segment,
    Snapshot,
    IncomingSnapshot,
    StoreLock,
    StoreManifest,
    StoreKeyList,
    StoreTable,
}

use FileKind::*;

impl FileKind {
    pub const ALL: [FileKind; 10] = [
        Lock,
        Identity,
        LogIdentity,
        Segment,
        Snapshot,
        IncomingSnapshot,
        StoreLock,
        StoreManifest,
        StoreKeyList,
        StoreTable,
    ];

    /// The relative probability that a file of this kind is selected.
    pub fn weight(self) -> u32 {
        match self {
            Lock | StoreLock | IncomingSnapshot => 1,
            Identity | LogIdentity => 2,
            Segment | Snapshot | StoreManifest | StoreKeyList | StoreTable => 4,
        }
    }

    /// Determine the kind of a file from its path. Unknown files are an error.
    fn of(path: &Path) -> Option<FileKind> {
        let name = path.file_name()?.to_str()?;
        let parent = path.parent()?.file_name().and_then(|parent| parent.to_str()).unwrap_or_default();
        Some(match (parent, name) {
            ("", "LOCK") => Lock,
            ("", "identity.json") => Identity,
            ("log", "identity") => LogIdentity,
            ("log", name) if name.ends_with(".log") => Segment,
            ("snapshots", name) if name.ends_with(".snap") => Snapshot,
            ("snapshots", name) if name.ends_with(".incoming") => IncomingSnapshot,
            ("state", "lock") => StoreLock,
            ("state", "manifest" | "manifest.tmp") => StoreManifest,
            ("tables", _) => StoreTable,
            ("keys", _) => StoreKeyList,
            _ => return None,
        })
    }
}

/// A file of a node, with its path relative to the data directory.
#[derive(Clone, Debug)]
pub struct NodeFile {
    pub path: PathBuf,
    pub kind: FileKind,
    pub bytes: u64,
}

/// List all files in a data directory, sorted by path.
pub fn node_files(dir: &Path) -> io::Result<Vec<NodeFile>> {
    let mut found = Vec::new();
    for entry in dir_tree::list(dir).map_err(|failed| failed.error)? {
        let path = entry.path.strip_prefix(dir).map_err(io::Error::other)?.to_owned();
        // The store never reads its temporary files.
        if !path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".tmp")) {
            let kind =
                FileKind::of(&path).ok_or_else(|| io::Error::other(format!("unknown file {path:?}")))?;
            found.push(NodeFile { path, kind, bytes: entry.len });
        }
    }
    Ok(found)
}
