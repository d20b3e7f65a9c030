//! Modify a random file in a random way. A seed makes the choices repeatable.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use elastickv_tests::data_files::FileKind::*;
use elastickv_tests::data_files::{FileKind, NodeFile, node_files};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};

const PAGE_BYTES: usize = 4096;
const MIN_LARGE_FILE_BYTES: u64 = 1 << 20;
/// Attempts to find a modification that changes a file.
const MAX_ATTEMPTS: usize = 20;

/// The kinds of files in the templates, and the relative probability that each is selected.
pub const WEIGHTS: [(FileKind, u32); 12] = [
    (Lock, 1),
    (Identity, 2),
    (IdentityCopy, 1),
    (LogIdentity, 2),
    (Segment, 4),
    (LogEnd, 1),
    (Snapshot, 4),
    (IncomingSnapshot, 1),
    (StoreLock, 1),
    (StoreManifest, 4),
    (StoreKeyList, 4),
    (StoreTable, 4),
];

/// Files that a running node reads, mostly tables.
const READ_WHILE_RUNNING: [FileKind; 6] =
    [StoreTable, StoreTable, StoreTable, StoreManifest, Segment, Snapshot];

#[derive(Debug)]
enum Modification {
    FlipBit { at: usize, bit: u8 },
    Overwrite { at: usize, bytes: usize },
    Truncate { to: usize },
    Extend { by: usize },
    ZeroPage { at: usize },
    Delete,
    Swap { with: PathBuf },
    RestoreOlder { from: PathBuf },
}

use Modification::*;

#[derive(Debug)]
pub struct FileDamage {
    pub file: NodeFile,
    modification: Modification,
}

impl FileDamage {
    /// All modified files, relative to the data directory.
    pub fn files(&self) -> Vec<&Path> {
        match &self.modification {
            Swap { with } => vec![&self.file.path, with],
            _ => vec![&self.file.path],
        }
    }

    /// Applies the modification. `before` is the content of the file before the modification. Returns whether the
    /// content has changed.
    fn apply(&self, random: &mut StdRng, dir: &Path, before: &[u8]) -> io::Result<bool> {
        let path = dir.join(&self.file.path);
        let open = || File::options().write(true).open(&path);
        let write_at = |at: usize, bytes: &[u8]| open()?.write_all_at(bytes, at as u64);
        match &self.modification {
            FlipBit { at, bit } => write_at(*at, &[before[*at] ^ (1 << bit)])?,
            Overwrite { at, bytes } => {
                let mut garbage = vec![0; (before.len() - at).min(*bytes)];
                random.fill_bytes(&mut garbage);
                // At least the first byte must change.
                garbage[0] = before[*at].wrapping_add(random.random_range(1..=255));
                write_at(*at, &garbage)?;
            }
            Truncate { to } => open()?.set_len(*to as u64)?,
            Extend { by } => {
                let mut garbage = vec![0; *by];
                random.fill_bytes(&mut garbage);
                write_at(before.len(), &garbage)?;
            }
            ZeroPage { at } => {
                let page = &before[*at..before.len().min(at + PAGE_BYTES)];
                if page.iter().all(|byte| *byte == 0) {
                    return Ok(false);
                }
                write_at(*at, &vec![0; page.len()])?;
            }
            Delete => fs::remove_file(&path)?,
            Swap { with } if fs::read(dir.join(with))? == before => return Ok(false),
            Swap { with } => {
                let (other, aside) = (dir.join(with), dir.join(".aside"));
                fs::rename(&path, &aside)?;
                fs::rename(&other, &path)?;
                fs::rename(&aside, &other)?;
            }
            RestoreOlder { from } if fs::read(from)? == before => return Ok(false),
            RestoreOlder { from } => drop(fs::copy(from, &path)?),
        }
        Ok(true)
    }
}

