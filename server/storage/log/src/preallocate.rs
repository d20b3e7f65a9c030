//! Creates the next segment before it is needed.
//!
//! Creating a segment takes at least milliseconds. A background thread does this while the current segment is being
//! filled. As a result, the log notices a full disk while the current segment still has space.
//!
//! On a full disk the allocation is retried after a pause. The pause ends early if a purge has freed space, or if an
//! entry needs the new segment.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::time::Duration;

use elastickv_sys::task;

use crate::format::{SegmentHeader, SegmentId, Seq};
use crate::recovery::LogDir;
use crate::segment::{Preallocation, Segment};
use crate::{LogError, LogOptions};

/// A new segment uses at most one eighth of the free disk space.
const FREE_SPACE_DIVISOR: u64 = 8;

/// Called when the creation of a segment has finished or failed.
pub(crate) type OnSegmentCreated = Arc<dyn Fn() + Send + Sync>;

pub(crate) struct Preallocator {
    log_dir: LogDir,
    options: LogOptions,
    segment_created: OnSegmentCreated,
    next: Option<Seq>,
    next_size: u64,
    preallocation: Preallocation,
    ready: VecDeque<Arc<Segment>>,
    pending: Option<PendingSegment>,
    full: bool,
}

/// A segment that a background thread is creating, or will create after a pause.
struct PendingSegment {
    created: Receiver<Result<Segment, LogError>>,
    /// A message ends the pause early. Dropping the sender cancels the creation.
    end_pause: Sender<()>,
}

impl Preallocator {
    pub(crate) fn after(
        newest: &Segment,
        spares: VecDeque<Arc<Segment>>,
        log_dir: LogDir,
        options: LogOptions,
        segment_created: OnSegmentCreated,
    ) -> Self {
        let (next, next_size) = successor(newest, &options);
        Self {
            log_dir,
            options,
            segment_created,
            next,
            next_size,
            preallocation: Preallocation::WriteZeroes,
            ready: spares,
            pending: None,
            full: false,
        }
    }

    pub(crate) fn ready(&self) -> &VecDeque<Arc<Segment>> {
        &self.ready
    }

    pub(crate) fn take(&mut self) -> Option<Arc<Segment>> {
        self.ready.pop_front()
    }

    /// Whether the last allocation found the disk full.
    pub(crate) fn is_full(&self) -> bool {
        self.full
    }

    /// Starts creating the next segment, unless it exists or is being created.
    pub(crate) fn preallocate_next(&mut self, preallocation: Preallocation) -> Result<(), LogError> {
        self.preallocation = preallocation;
        if self.ready.is_empty() && self.pending.is_none() {
            self.create_in_background(Duration::ZERO)
        } else {
            Ok(())
        }
    }

    /// Retries a failed allocation now, because there may be free space again.
    pub(crate) fn retry_now(&self) {
        if let Some(pending) = self.pending.as_ref().filter(|_| self.full) {
            // Sending fails if the pause is already over, which is fine.
            let _ = pending.end_pause.send(());
        }
    }

    /// Collects the result of the background thread. If the disk was full, this method sets `full` and returns no
    /// error.
    pub(crate) fn collect(&mut self) -> Result<(), LogError> {
        let Some(pending) = &self.pending else { return Ok(()) };
        let created = match pending.created.try_recv() {
            Err(TryRecvError::Empty) => return Ok(()),
            Err(TryRecvError::Disconnected) => Err(LogError::WriterStopped),
            Ok(created) => created,
        };
        self.pending = None;
        match self.accept(created) {
            Err(error) if error.is_full() => Ok(()),
            other => other,
        }
    }

