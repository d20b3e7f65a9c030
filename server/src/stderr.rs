//! Standard error, for the log and for the last message of the process. A write never fails, and never waits for a reader.
//!
//! A regular file is written directly, so a crash loses no line. A pipe, a socket or a terminal can block for any time.
//! Their lines wait in a buffer of limited size, which a thread writes out. Lines that cannot be written are counted.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, mem, panic, thread};

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use parking_lot::{Condvar, Mutex, MutexGuard};

const MAX_BUFFERED_BYTES: usize = 1 << 20;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static IS_BUFFERED: AtomicBool = AtomicBool::new(false);
static BUFFER: Mutex<LineBuffer> = Mutex::new(LineBuffer { lines: Vec::new(), is_writing: false });
static BUFFER_CHANGED: Condvar = Condvar::new();
static LOST_LINES: AtomicU64 = AtomicU64::new(0);

struct LineBuffer {
    lines: Vec<u8>,
    /// The thread has taken earlier lines out of the buffer, and has not written them yet.
    is_writing: bool,
}

/// Each call of `write` must contain whole lines.
pub struct StandardError;

impl Write for StandardError {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        write(lines);
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the thread, unless standard error is a regular file.
pub fn start() -> io::Result<()> {
    let stream = fs::File::from(io::stderr().as_fd().try_clone_to_owned()?);
    if stream.metadata()?.is_file() {
        return Ok(());
    }
    task::thread("log", write_buffered_lines)?;
    IS_BUFFERED.store(true, Ordering::Relaxed);
    panic::set_hook(Box::new(|panic| {
        let mut text = format!("thread '{}' {panic}\n", thread::current().name().unwrap_or("<unnamed>"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            text += &backtrace.to_string();
        }
        write(text.as_bytes());
        // The panic may end the process.
        flush();
    }));
    Ok(())
}

pub fn write(lines: &[u8]) {
    if !IS_BUFFERED.load(Ordering::Relaxed) || SafetyRule::BufferedLog.is_disabled() {
        return write_now(lines);
    }
    let mut buffer = BUFFER.lock();
    if buffer.lines.len() + lines.len() > MAX_BUFFERED_BYTES {
        return count_as_lost(lines);
    }
    buffer.lines.extend_from_slice(lines);
    BUFFER_CHANGED.notify_all();
}

/// Waits for a short time until the buffer is written.
pub fn flush() {
    let has_lines = |buffer: &mut LineBuffer| buffer.is_writing || !buffer.lines.is_empty();
    BUFFER_CHANGED.wait_while_for(&mut BUFFER.lock(), has_lines, FLUSH_TIMEOUT);
}

/// The number of lines that were not written since the start of the process.
pub fn lost_lines() -> u64 {
    LOST_LINES.load(Ordering::Relaxed)
}

fn write_buffered_lines() {
    let mut buffer = BUFFER.lock();
    loop {
        BUFFER_CHANGED.wait_while(&mut buffer, |buffer| buffer.lines.is_empty());
        let lines = mem::take(&mut buffer.lines);
        buffer.is_writing = true;
        // Other processes may write to the same pipe. Only short writes are atomic.
        MutexGuard::unlocked(&mut buffer, || {
            lines.split_inclusive(|byte| *byte == b'\n').for_each(write_now)
        });
        buffer.is_writing = false;
        BUFFER_CHANGED.notify_all();
    }
}

fn write_now(lines: &[u8]) {
    if io::stderr().write_all(lines).is_err() {
        count_as_lost(lines);
    }
}

fn count_as_lost(lines: &[u8]) {
    let count = lines.iter().filter(|byte| **byte == b'\n').count();
    LOST_LINES.fetch_add(count as u64, Ordering::Relaxed);
}
