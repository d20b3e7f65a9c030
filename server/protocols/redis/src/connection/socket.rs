//! A stream with buffers for both directions. An idle socket has no buffers.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

const READ_BYTES: usize = 16 << 10;
/// The socket stops reading when this much input waits.
const MAX_INPUT_BYTES: usize = 1 << 20;
/// How long the node waits for a client that does not read its output.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closing socket discards input.
const LINGER_TIME: Duration = Duration::from_secs(1);

pub trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

pub struct Socket<S> {
    stream: S,
    pub input: BytesMut,
    pub output: BytesMut,
    /// The client will send nothing more, but it may still read.
    pub is_input_closed: bool,
    /// The bytes that were sent from the buffer of `output`. They stay allocated until the buffer is replaced.
    sent_bytes: usize,
    needs_flush: bool,
}

impl<S: Transport> Socket<S> {
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output: BytesMut::new(),
            is_input_closed: false,
            sent_bytes: 0,
            needs_flush: false,
        }
    }

    pub fn memory(&self) -> usize {
        self.input.len() + self.output.len() + self.sent_bytes
    }

    pub fn is_input_full(&self) -> bool {
        self.input.len() >= MAX_INPUT_BYTES
    }

    /// Waits until some data was written or read. This method is cancel safe.
    pub async fn transfer(&mut self) -> io::Result<()> {
        poll_fn(|cx| match (self.poll_write(cx)?, self.poll_read(cx)?) {
            (Poll::Pending, Poll::Pending) => Poll::Pending,
            _ => Poll::Ready(Ok(())),
        })
        .await
    }

    /// Sends the remaining output, and closes the stream.
    pub async fn close(mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            let unsent = self.output.len();
            // The client may read only after it has sent all its commands.
            let some_output = async {
                while self.output.len() == unsent {
                    self.input.clear();
                    self.transfer().await?;
                }
                io::Result::Ok(())
            };
            timeout(STALL_TIMEOUT, some_output).await??;
        }
        timeout(STALL_TIMEOUT, self.stream.shutdown()).await??;
        // Closing a socket with unread data resets the connection. The client could then lose the last replies.
        timeout(LINGER_TIME, tokio::io::copy(&mut self.stream, &mut tokio::io::sink())).await?.map(drop)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut progress = Poll::Pending;
        if !self.output.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written == self.output.len() => {
                    (self.output, self.sent_bytes) = (BytesMut::new(), 0)
                }
                written => {
                    self.output.advance(written);
                    self.sent_bytes += written;
                }
            }
            if self.sent_bytes > 3 * self.output.len() {
                (self.output, self.sent_bytes) = (BytesMut::from(&self.output[..]), 0);
            }
            (self.needs_flush, progress) = (true, Poll::Ready(Ok(())));
        }
        if self.needs_flush {
            self.needs_flush = Pin::new(&mut self.stream).poll_flush(cx)?.is_pending();
        }
        progress
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_input_closed || self.is_input_full() {
            return Poll::Pending;
        }
        self.input.reserve(READ_BYTES);
        let result = pin!(self.stream.read_buf(&mut self.input)).poll(cx);
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.is_input_closed = match ready!(result) {
            Ok(read) => read == 0,
            // Many TLS clients close the connection without a TLS alert. An incomplete command is never executed.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
            Err(error) => return Poll::Ready(Err(error)),
        };
        Poll::Ready(Ok(()))
    }
}
