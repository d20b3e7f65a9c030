//! Replaces the time and the randomness of this process.
//!
//! Libraries get both from the C library, for example for the order of a `HashMap`, the branch of a `select!`, or a
//! request id. This program defines these two C functions itself, so no library needs to know about the simulation.

#![cfg_attr(not(target_os = "linux"), allow(unused, reason = "the replacements need Linux"))]
#![allow(unsafe_code, reason = "the C library has no other way to replace its functions")]

use std::ffi::{c_int, c_uint, c_void};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::{fmt, io, panic, thread};

use anyhow::{Result, anyhow, ensure};
use elastickv_sys::task;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;

use crate::network::Host;

/// Every run begins on 2030-01-01.
const START_UNIX_MS: u64 = 1_893_456_000_000;
const NANOS_PER_MS: u64 = 1_000_000;
const NANOS_PER_SECOND: u64 = 1_000_000_000;
const STACK_BYTES: usize = 64 << 20;
/// A run needs up to a minute. The kernel ends an endless one with SIGXCPU. Unlike a limit on real time, this does not
/// depend on the load of the machine.
const MAX_CPU_SECONDS: u64 = 300;

static ELAPSED_NANOS: AtomicU64 = AtomicU64::new(0);
static SEED: AtomicU64 = AtomicU64::new(0);
static RANDOM_BYTES_DRAWN: AtomicU64 = AtomicU64::new(0);
static RUNNING_HOST: AtomicUsize = AtomicUsize::new(0);

/// Runs `work` on simulated time. A process can do this only once. A panic of any task ends the process.
pub fn simulate<T: Send>(seed: u64, log: Option<&str>, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    ensure!(cfg!(target_os = "linux"), "the simulation needs Linux");
    setrlimit(Resource::Cpu, Rlimit { current: Some(MAX_CPU_SECONDS), ..getrlimit(Resource::Cpu) })?;
    if let Some(filter) = log {
        let prefix: fn(&mut Writer<'_>) -> fmt::Result = |line| write!(line, "{}", time_and_host());
        let lines =
            tracing_subscriber::fmt::layer().with_writer(io::stderr).with_ansi(false).with_timer(prefix);
        tracing_subscriber::registry().with(lines).with(filter.parse::<Targets>()?).init();
    }
    let print_panic = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        eprintln!("{}", time_and_host());
        print_panic(panic);
        std::process::exit(101);
    }));
    SEED.store(seed, Relaxed);
    elastickv_sys::simulation::activate();
    // This thread has already drawn the keys of its hash maps from the kernel.
    thread::scope(|scope| {
        let worker = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work)?;
        worker.join().map_err(|_| anyhow!("the simulation has panicked"))?
    })
}

fn time_and_host() -> String {
    format!("{:3}.{:03} {}", now_ms() / 1000, now_ms() % 1000, Host(RUNNING_HOST.load(Relaxed)))
}

/// Names the host in log lines.
pub fn set_running_host(host: Host) {
    RUNNING_HOST.store(host.0, Relaxed);
}

/// The true time since the start of the run.
pub fn now_ms() -> u64 {
    ELAPSED_NANOS.load(Relaxed) / NANOS_PER_MS
}

pub fn unix_ms() -> u64 {
    START_UNIX_MS + now_ms()
}

pub fn advance_one_ms() {
    ELAPSED_NANOS.store((now_ms() + 1) * NANOS_PER_MS, Relaxed);
}

/// # Safety
///
/// The contract is that of `clock_gettime(2)`.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    if !task::is_simulated() {
        // SAFETY: The caller's arguments are passed on.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    }
    // Each reading adds a nanosecond, so that a history shows the order of the calls within a millisecond.
    let nanos = if clock == libc::CLOCK_REALTIME {
        unix_ms() * NANOS_PER_MS
    } else {
        ELAPSED_NANOS.fetch_add(1, Relaxed)
    };
    let (seconds, nanos) = (nanos / NANOS_PER_SECOND, nanos % NANOS_PER_SECOND);
    // SAFETY: The caller provides a writable `timespec`.
    unsafe { time.write(libc::timespec { tv_sec: seconds as _, tv_nsec: nanos as _ }) };
    0
}

/// # Safety
///
/// The contract is that of `getrandom(2)`.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    if !task::is_simulated() {
        // SAFETY: The caller's arguments are passed on.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    }
    for offset in 0..length {
        let mut hasher = DefaultHasher::new();
        (SEED.load(Relaxed), RANDOM_BYTES_DRAWN.fetch_add(1, Relaxed)).hash(&mut hasher);
        // SAFETY: The caller provides `length` writable bytes.
        unsafe { buffer.cast::<u8>().add(offset).write(hasher.finish() as u8) };
    }
    length as isize
}
