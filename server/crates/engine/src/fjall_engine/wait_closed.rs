//! Waits until a store is completely closed.
//!
//! When a fjall database is dropped, its threads may run a moment longer. Such a thread can keep the journal open and
//! write to it one last time.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::POLL_INTERVAL;
use super::error_context::ErrorContext;
use super::options::FjallOptions;
use crate::Result;

const OPEN_FILES: &str = "/proc/self/fd";
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns once this process has closed all files in the directory.
pub(super) fn wait_until_closed(dir: &Path, context: &ErrorContext, options: &FjallOptions) -> Result<()> {
    let failed = |error: io::Error| context.system("waiting until it is closed", &error);
    let dir = dir.canonicalize().map_err(failed)?;
    let deadline = options.clock.now().after(TIMEOUT);
    while is_open(&dir, options).map_err(failed)? {
        if options.clock.now() >= deadline {
            return Err(context.fault("its files are still open after closing it"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn is_open(dir: &Path, options: &FjallOptions) -> io::Result<bool> {
    let fd_dir = Path::new(OPEN_FILES);
    let names = options.files.list(fd_dir)?;
    // If `read_link` fails, the file was closed after `list`.
    Ok(names.iter().any(|name| std::fs::read_link(fd_dir.join(name)).is_ok_and(|path| path.starts_with(dir))))
}
