//! Keeps the memory of this process out of core dumps and, if possible, out of swap.
//!
//! Disabling core dumps also prevents other processes of the same user from tracing this process. All memory of the
//! process is locked into RAM, because copies of keys can be anywhere. Pages are locked only when they are first used.
//!
//! A process would crash when it reached its limit on locked memory. So if there is such a limit, nothing is locked.
//!
//! Other systems than Linux only disable core dumps.

use std::fmt;
use std::io;

#[cfg(target_os = "linux")]
use rustix::{
    mm::{MlockAllFlags, mlockall},
    process::{DumpableBehavior, Resource, dumpable_behavior, getrlimit, set_dumpable_behavior},
    thread::{CapabilitySet, capabilities},
};

/// Whether the memory is protected from being swapped to disk.
#[derive(Debug)]
pub enum MemoryLockStatus {
    Locked,
    /// The process has a limit on locked memory, in bytes.
    Limited(u64),
    Failed(io::Error),
}

impl fmt::Display for MemoryLockStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemoryLockStatus::Locked => write!(f, "locked"),
            MemoryLockStatus::Limited(bytes) => {
                write!(f, "not locked: the limit for locked memory is {bytes} bytes")
            }
            MemoryLockStatus::Failed(error) => write!(f, "not locked: {error}"),
        }
    }
}

/// Disables core dumps of this process, regardless of limits and core patterns.
#[cfg(target_os = "linux")]
pub fn disable_core_dumps() -> io::Result<()> {
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    // Read the setting back, to be sure that the kernel has applied it.
    match dumpable_behavior()? {
        DumpableBehavior::NotDumpable => Ok(()),
        other => Err(io::Error::other(format!("the kernel reports {other:?}"))),
    }
}

/// Locks all memory of this process, including memory that is allocated later.
#[cfg(target_os = "linux")]
pub fn lock_memory() -> MemoryLockStatus {
    let limit = getrlimit(Resource::Memlock).current.filter(|_| !can_lock_all_memory());
    if let Some(limit) = limit {
        return MemoryLockStatus::Limited(limit);
    }
    match mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT) {
        Ok(()) => MemoryLockStatus::Locked,
        Err(error) => MemoryLockStatus::Failed(error.into()),
    }
}

/// Whether this process has the capability `IPC_LOCK`, which removes the limit on locked memory. A container
/// can be given this capability.
#[cfg(target_os = "linux")]
pub fn can_lock_all_memory() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK))
}

#[cfg(not(target_os = "linux"))]
pub fn disable_core_dumps() -> io::Result<()> {
    use rustix::process::{Resource, Rlimit, setrlimit};
    Ok(setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?)
}

#[cfg(not(target_os = "linux"))]
pub fn lock_memory() -> MemoryLockStatus {
    MemoryLockStatus::Failed(io::ErrorKind::Unsupported.into())
}
