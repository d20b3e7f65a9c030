//! Simulates what remains of a directory tree after a power failure.
//!
//! A [`SimulatedDisk`] knows for each directory and file which changes are durable. It assumes only what every file
//! system guarantees:
//!
//! - A sync of a file makes only its content durable. A sync of a directory makes only the names in that directory
//!   durable.
//! - Unsynced changes of names can reach the disk in any combination. Each change is atomic. A rename within a
//!   directory is one change. A rename between two directories is a separate change in each directory.
//! - Unsynced writes reach the disk completely, in part, as zeroes, or not at all.
//!
//! [`SimulatedDisk::states`] enumerates all possible states, or a random selection if there are too many.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

mod content;
mod image;

use content::{COMPLETE, ContentChange, FileContent};
pub use image::DiskImage;

/// Identifies a file independently of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileNumber(usize);

/// A call that changes files or directories.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FileOperation {
    CreateDir(PathBuf),
    Create(PathBuf),
    Write { file: FileNumber, offset: u64, bytes: Vec<u8> },
    SetLen { file: FileNumber, len: u64 },
    Sync(FileNumber),
    Rename { from: PathBuf, to: PathBuf },
    Remove(PathBuf),
    SyncDir(PathBuf),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DirEntry {
    Dir(usize),
    File(usize),
}

/// A change of names in one directory. It reaches the disk completely or not at all.
type DirEdit = Vec<(OsString, Option<DirEntry>)>;

#[derive(Clone, Debug, Default)]
struct Dir {
    current: BTreeMap<OsString, DirEntry>,
    durable: BTreeMap<OsString, DirEntry>,
    unsynced: Vec<DirEdit>,
}

impl Dir {
    fn edit(&mut self, edit: DirEdit) {
        apply_edit(&mut self.current, &edit);
        self.unsynced.push(edit);
    }

    fn sync(&mut self) {
        self.durable.clone_from(&self.current);
        self.unsynced.clear();
    }
}

fn apply_edit(entries: &mut BTreeMap<OsString, DirEntry>, edit: &DirEdit) {
    for (name, node) in edit {
        match node {
            Some(node) => entries.insert(name.clone(), *node),
            None => entries.remove(name),
        };
    }
}

const ROOT: usize = 0;

/// A directory tree with its durable and its unsynced changes.
#[derive(Clone, Debug)]
pub struct SimulatedDisk {
    root: PathBuf,
    dirs: Vec<Dir>,
    files: Vec<FileContent>,
}

impl SimulatedDisk {
    /// Creates a disk on which this image is durable.
    pub fn of(image: &DiskImage) -> io::Result<Self> {
        let mut disk = Self { root: image.root.clone(), dirs: vec![Dir::default()], files: Vec::new() };
        for dir in &image.dirs {
            disk.apply(&FileOperation::CreateDir(dir.clone()))?;
        }
        for (path, bytes) in &image.files {
            disk.apply(&FileOperation::Create(path.clone()))?;
            disk.files.iter_mut().last().into_iter().for_each(|content| content.durable.clone_from(bytes));
        }
        disk.dirs.iter_mut().for_each(Dir::sync);
        Ok(disk)
    }

    /// Applies a call. Returns the new file if the call creates one.
    pub fn apply(&mut self, op: &FileOperation) -> io::Result<Option<FileNumber>> {
        match op {
            FileOperation::CreateDir(path) => {
                let node = DirEntry::Dir(self.dirs.len());
                self.link(path, node)?;
                self.dirs.push(Dir::default());
            }
            FileOperation::Create(path) => {
                let number = self.files.len();
                self.link(path, DirEntry::File(number))?;
                self.files.push(FileContent::default());
                return Ok(Some(FileNumber(number)));
            }
            FileOperation::Write { file, offset, bytes } => {
                let offset = usize::try_from(*offset).map_err(io::Error::other)?;
                self.content(*file)?.unsynced.push(ContentChange::Write { offset, bytes: bytes.clone() });
            }
            FileOperation::SetLen { file, len } => {
                let len = usize::try_from(*len).map_err(io::Error::other)?;
                self.content(*file)?.unsynced.push(ContentChange::SetLen(len));
            }
            FileOperation::Sync(file) => self.content(*file)?.sync(),
            FileOperation::Rename { from, to } => self.rename(from, to)?,
            FileOperation::Remove(path) => {
                let (dir, name) = self.parent_and_name(path)?;
                self.dir(dir)?.edit(vec![(name, None)]);
            }
            FileOperation::SyncDir(path) => {
                let dir = self.dir_at(path)?;
                self.dir(dir)?.sync();
            }
        }
        Ok(None)
    }

    pub fn file_at(&self, path: &Path) -> Option<FileNumber> {
        match self.node_at(path) {
            Some(DirEntry::File(number)) => Some(FileNumber(number)),
            Some(DirEntry::Dir(_)) | None => None,
        }
    }

