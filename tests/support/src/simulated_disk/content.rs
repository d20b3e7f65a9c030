//! The content of one file, and its possible states after a power failure.

use std::collections::BTreeSet;

/// The index of the variant in which all changes have reached the disk. This index applies to contents and to names.
pub(super) const COMPLETE: usize = 1;

/// The number of bytes that a disk writes atomically.
const SECTOR: usize = 512;
const MAX_SECTORS: usize = 16;

#[derive(Clone, Debug)]
pub(super) enum ContentChange {
    Write { offset: usize, bytes: Vec<u8> },
    SetLen(usize),
}

impl ContentChange {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            ContentChange::SetLen(len) => content.resize(*len, 0),
            ContentChange::Write { offset, bytes } => {
                let end = offset + bytes.len();
                content.resize(content.len().max(end), 0);
                content.splice(*offset..end, bytes.iter().copied());
            }
        }
    }

    /// Returns the partial forms of this change that a power failure may leave on the disk.
    fn torn(&self) -> Vec<ContentChange> {
        let ContentChange::Write { offset, bytes } = self else { return Vec::new() };
        let mut cuts = BTreeSet::from([1, bytes.len() / 2, bytes.len().saturating_sub(1)]);
        cuts.extend((SECTOR..bytes.len()).step_by(SECTOR).take(MAX_SECTORS));
        let cut = |len: usize| bytes.get(..len).filter(|part| !part.is_empty() && part.len() < bytes.len());
        let parts = cuts.into_iter().filter_map(cut).map(<[u8]>::to_vec);
        parts
            .chain([vec![0; bytes.len()]])
            .map(|bytes| ContentChange::Write { offset: *offset, bytes })
            .collect()
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct FileContent {
    pub durable: Vec<u8>,
    pub unsynced: Vec<ContentChange>,
}

impl FileContent {
    pub fn sync(&mut self) {
        for change in std::mem::take(&mut self.unsynced) {
            change.apply(&mut self.durable);
        }
    }

    /// Returns the possible contents after a power failure. The synced content comes first. The content with all
    /// changes is at index [`COMPLETE`]. All other contents follow.
    pub fn variants(&self) -> Vec<Vec<u8>> {
        if self.unsynced.is_empty() {
            return vec![self.durable.clone()];
        }
        let mut complete = self.clone();
        complete.sync();
        let mut found = vec![self.durable.clone(), complete.durable];
        let mut add = |content: Vec<u8>| {
            if !found.contains(&content) {
                found.push(content);
            }
        };
        let mut so_far = self.durable.clone();
        for change in &self.unsynced {
            for torn in change.torn() {
                let mut content = so_far.clone();
                torn.apply(&mut content);
                add(content);
            }
            let mut alone = self.durable.clone();
            change.apply(&mut alone);
            add(alone);
            change.apply(&mut so_far);
            add(so_far.clone());
        }
        found
    }
}
