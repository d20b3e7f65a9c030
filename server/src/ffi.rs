//! Uses of C libraries that have no safe interface. This is the only unsafe code of the project.

#![expect(unsafe_code, reason = "see the reason at each block")]

use std::ffi::CString;
#[cfg(target_os = "linux")]
use std::ffi::{c_int, c_void};

/// Replaces `madvise` of the C library, so that the allocator can return freed pages while all memory is locked.
///
/// The allocator returns pages with `MADV_DONTNEED`, which the kernel rejects for locked memory. Since Linux 5.18,
/// `MADV_DONTNEED_LOCKED` can discard locked pages. A page is locked again when it is next used.
///
/// # Safety
///
/// The contract is that of `madvise(2)`.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
unsafe extern "C" fn madvise(address: *mut c_void, length: usize, advice: c_int) -> c_int {
    // SAFETY: The caller's arguments are passed on. `MADV_DONTNEED_LOCKED` discards the same pages as `MADV_DONTNEED`.
    let succeeds = |advice: c_int| unsafe { libc::syscall(libc::SYS_madvise, address, length, advice) == 0 };
    match succeeds(advice) || (advice == libc::MADV_DONTNEED && succeeds(libc::MADV_DONTNEED_LOCKED)) {
        true => 0,
        false => -1,
    }
}

/// Makes the allocator return its free pages to the kernel now, instead of after its delay of one second.
pub fn return_free_memory() {
    unsafe extern "C" {
        fn mi_collect(force: bool);
    }
    // SAFETY: The function has no preconditions, and any thread may call it.
    unsafe { mi_collect(true) }
}

/// The RAM of the machine in bytes. `None` if the system does not report it.
pub fn physical_memory() -> Option<u64> {
    // SAFETY: `sysconf` has no preconditions.
    let value = |name| u64::try_from(unsafe { libc::sysconf(name) }).ok();
    value(libc::_SC_PHYS_PAGES)?.checked_mul(value(libc::_SC_PAGESIZE)?)
}

/// Overwrites the value of an environment variable with zeros. Unlike `unsetenv`, this also removes the value from
/// `/proc/PID/environ`.
pub fn erase_variable(name: &str) {
    let Ok(name) = CString::new(name) else { return };
    // SAFETY: `getenv` returns null or a writable string. The server never adds or removes variables, and it has
    // finished reading this variable. Only the KMS clients read all variables, and they do not run yet.
    unsafe {
        let value = libc::getenv(name.as_ptr());
        if !value.is_null() {
            value.write_bytes(0, libc::strlen(value));
        }
    }
}

/// Ends the process without running the exit handlers of C libraries. A thread may still be inside a PKCS#11 module.
/// The handlers would free the data that this thread uses, and the process would crash.
pub fn exit_without_handlers(status: u8) -> ! {
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(status.into()) }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    #[repr(align(65536))]
    struct Pages([u8; 65536]);

    #[test]
    fn locked_pages_can_be_returned_to_the_kernel() {
        let pages = Box::into_raw(Box::new(Pages([1; _])));
        let (address, length) = (pages.cast(), size_of::<Pages>());
        // SAFETY: The test owns these pages, and any content is valid for them.
        let pages = unsafe {
            assert_eq!(libc::mlock(address, length), 0);
            let control = libc::syscall(libc::SYS_madvise, address, length, libc::MADV_DONTNEED);
            assert_eq!(control, -1, "the kernel accepts MADV_DONTNEED for locked pages");
            assert_eq!(libc::madvise(address, length, libc::MADV_DONTNEED), 0);
            Box::from_raw(pages)
        };
        assert!(pages.0.iter().all(|&byte| byte == 0));
    }
}
