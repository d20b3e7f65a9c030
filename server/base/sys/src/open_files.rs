//! The limit on open files and connections of this process.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the limit to the allowed maximum, and returns the resulting limit. `None` means unlimited.
pub fn raise_limit() -> Option<u64> {
    let found = getrlimit(Resource::Nofile);
    // macOS reports no maximum, but refuses more than its `OPEN_MAX`.
    let highest = found.maximum.or(found.current.map(|current| current.max(10_240)));
    let raised = Rlimit { current: highest, maximum: found.maximum };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(_) => found.current,
    }
}