/// Modify a random file in the data directory `dir`. `older` is an older copy of the directory.
pub fn corrupt_file(random: &mut StdRng, number: usize, dir: &Path, older: &Path) -> Result<FileDamage> {
    let files = node_files(dir)?;
    let of_kind = |kind: FileKind| files.iter().filter(|file| file.kind == kind).collect::<Vec<_>>();
    let kinds: Vec<_> = WEIGHTS.iter().filter(|(kind, _)| !of_kind(*kind).is_empty()).collect();
    for _ in 0..MAX_ATTEMPTS {
        // The first cases cover each kind of file once. Later cases select a kind at random, by weight.
        let kind = match WEIGHTS.get(number).filter(|kind| kinds.contains(kind)) {
            Some((kind, _)) => kind,
            None => &kinds.choose_weighted(random, |(_, weight)| *weight)?.0,
        };
        let file = *of_kind(*kind).choose(random).context("no file")?;
        let before = fs::read(dir.join(&file.path))?;
        let from = older.join(&file.path);
        let modification = match random.random_range(0..9) {
            0..=3 if !before.is_empty() => in_place(random, &before),
            4 if !before.is_empty() => Truncate { to: random.random_range(0..before.len()) },
            5 => Delete,
            6 => Swap { with: swap_partner(random, file, &files)? },
            7 if from.exists() => RestoreOlder { from },
            _ => Extend { by: random.random_range(1..=2 * PAGE_BYTES) },
        };
        let damage = FileDamage { file: file.clone(), modification };
        if damage.apply(random, dir, &before).with_context(|| format!("{damage:?}"))? {
            return Ok(damage);
        }
    }
    bail!("no modification changed a file")
}

/// Modify bytes of a file while the node runs.
pub fn corrupt_while_running(random: &mut StdRng, dir: &Path) -> Result<FileDamage> {
    loop {
        match try_in_place(random, dir) {
            Ok(Some(damage)) => return Ok(damage),
            Ok(None) => {}
            // The table was deleted by a compaction.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// One attempt. Returns `None` if no file was changed.
fn try_in_place(random: &mut StdRng, dir: &Path) -> io::Result<Option<FileDamage>> {
    let kind = READ_WHILE_RUNNING[random.random_range(0..READ_WHILE_RUNNING.len())];
    let mut files = node_files(dir)?;
    // Skip small files, because the node has read them completely during startup.
    files.retain(|file| file.kind == kind && file.bytes >= MIN_LARGE_FILE_BYTES);
    let Some(file) = files.choose(random).cloned() else { return Ok(None) };
    let before = fs::read(dir.join(&file.path))?;
    if before.is_empty() {
        return Ok(None);
    }
    let damage = FileDamage { file, modification: in_place(random, &before) };
    Ok(damage.apply(random, dir, &before)?.then_some(damage))
}

/// Returns a modification that keeps the file length. It usually changes the used part of the file, and not the zeros
/// at the end of a preallocated file.
fn in_place(random: &mut StdRng, before: &[u8]) -> Modification {
    let used = before.iter().rposition(|byte| *byte != 0).map_or(before.len(), |last| last + 1);
    let end = if random.random_range(0..8) == 0 { before.len() } else { used };
    let at = random.random_range(0..end);
    match random.random_range(0..4) {
        0 | 1 => FlipBit { at, bit: random.random_range(0..8) },
        2 => Overwrite { at, bytes: random.random_range(1..=64) },
        _ => ZeroPage { at: at / PAGE_BYTES * PAGE_BYTES },
    }
}

/// Choose a second file to swap with `file`. Prefer a file of the same kind.
fn swap_partner(random: &mut StdRng, file: &NodeFile, files: &[NodeFile]) -> Result<PathBuf> {
    let mut others: Vec<_> = files.iter().filter(|other| other.path != file.path).collect();
    if others.iter().any(|other| other.kind == file.kind) {
        others.retain(|other| other.kind == file.kind);
    }
    Ok(others.choose(random).context("no other file")?.path.clone())
}
