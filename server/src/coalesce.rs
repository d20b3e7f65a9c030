//! Combines the small writes to a connection into fewer system calls.
//!
//! The HTTP/2 library flushes each response separately, and flushes twice if the response has more than 256 bytes. But
//! under load, many responses for one connection become ready at the same time. So a flush is delayed until the other
//! ready tasks have run. Then the task of the connection is woken, and its next read or flush sends the buffer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use bytes::{Buf, BytesMut};
use elastickv_sys::task;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A node can have many thousands of clients, but only a few connections to each member.
const CLIENT_BUFFER_BYTES: usize = 64 << 10;
const MEMBER_BUFFER_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct WriteCoalescer<const MAX_BUFFER_BYTES: usize = CLIENT_BUFFER_BYTES> {
    buffer: BytesMut,
    flush: Option<Arc<DelayedFlush>>,
}

#[derive(Debug)]
struct DelayedFlush {
    is_due: AtomicBool,
    connection: Waker,
}

impl Wake for DelayedFlush {
    fn wake(self: Arc<Self>) {
        self.is_due.store(true, Ordering::Release);
        self.connection.wake_by_ref();
    }
}

impl<const MAX_BUFFER_BYTES: usize> WriteCoalescer<MAX_BUFFER_BYTES> {
    pub fn poll_write(
        &mut self,
        mut stream: Pin<&mut (impl AsyncWrite + ?Sized)>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = slices.iter().map(|slice| slice.len()).sum::<usize>();
        if self.buffer.len() + bytes > MAX_BUFFER_BYTES {
            ready!(self.poll_flush_now(stream.as_mut(), cx))?;
        }
        if bytes > MAX_BUFFER_BYTES {
            return stream.poll_write_vectored(cx, slices);
        }
        self.buffer.reserve(bytes);
        slices.iter().for_each(|slice| self.buffer.extend_from_slice(slice));
        Poll::Ready(Ok(bytes))
    }

    /// Schedules a flush. After each wake-up, the task must call this method or `poll_due_flush`.
    pub fn poll_flush(
        &mut self,
        stream: Pin<&mut (impl AsyncWrite + ?Sized)>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            return self.poll_flush_now(stream, cx);
        }
        self.flush.get_or_insert_with(|| {
            let flush = Arc::new(DelayedFlush { is_due: false.into(), connection: cx.waker().clone() });
            task::wake_after_ready_tasks(&flush.clone().into());
            flush
        });
        self.poll_due_flush(stream, cx)
    }

    pub fn poll_due_flush(
        &mut self,
        stream: Pin<&mut (impl AsyncWrite + ?Sized)>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let is_due = self.flush.as_ref().is_some_and(|flush| flush.is_due.load(Ordering::Acquire));
        if is_due { self.poll_flush_now(stream, cx) } else { Poll::Ready(Ok(())) }
    }

    pub fn poll_flush_now(
        &mut self,
        mut stream: Pin<&mut (impl AsyncWrite + ?Sized)>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(stream.as_mut().poll_write(cx, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.buffer.advance(written),
            }
        }
        ready!(stream.poll_flush(cx))?;
        // An idle connection keeps no buffer.
        *self = Self::default();
        Poll::Ready(Ok(()))
    }
}

/// A connection to another member, on which the calls that are ready together share a system call.
#[derive(Debug)]
pub struct CoalescedStream<S> {
    stream: S,
    coalescer: WriteCoalescer<MEMBER_BUFFER_BYTES>,
}

impl<S> CoalescedStream<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, coalescer: WriteCoalescer::default() }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for CoalescedStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, coalescer } = self.get_mut();
        let _pending = coalescer.poll_due_flush(Pin::new(&mut *stream), cx)?;
        Pin::new(stream).poll_read(cx, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescedStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, coalescer } = self.get_mut();
        coalescer.poll_write(Pin::new(stream), cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, coalescer } = self.get_mut();
        coalescer.poll_flush(Pin::new(stream), cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, coalescer } = self.get_mut();
        ready!(coalescer.poll_flush_now(Pin::new(&mut *stream), cx))?;
        Pin::new(stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::AsyncReadExt;

    use super::*;

    async fn send(coalescer: &mut WriteCoalescer, stream: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let write = poll_fn(|cx| coalescer.poll_write(Pin::new(stream), cx, &[IoSlice::new(bytes)]));
            bytes = &bytes[write.await.unwrap()..];
        }
        poll_fn(|cx| coalescer.poll_flush(Pin::new(stream), cx)).await.unwrap();
    }

    /// Waits like an idle connection: only a wake-up by the coalescer or by the stream makes progress.
    async fn until_sent(coalescer: &mut WriteCoalescer, stream: &mut (impl AsyncWrite + Unpin)) {
        let sent = poll_fn(|cx| {
            ready!(coalescer.poll_due_flush(Pin::new(stream), cx)).unwrap();
            if coalescer.buffer.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        });
        sent.await
    }

    #[tokio::test]
    async fn responses_are_sent_together_after_the_ready_tasks() {
        let (mut coalescer, mut stream) = (WriteCoalescer::default(), Vec::new());
        send(&mut coalescer, &mut stream, b"one").await;
        send(&mut coalescer, &mut stream, b"two").await;
        assert_eq!(stream, b"");
        until_sent(&mut coalescer, &mut stream).await;
        assert_eq!(stream, b"onetwo");
    }

    #[tokio::test]
    async fn a_slow_client_gets_all_bytes_in_order_and_the_buffer_stays_small() {
        let (mut stream, mut client) = tokio::io::duplex(1000);
        let sizes = [1, 40_000, 40_000, CLIENT_BUFFER_BYTES + 1, 7, CLIENT_BUFFER_BYTES, 3];
        let parts: Vec<_> = (0..).zip(sizes).map(|(byte, size)| vec![byte; size]).collect();
        let expected = parts.concat();
        task::spawn(async move {
            let mut coalescer = WriteCoalescer::default();
            for part in parts {
                send(&mut coalescer, &mut stream, &part).await;
                assert!(coalescer.buffer.len() <= CLIENT_BUFFER_BYTES);
            }
            until_sent(&mut coalescer, &mut stream).await;
        });
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert!(received == expected);
    }
}