    pub fn has_dir(&self, path: &Path) -> bool {
        self.dir_at(path).is_ok()
    }

    /// Fails if the parent directory does not exist.
    pub fn may_create(&self, path: &Path) -> io::Result<()> {
        self.parent_and_name(path).map(drop)
    }

    /// Lists a directory and everything in it. Each directory is listed after its contents.
    pub fn inside(&self, path: &Path) -> Vec<PathBuf> {
        let Some(DirEntry::Dir(number)) = self.node_at(path) else {
            return self.node_at(path).map(|_| path.to_owned()).into_iter().collect();
        };
        let entries = self.dirs.get(number).into_iter().flat_map(|dir| dir.current.keys());
        let mut paths: Vec<PathBuf> = entries.flat_map(|name| self.inside(&path.join(name))).collect();
        paths.push(path.to_owned());
        paths
    }

    /// The number of possible states, or `u64::MAX` if there are more.
    pub fn count(&self) -> u64 {
        let edits = self.dirs.iter().flat_map(|dir| &dir.unsynced).count();
        let names = u32::try_from(edits).ok().and_then(|edits| 2_u64.checked_pow(edits)).unwrap_or(u64::MAX);
        let variants = self.files.iter().map(|content| content.variants().len() as u64);
        variants.fold(names, u64::saturating_mul)
    }

    /// Returns all states that a power failure may leave. If there are more than `max_states`, this method returns a
    /// random sample of that size. Two states are always included: all unsynced changes are lost, and all unsynced
    /// changes survive.
    pub fn states(&self, max_states: u64, seed: u64) -> impl Iterator<Item = DiskImage> + '_ {
        let variants: Vec<_> = self.files.iter().map(FileContent::variants).collect();
        let (all, mut seeds) = (self.count(), StdRng::seed_from_u64(seed));
        (0..all.min(max_states)).map(move |number| {
            let selector = match number {
                _ if all <= max_states => StateSelector::Enumerated(number),
                0 => StateSelector::Nothing,
                1 => StateSelector::Everything,
                _ => StateSelector::Random(Box::new(StdRng::seed_from_u64(seeds.random()))),
            };
            self.image(selector, &variants)
        })
    }

    fn image(&self, mut selector: StateSelector, variants: &[Vec<Vec<u8>>]) -> DiskImage {
        let mut names = Vec::new();
        for dir in &self.dirs {
            let mut entries = dir.durable.clone();
            for edit in &dir.unsynced {
                if selector.select(2) == 1 {
                    apply_edit(&mut entries, edit);
                }
            }
            names.push(entries);
        }
        let contents: Vec<&[u8]> = variants
            .iter()
            .map(|file_variants| {
                file_variants.get(selector.select(file_variants.len())).map_or(&[][..], Vec::as_slice)
            })
            .collect();
        let mut image = DiskImage::empty(self.root.clone());
        fill(&mut image, &names, &contents, ROOT, &self.root);
        image
    }

    fn link(&mut self, path: &Path, node: DirEntry) -> io::Result<()> {
        let (dir, name) = self.parent_and_name(path)?;
        self.dir(dir)?.edit(vec![(name, Some(node))]);
        Ok(())
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let node = self.node_at(from).ok_or_else(|| missing(from))?;
        let (source, old) = self.parent_and_name(from)?;
        let (target, new) = self.parent_and_name(to)?;
        if source == target {
            self.dir(source)?.edit(vec![(old, None), (new, Some(node))]);
        } else {
            self.dir(target)?.edit(vec![(new, Some(node))]);
            self.dir(source)?.edit(vec![(old, None)]);
        }
        Ok(())
    }

    /// Resolves a path to its parent directory and its name.
    fn parent_and_name(&self, path: &Path) -> io::Result<(usize, OsString)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(|| missing(path))?;
        Ok((self.dir_at(parent)?, name.to_owned()))
    }

    fn dir_at(&self, path: &Path) -> io::Result<usize> {
        match self.node_at(path) {
            Some(DirEntry::Dir(number)) => Ok(number),
            Some(DirEntry::File(_)) | None => Err(missing(path)),
        }
    }

    fn node_at(&self, path: &Path) -> Option<DirEntry> {
        let below = path.strip_prefix(&self.root).ok()?;
        below.components().try_fold(DirEntry::Dir(ROOT), |node, part| match node {
            DirEntry::Dir(number) => self.dirs.get(number)?.current.get(part.as_os_str()).copied(),
            DirEntry::File(_) => None,
        })
    }

    fn dir(&mut self, number: usize) -> io::Result<&mut Dir> {
        self.dirs.get_mut(number).ok_or_else(|| io::Error::other("no such directory"))
    }

    fn content(&mut self, file: FileNumber) -> io::Result<&mut FileContent> {
        self.files.get_mut(file.0).ok_or_else(|| io::Error::other("no such file"))
    }
}

