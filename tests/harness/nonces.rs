//! Check that no nonce was used twice.
//!
//! Test servers record every nonce before they use it. A record has 16 bytes: the key id and the nonce. All processes
//! of a node append to the same file. The files of a cluster are checked together, because its nodes share keys.

use std::collections::HashSet;
use std::fmt;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

pub const SUFFIX: &str = "nonces";
const RECORD_BYTES: usize = 16;
const MAX_EXAMPLES: usize = 5;

#[derive(Clone, Debug, Default)]
pub struct NonceReport {
    pub files: usize,
    pub encryptions: usize,
    pub repeats: usize,
    examples: Vec<String>,
}

/// Check all nonce files in a directory.
pub fn check(dir: &Path) -> Result<NonceReport> {
    let (mut report, mut seen) = (NonceReport::default(), HashSet::new());
    for entry in fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == SUFFIX) {
            let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            report.files += 1;
            report.add(&path, &bytes, &mut seen);
        }
    }
    Ok(report)
}

impl NonceReport {
    fn add(&mut self, path: &Path, bytes: &[u8], seen: &mut HashSet<[u8; RECORD_BYTES]>) {
        for (number, record) in bytes.as_chunks::<RECORD_BYTES>().0.iter().enumerate() {
            // Skip empty records. A server can be killed after it has reserved a record but before it writes the nonce.
            if record == &[0; RECORD_BYTES] {
                continue;
            }
            self.encryptions += 1;
            if !seen.insert(*record) {
                self.repeats += 1;
                if self.examples.len() < MAX_EXAMPLES {
                    self.examples.push(format!(
                        "{}, encryption {number} of {}",
                        hex::encode(record),
                        path.display()
                    ));
                }
            }
        }
    }
}

impl fmt::Display for NonceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { files, encryptions, repeats, examples } = self;
        write!(f, "{encryptions} encryptions by {files} nodes, {repeats} repeated nonces")?;
        examples.iter().try_for_each(|example| write!(f, "\n  {example}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_records(files: &[&[[u8; RECORD_BYTES]]]) -> NonceReport {
        let dir = tempfile::tempdir().expect("a directory");
        for (number, records) in files.iter().enumerate() {
            let path = dir.path().join(format!("n{number}.{SUFFIX}"));
            fs::write(path, records.concat()).expect("a file");
        }
        check(dir.path()).expect("the files are readable")
    }

    #[test]
    fn repeated_nonces_are_found_within_and_across_files() {
        let record = |byte: u8| [byte; RECORD_BYTES];
        let clean = check_records(&[&[record(1), record(2), record(0), record(0)], &[record(3)]]);
        assert_eq!((clean.files, clean.encryptions, clean.repeats), (2, 3, 0));
        assert_eq!(check_records(&[&[record(1), record(2), record(1)]]).repeats, 1);
        assert_eq!(check_records(&[&[record(1)], &[record(2), record(1)]]).repeats, 1);
        let mut other_key = record(1);
        other_key[0] = 9;
        assert_eq!(check_records(&[&[record(1), other_key]]).repeats, 0);
    }
}
