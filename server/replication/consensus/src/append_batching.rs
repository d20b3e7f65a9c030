//! Delays append requests that no commit is waiting for, so that fewer and larger requests are sent.

use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::base::BoxStream;

use crate::convert::TypeConfig;

type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;

/// How long to delay a new commit index, so that it can be sent together with new entries. Followers may apply entries
/// this much later.
const COMMIT_DELAY: Duration = Duration::from_millis(5);
/// While the entries for a member are delayed, the leader checks this often whether the other members still commit.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(2);
/// The entries for a member are delayed for at most this many intervals.
const MAX_INTERVALS: usize = 5;

/// Delays a request that carries only a commit index. If a newer request arrives during the delay, only the newer
/// request is sent. This is safe, because the newer request has the same or a higher commit index. Its response
/// acknowledges both requests. Heartbeats are not delayed, because the stream of requests ends right after a heartbeat.
pub fn coalesce_commits(
    requests: impl Stream<Item = AppendRequest> + Send + Unpin + 'static,
) -> BoxStream<'static, AppendRequest> {
    Box::pin(stream::unfold(requests.fuse(), async |mut requests| {
        let mut request = requests.next().await?;
        let deadline = tokio::time::Instant::now() + COMMIT_DELAY;
        while request.entries.is_empty()
            && let Ok(Some(newer)) = tokio::time::timeout_at(deadline, requests.next()).await
        {
            request = newer;
        }
        Some((request, requests))
    }))
}

/// The commit index of the leader, at two points in time.
#[derive(Clone, Copy, Debug)]
pub struct CommitIndex {
    /// When the last response of the member arrived. This index does not include the effect of that response.
    pub at_response: u64,
    pub now: u64,
}

/// Collects the entries for a member while the other members commit without it. This works only if the caller asks for
/// the next request after the response to the previous request, as it does on a short link.
///
/// If an entry is already committed when its response arrives, then a faster majority exists. In that case, this member
/// gets its next entries later, in one request. The delay ends early if the commit index stops advancing. A member that
/// is catching up is never delayed.
pub fn batch_while_not_needed(
    requests: impl Stream<Item = AppendRequest> + Send + Unpin + 'static,
    committed: impl Fn() -> CommitIndex + Send + Sync + 'static,
) -> BoxStream<'static, AppendRequest> {
    Box::pin(stream::unfold((requests, committed, None), async |(mut requests, committed, last_sent)| {
        let CommitIndex { at_response, now: mut seen } = committed();
        if last_sent.is_some_and(|index: u64| index <= at_response) {
            for _ in 0..MAX_INTERVALS {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                if std::mem::replace(&mut seen, committed().now) == seen {
                    break;
                }
            }
        }
        let request: AppendRequest = requests.next().await?;
        let last = request.entries.last().map(|entry| entry.log_id.index);
        let is_catching_up = last < request.leader_commit.map(|id| id.index);
        Some((request, (requests, committed, last.filter(|_| !is_catching_up))))
    }))
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use tokio::time::{Instant, sleep_until};

    use super::*;
    use crate::convert::{self, RaftEntry, RaftVote};
    use crate::tests::log_id;

    fn request(entry: Option<u64>, committed: u64) -> AppendRequest {
        let id = |index| convert::raft_log_id(log_id(1, index));
        let entry = entry.map(|index| RaftEntry { log_id: id(index), payload: EntryPayload::Blank });
        let (vote, entries) = (RaftVote::new(1, 1), Vec::from_iter(entry));
        AppendRequest { vote, prev_log_id: None, entries, leader_commit: Some(id(committed)) }
    }

    /// The delay in ms after the response to `first`. `committed` gives the commit index at each millisecond.
    async fn delay_after(first: AppendRequest, committed: fn(u64) -> u64) -> u128 {
        let start = Instant::now();
        let committed = move || CommitIndex {
            at_response: committed(0),
            now: committed(start.elapsed().as_millis() as u64),
        };
        batch_while_not_needed(stream::iter([first, request(None, 0)]), committed).count().await;
        start.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_gets_batches_only_while_the_others_commit_without_it() {
        assert_eq!(delay_after(request(Some(5), 4), |now| 5 + now).await, 10, "the others commit");
        assert_eq!(delay_after(request(Some(5), 4), |now| 5 + now.min(4)).await, 6, "the others stall");
        assert_eq!(delay_after(request(Some(5), 4), |now| 4 + now).await, 0, "the commit needs this member");
        assert_eq!(delay_after(request(Some(5), 6), |now| 6 + now).await, 0, "the member is catching up");
        assert_eq!(delay_after(request(None, 4), |now| 5 + now).await, 0, "a heartbeat");
    }

    /// Each input is (arrival time in ms, commit index, has an entry). Each output is (send time in ms, commit index).
    async fn sent(requests: &'static [(u64, u64, bool)]) -> Vec<(u128, u64)> {
        let start = Instant::now();
        let requests = stream::iter(requests).then(move |&(ready, committed, has_entry)| async move {
            sleep_until(start + Duration::from_millis(ready)).await;
            request(has_entry.then_some(committed), committed)
        });
        let sent = coalesce_commits(requests.boxed());
        sent.map(|request| (start.elapsed().as_millis(), request.leader_commit.unwrap().index))
            .collect()
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_delayed_only_if_it_carries_just_a_new_commit_index() {
        assert_eq!(sent(&[(0, 1, false)]).await, [(0, 1)], "a heartbeat");
        assert_eq!(sent(&[(0, 1, true), (1, 2, true)]).await, [(0, 1), (1, 2)]);
        assert_eq!(sent(&[(0, 1, false), (1, 2, true), (9, 3, true)]).await, [(1, 2), (9, 3)]);
        let commits = sent(&[(0, 1, false), (1, 2, false), (9, 3, true)]).await;
        assert_eq!(commits, [(5, 2), (9, 3)], "a newer commit index does not extend the delay");
    }
}