fn missing(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

fn fill(
    image: &mut DiskImage,
    names: &[BTreeMap<OsString, DirEntry>],
    contents: &[&[u8]],
    dir: usize,
    path: &Path,
) {
    for (name, node) in names.get(dir).into_iter().flatten() {
        let path = path.join(name);
        match node {
            DirEntry::File(number) => {
                let content = contents.get(*number).copied().unwrap_or_default();
                image.files.insert(path, content.to_vec());
            }
            // After a rename, a directory can appear under its old name, its new name, or both names. The recursion
            // still ends, because a directory is never moved into itself.
            DirEntry::Dir(number) => {
                image.dirs.insert(path.clone());
                fill(image, names, contents, *number, &path);
            }
        }
    }
}

/// Selects one of the possible states, change by change.
enum StateSelector {
    Nothing,
    Everything,
    /// The number encodes one choice per change, with one digit for each choice.
    Enumerated(u64),
    Random(Box<StdRng>),
}

impl StateSelector {
    fn select(&mut self, options: usize) -> usize {
        match self {
            StateSelector::Nothing => 0,
            StateSelector::Everything => options.saturating_sub(1).min(COMPLETE),
            StateSelector::Enumerated(digits) => {
                let radix = options.max(1) as u64;
                let selected = *digits % radix;
                *digits /= radix;
                selected as usize
            }
            StateSelector::Random(random) => random.random_range(0..options.max(1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "/data";

    fn at(name: &str) -> PathBuf {
        Path::new(ROOT).join(name)
    }

    fn disk(ops: &[FileOperation]) -> SimulatedDisk {
        let mut disk = SimulatedDisk::of(&DiskImage::empty(ROOT)).unwrap();
        for op in ops {
            disk.apply(op).unwrap();
        }
        disk
    }

    fn write(offset: u64, bytes: &[u8]) -> FileOperation {
        FileOperation::Write { file: FileNumber(0), offset, bytes: bytes.to_vec() }
    }

    /// The possible contents of a file with a durable name, after these calls.
    fn contents(ops: &[FileOperation]) -> Vec<Vec<u8>> {
        let named = [FileOperation::Create(at("a")), FileOperation::SyncDir(ROOT.into())];
        let disk = disk(&[&named, ops].concat());
        disk.states(100, 1).map(|image| image.get(&at("a")).unwrap().to_vec()).collect()
    }

    #[test]
    fn an_unsynced_write_is_complete_torn_zeroed_or_missing() {
        let found = contents(&[write(0, b"old"), FileOperation::Sync(FileNumber(0)), write(1, b"new!")]);
        for expected in ["old", "onew!", "ond", "one", "onew", "o\0\0\0\0"] {
            assert!(found.contains(&expected.as_bytes().to_vec()), "{expected:?} is not in {found:?}");
        }
    }

    #[test]
    fn a_later_write_can_be_durable_without_an_earlier_one() {
        assert!(contents(&[write(0, b"a"), write(1, b"b")]).contains(&b"\0b".to_vec()));
    }

    #[test]
    fn any_subset_of_directory_changes_can_survive_a_crash_and_a_rename_is_atomic() {
        let rename = FileOperation::Rename { from: at("a"), to: at("b") };
        let disk = disk(&[FileOperation::Create(at("a")), rename, FileOperation::Create(at("c"))]);
        let names = |image: DiskImage| image.files().keys().cloned().collect::<Vec<_>>();
        let found: Vec<_> = disk.states(100, 1).map(names).collect();
        let all = [vec![], vec!["a"], vec!["b"], vec!["a", "c"], vec!["b", "c"], vec!["c"]];
        assert_eq!((disk.count(), found.len()), (8, 8));
        for expected in all.map(|names| names.into_iter().map(at).collect::<Vec<_>>()) {
            assert!(found.contains(&expected), "{expected:?}");
        }
        assert!(!found.contains(&vec![at("a"), at("b")]));
    }

    #[test]
    fn a_seed_selects_a_sample_if_there_are_too_many_states() {
        let creates: Vec<_> = (0..70).map(|name| FileOperation::Create(at(&format!("{name}")))).collect();
        let disk = disk(&creates);
        assert_eq!(disk.count(), u64::MAX);
        let drawn = |seed| disk.states(50, seed).map(|image| image.files().len()).collect::<Vec<_>>();
        let found = drawn(1);
        assert_eq!((found.len(), found[0], found[1]), (50, 0, 70));
        assert!(found[2..].iter().all(|files| (10..60).contains(files)));
        assert_eq!(found, drawn(1));
        assert_ne!(found, drawn(2));
    }
}
