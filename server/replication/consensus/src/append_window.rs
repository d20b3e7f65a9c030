//! Sends append requests to a member before it has answered the earlier ones (ADR 117).
//!
//! Each request is a call of its own, so it can overtake an earlier one. The member then lets it wait.

use std::task::Poll;

use futures_util::stream::{self, FuturesOrdered};
use futures_util::{FutureExt, Stream, StreamExt};

/// No further request is read from the log while the requests in flight have this size.
pub const WINDOW_BYTES: usize = 8 << 20;
/// Each request in flight needs a stream of the connection.
pub const MAX_REQUESTS: usize = 64;

/// The requests that were sent and are not answered yet.
#[derive(Clone, Copy, Default, Debug)]
pub struct InFlight {
    pub requests: usize,
    pub bytes: usize,
}

/// Returns the answers in the order of the requests. `send` returns the size of a request, and its call. Unless
/// `may_overlap` is true, only one request is in flight.
pub fn send_within_window<Request, Call: Future>(
    requests: impl Stream<Item = Request> + Unpin,
    may_overlap: impl Fn() -> bool,
    send: impl Fn(Request, InFlight) -> (usize, Call),
) -> impl Stream<Item = Call::Output> {
    let mut requests = requests.fuse();
    let mut calls = FuturesOrdered::new();
    let mut bytes = 0;
    stream::poll_fn(move |context| {
        while (calls.is_empty() || (calls.len() < MAX_REQUESTS && bytes < WINDOW_BYTES && may_overlap()))
            && let Poll::Ready(Some(request)) = requests.poll_next_unpin(context)
        {
            let (size, call) = send(request, InFlight { requests: calls.len(), bytes });
            bytes += size;
            calls.push_back(call.map(move |answer| (size, answer)));
        }
        if calls.is_empty() && !requests.is_done() {
            return Poll::Pending;
        }
        calls.poll_next_unpin(context).map(|answered| {
            let (size, answer) = answered?;
            bytes -= size;
            Some(answer)
        })
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    /// How many requests of a size are read from an endless log, if the member never answers.
    fn sent_to_dead_member(size: usize, may_overlap: bool) -> usize {
        let read = Cell::new(0);
        let log = stream::repeat(size).inspect(|_| read.update(|count| count + 1));
        let mut answers = send_within_window(log, || may_overlap, |size, _| (size, pending::<()>()));
        assert!(answers.next().now_or_never().is_none());
        read.get()
    }

    #[test]
    fn a_dead_member_holds_at_most_the_window() {
        assert_eq!(sent_to_dead_member(1 << 20, true), WINDOW_BYTES >> 20);
        assert_eq!(sent_to_dead_member(2 * WINDOW_BYTES, true), 1);
        assert_eq!(sent_to_dead_member(100, true), MAX_REQUESTS);
        assert_eq!(sent_to_dead_member(100, false), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_overlap_and_their_answers_keep_the_order() {
        let began = Instant::now();
        let send = |ms, _| (1, sleep(Duration::from_millis(ms)).map(move |()| ms));
        let answers = send_within_window(stream::iter([40, 10, 30]), || true, send).collect::<Vec<_>>().await;
        assert_eq!((answers, began.elapsed().as_millis()), (vec![40, 10, 30], 40));
    }
}
