//! Limits the CPU time and the memory that a connection can use before its client is known.
//!
//! A few kilobytes of HTTP/2 data can start a thousand calls. Other clients would have to wait behind all these calls.
//! So the node reads from an unauthenticated connection in small pieces, and lets other tasks run in between.
//!
//! Anonymous calls (health checks, reflection and rejected calls) also have a rate limit. If a connection exceeds the
//! limit, the node stops reading, waits a second, and closes the connection. So the client cannot quickly reconnect and
//! continue. Other calls have no rate limit, because a client may send hundreds of writes on a new connection.
//!
//! The throttling ends when the client authenticates. Without TLS, the throttling ends after the first successful call.
//! Health checks and reflection never end the throttling.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use elastickv_sys::task::{self, JoinHandle};
use elastickv_sys::token_bucket::TokenBucket;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep};

/// The smallest read size, which is enough for about eight calls. The size grows while no anonymous calls arrive.
const MIN_PIECE_BYTES: usize = 128;
const MAX_PIECE_BYTES: usize = 1024;
/// After a burst, a connection may start one anonymous call per interval.
const CALL_INTERVAL: Duration = Duration::from_millis(10);
const BURST_CALLS: u32 = 32;
const CLOSE_DELAY: Duration = Duration::from_secs(1);

/// The calls of a connection update this state, and the `ReadThrottle` reads it.
#[derive(Debug, Default)]
pub struct CallCounter {
    started: AtomicU32,
    is_lifted: AtomicBool,
}

impl CallCounter {
    pub fn record_anonymous_call(&self) {
        self.started.fetch_add(1, Ordering::Relaxed);
    }

    pub fn lift_throttle(&self) {
        self.is_lifted.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_lifted(&self) -> bool {
        self.is_lifted.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
pub(super) struct ReadThrottle {
    bucket: TokenBucket<Instant>,
    piece_bytes: usize,
    /// The timer for closing the connection. It starts when the bucket is empty.
    closing: Option<Pin<Box<Sleep>>>,
    /// The throttle waits for this task, so that other tasks can run. Returning `Pending` once is not enough, because
    /// the HTTP/2 library immediately reads again after each new call.
    pause: Option<JoinHandle<()>>,
}

impl ReadThrottle {
    pub fn new() -> Self {
        Self { bucket: TokenBucket::default(), piece_bytes: MIN_PIECE_BYTES, closing: None, pause: None }
    }

    pub fn poll_read(
        &mut self,
        calls: &CallCounter,
        stream: Pin<&mut (impl AsyncRead + ?Sized)>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if calls.is_lifted() {
            return stream.poll_read(cx, into);
        }
        if let Some(pause) = &mut self.pause {
            let ended = ready!(Pin::new(pause).poll(cx));
            self.pause = None;
            ended?;
        }
        let started = calls.started.swap(0, Ordering::Relaxed);
        let used = self.bucket.take(CALL_INTERVAL * started, Instant::now());
        if !used.is_zero() {
            self.piece_bytes = MIN_PIECE_BYTES;
        }
        if self.closing.is_none() && used > CALL_INTERVAL * BURST_CALLS {
            self.closing = Some(Box::pin(tokio::time::sleep(CLOSE_DELAY)));
        }
        if let Some(closing) = &mut self.closing {
            return closing.as_mut().poll(cx).map(|()| Err(io::ErrorKind::QuotaExceeded.into()));
        }
        let mut piece = ReadBuf::new(into.initialize_unfilled_to(into.remaining().min(self.piece_bytes)));
        ready!(stream.poll_read(cx, &mut piece))?;
        let read = piece.filled().len();
        into.advance(read);
        self.piece_bytes = (self.piece_bytes + MIN_PIECE_BYTES).min(MAX_PIECE_BYTES);
        self.pause = Some(task::spawn(tokio::task::yield_now()));
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;

    use super::*;

    /// Records `started` anonymous calls. Then reads once from a connection that always has data.
    async fn read_after(throttle: &mut ReadThrottle, calls: &CallCounter, started: u32) -> io::Result<usize> {
        (0..started).for_each(|_| calls.record_anonymous_call());
        let (mut stream, mut buffer) = (tokio::io::repeat(0), [0; 4 * MAX_PIECE_BYTES]);
        let mut into = ReadBuf::new(&mut buffer);
        poll_fn(|cx| throttle.poll_read(calls, Pin::new(&mut stream), cx, &mut into)).await?;
        Ok(into.filled().len())
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_closed_only_if_it_exceeds_the_rate() {
        let (mut throttle, calls) = (ReadThrottle::new(), CallCounter::default());
        assert_eq!(read_after(&mut throttle, &calls, BURST_CALLS).await.unwrap(), MIN_PIECE_BYTES);
        for _ in 0..1000 {
            tokio::time::sleep(CALL_INTERVAL).await;
            assert_eq!(read_after(&mut throttle, &calls, 1).await.unwrap(), MIN_PIECE_BYTES);
        }
        tokio::time::sleep(Duration::from_secs(3600)).await;
        let exceeded = Instant::now();
        assert!(read_after(&mut throttle, &calls, BURST_CALLS + 1).await.is_err(), "the burst does not grow");
        assert_eq!(exceeded.elapsed(), CLOSE_DELAY);
    }

    #[tokio::test]
    async fn other_tasks_run_between_two_reads() {
        let (mut throttle, calls) = (ReadThrottle::new(), CallCounter::default());
        read_after(&mut throttle, &calls, 0).await.unwrap();
        for _ in 0..3 {
            assert!(read_after(&mut throttle, &calls, 0).now_or_never().is_none());
        }
        read_after(&mut throttle, &calls, 0).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_known_client_is_not_throttled() {
        let (mut throttle, calls) = (ReadThrottle::new(), CallCounter::default());
        calls.lift_throttle();
        assert_eq!(read_after(&mut throttle, &calls, 1000).await.unwrap(), 4 * MAX_PIECE_BYTES);
    }
}