    /// Waits for the segment that is being created. If there is no such segment, this method creates one of at least
    /// `min_size` bytes.
    pub(crate) fn create_blocking(&mut self, min_size: u64) -> Result<(), LogError> {
        self.retry_now();
        let pending =
            self.pending.take().map(|pending| pending.created.recv().unwrap_or(Err(LogError::WriterStopped)));
        let has_reserve = self.options.reserve_bytes > 0;
        let created = match pending {
            Some(created) if !(has_reserve && created.as_ref().is_err_and(LogError::is_full)) => created,
            // An accepted entry may use the reserve, because all later calls would wait behind it.
            _ => {
                create_segment(&self.log_dir, self.header(self.size().max(min_size))?, self.preallocation, 0)
            }
        };
        self.accept(created)?;
        if has_reserve && self.free_bytes() < self.options.reserve_bytes {
            self.full = true;
            self.create_in_background(self.options.retry_allocation_after)?;
        }
        Ok(())
    }

    fn free_bytes(&self) -> u64 {
        self.log_dir.files.space(&self.log_dir.dir).map_or(u64::MAX, |space| space.free)
    }

    fn create_in_background(&mut self, pause: Duration) -> Result<(), LogError> {
        if task::is_simulated() {
            return Ok(());
        }
        let (header, preallocation) = (self.header(self.size())?, self.preallocation);
        let (log_dir, segment_created) = (self.log_dir.clone(), Arc::clone(&self.segment_created));
        let (end_pause, pause_ended) = channel();
        let (sender, created) = channel();
        let reserve = self.options.reserve_bytes;
        let work = move || {
            if !pause.is_zero() && pause_ended.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
                return;
            }
            // If the receiver has been dropped, the next `Log::open` finds the segment.
            let _ = sender.send(create_segment(&log_dir, header, preallocation, reserve));
            drop(sender);
            segment_created();
        };
        match task::thread("log-segment", work) {
            Ok(_) => self.pending = Some(PendingSegment { created, end_pause }),
            // This is harmless: the writer creates the segment itself when it needs the segment.
            Err(error) => {
                tracing::warn!(group = %self.log_dir.group, %error, "cannot preallocate the next segment")
            }
        }
        Ok(())
    }

    fn accept(&mut self, created: Result<Segment, LogError>) -> Result<(), LogError> {
        self.full = created.as_ref().is_err_and(LogError::is_full);
        if self.full {
            self.create_in_background(self.options.retry_allocation_after)?;
        }
        let segment = created?;
        (self.next, self.next_size) = successor(&segment, &self.options);
        self.ready.push_back(Arc::new(segment));
        Ok(())
    }

    /// The size of the next segment. Segments get smaller as the disk fills up, because deleting data also needs free
    /// space.
    fn size(&self) -> u64 {
        self.next_size.min((self.free_bytes() / FREE_SPACE_DIVISOR).max(self.options.first_segment_bytes))
    }

    fn header(&self, size: u64) -> Result<SegmentHeader, LogError> {
        let seq = self.next.ok_or(LogError::SegmentNumbersExhausted)?;
        let size = u32::try_from(size.next_multiple_of(8)).map_err(|_| LogError::SegmentNumbersExhausted)?;
        let id = SegmentId::from_random(self.options.random.u64());
        Ok(SegmentHeader { id, group: self.log_dir.group, seq, size })
    }
}

fn create_segment(
    LogDir { files, dir, .. }: &LogDir,
    header: SegmentHeader,
    preallocation: Preallocation,
    reserve: u64,
) -> Result<Segment, LogError> {
    let needed = reserve + u64::from(header.size);
    if reserve > 0 && files.space(dir).is_ok_and(|space| space.free < needed) {
        return Err(LogError::Full { dir: dir.clone(), needed });
    }
    Segment::create(files.as_ref(), dir, header, preallocation)
}

fn successor(segment: &Segment, options: &LogOptions) -> (Option<Seq>, u64) {
    let doubled = u64::from(segment.size) * 2;
    (segment.seq.next(), doubled.clamp(options.first_segment_bytes, options.max_segment_bytes))
}

impl Drop for Preallocator {
    /// Cancels the creation of a segment and waits for its thread. The thread must not create files later, because the
    /// log may be reopened at once.
    fn drop(&mut self) {
        if let Some(PendingSegment { created, end_pause }) = self.pending.take() {
            drop(end_pause);
            let _ = created.recv();
        }
    }
}
