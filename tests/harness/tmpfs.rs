//! Small file systems in memory, and a file that fills them.
//!
//! Mounting needs root. A file system must be unmounted even if the test is killed, so a small shell process unmounts
//! it when a pipe from the test closes. [Scratch directories](crate::scratch) use the same method.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::process::run;
use crate::scratch::Guardian;

const GUARDIAN: &str = r#"umount -l "$DIR" && rmdir "$DIR""#;

/// The name of the file that fills the file system.
const FILLER: &str = "filler";
const BLOCK_BYTES: u64 = 4096;
const MAX_STEP_BYTES: u64 = 4 << 20;

/// A mounted file system. Dropping this value unmounts the file system, even if it is in use.
#[derive(Debug)]
pub struct Tmpfs {
    dir: PathBuf,
    _guardian: Guardian,
}

impl Tmpfs {
    /// Mount a file system of this size in a new directory.
    pub fn mount(label: &str, bytes: u64) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix(&format!("elastickv-{label}-")).tempdir()?.keep();
        let guardian = Guardian::start(GUARDIAN, [("DIR", dir.as_os_str())])?;
        run(Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={bytes},mode=0777"), "tmpfs"])
            .arg(&dir))?;
        Ok(Self { dir, _guardian: guardian })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn free(&self) -> Result<u64> {
        let space = statvfs(&self.dir)?;
        Ok(space.f_bavail * space.f_frsize)
    }

    /// Fill the file system until only `leave` bytes are free. Call this early, so that filling the remaining space is
    /// fast.
    pub fn fill_except(&self, leave: u64) -> Result<()> {
        let file = File::options().create(true).truncate(false).write(true).open(self.dir.join(FILLER))?;
        let (mut allocated, mut step) = (file.metadata()?.len(), MAX_STEP_BYTES);
        if let Some(missing) = leave.checked_sub(self.free()?) {
            return Ok(file.set_len(allocated.saturating_sub(missing))?);
        }
        // `fallocate` fails if other files have taken some of the space in the meantime. So halve the size after each
        // failure.
        while step >= BLOCK_BYTES {
            let more = self.free()?.saturating_sub(leave).min(step) / BLOCK_BYTES * BLOCK_BYTES;
            if more > 0 && fallocate(&file, FallocateFlags::empty(), allocated, more).is_ok() {
                allocated += more;
            } else {
                step /= 2;
            }
        }
        Ok(())
    }

    pub fn fill(&self) -> Result<()> {
        self.fill_except(0)
    }

    pub fn remove_filler(&self) -> Result<()> {
        Ok(fs::remove_file(self.dir.join(FILLER))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "gate: needs root"]
    fn writes_fail_while_the_file_system_is_full() {
        let tmpfs = Tmpfs::mount("tmpfs", 1 << 20).expect("mounted");
        let (path, dir) = (tmpfs.dir().join("ours"), tmpfs.dir().to_owned());
        tmpfs.fill_except(1 << 16).expect("almost full");
        assert_eq!(tmpfs.free().expect("a number"), 1 << 16);
        tmpfs.fill().expect("filled");
        assert_eq!(tmpfs.free().expect("a number"), 0);
        assert!(fs::write(&path, [1; 4096]).is_err());
        tmpfs.fill_except(1 << 15).expect("some room again");
        assert_eq!(tmpfs.free().expect("a number"), 1 << 15);
        tmpfs.remove_filler().expect("the space is freed");
        fs::write(&path, [1; 4096]).expect("there is room again");
        drop(tmpfs);
        assert!(!dir.exists());
    }
}
