//! The kinds of files in a data directory.

use std::io;
use std::path::{Path, PathBuf};

use elastickv_sys::dir_tree;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FileKind {
    Lock,
    Ballast,
    Identity,
    IdentityCopy,
    Sidecar,
    SidecarCopy,
    KeyHints,
    KeyHintsCopy,
    LoadMark,
    LoadMarkCopy,
    Replica,
    ReplicaCopy,
    LogIdentity,
    Segment,
    LogEnd,
    Snapshot,
    IncomingSnapshot,
    StoreLock,
    StoreManifest,
    StoreKeyList,
    StoreTable,
    StoreValue,
    /// Unfinished files, and those of a repair.
    Temporary,
}

use FileKind::*;

impl FileKind {
    pub const ALL: [FileKind; 23] = [
        Lock,
        Ballast,
        Identity,
        IdentityCopy,
        Sidecar,
        SidecarCopy,
        KeyHints,
        KeyHintsCopy,
        LoadMark,
        LoadMarkCopy,
        Replica,
        ReplicaCopy,
        LogIdentity,
        Segment,
        LogEnd,
        Snapshot,
        IncomingSnapshot,
        StoreLock,
        StoreManifest,
        StoreKeyList,
        StoreTable,
        StoreValue,
        Temporary,
    ];

    pub fn is_temporary(self) -> bool {
        matches!(self, IncomingSnapshot | Temporary)
    }

    /// Determine the kind of a file from its path. Unknown files are an error.
    fn of(path: &Path) -> Option<FileKind> {
        let name = path.file_name()?.to_str()?;
        let parent = path.parent()?.file_name().and_then(|parent| parent.to_str()).unwrap_or_default();
        Some(match (parent, name) {
            _ if [".aside", "/state.new/"].iter().any(|part| path.to_string_lossy().contains(part)) => {
                Temporary
            }
            _ if [".tmp", ".new", ".damaged", ".differing"].iter().any(|ending| name.ends_with(ending)) => {
                Temporary
            }
            ("log.tmp" | "log.new" | "log.old", _) | ("log", "lost.log") => Temporary,
            ("", "LOCK") => Lock,
            ("", "ballast") => Ballast,
            ("", "identity.json") => Identity,
            ("", "identity.json.copy") => IdentityCopy,
            ("", "key-hints.json") => KeyHints,
            ("", "key-hints.json.copy") => KeyHintsCopy,
            ("encryption", "keys.json") => Sidecar,
            ("encryption", "keys.json.copy") => SidecarCopy,
            (_, "log-load.copy") => LoadMarkCopy,
            ("load-marks", name) if name.ends_with(".copy") => LoadMarkCopy,
            (_, "log-load") | ("load-marks", _) => LoadMark,
            (_, "replica") => Replica,
            (_, "replica.copy") => ReplicaCopy,
            ("log", "identity") => LogIdentity,
            ("log", name) if name.ends_with(".log") => Segment,
            (_, "log.end") => LogEnd,
            ("snapshots", name) if name.ends_with(".snap") || name.ends_with(".head") => Snapshot,
            ("snapshots", name) if name.ends_with(".incoming") || name.ends_with(".streamed") => {
                IncomingSnapshot
            }
            ("state", "lock") => StoreLock,
            ("state", "manifest") => StoreManifest,
            ("tables", _) => StoreTable,
            ("keys", _) => StoreKeyList,
            ("large", _) => StoreValue,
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
        let kind = FileKind::of(&path).ok_or_else(|| io::Error::other(format!("unknown file {path:?}")))?;
        found.push(NodeFile { path, kind, bytes: entry.len });
    }
    Ok(found)
}
