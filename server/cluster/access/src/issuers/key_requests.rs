//! A token with an unknown key makes the node fetch the keys again. Any stranger can send one, so there is a rate limit.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The pause between two requested fetches.
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Connects the callers that miss a key with the task that fetches keys.
#[derive(Default, Debug)]
pub struct KeyRequests(watch::Sender<RequestState>);

#[derive(Clone, Copy, Default, Debug)]
enum RequestState {
    #[default]
    Never,
    Open,
    Served(Instant),
}

impl RequestState {
    fn is_open(&self) -> bool {
        matches!(self, Self::Open)
    }
}

impl KeyRequests {
    /// Returns false if the node has just fetched the keys.
    pub(crate) fn request(&self) -> bool {
        let mut is_accepted = true;
        self.0.send_if_modified(|state| match *state {
            RequestState::Open => false,
            RequestState::Served(at) if at.elapsed() < MIN_PAUSE => {
                is_accepted = false;
                false
            }
            RequestState::Never | RequestState::Served(_) => {
                *state = RequestState::Open;
                true
            }
        });
        is_accepted
    }

    pub(crate) async fn wait_until_served(&self) {
        let mut state = self.0.subscribe();
        let _ = tokio::time::timeout(MAX_WAIT, state.wait_for(|state| !state.is_open())).await;
    }

    pub async fn wait_for_request(&self) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.0.subscribe().wait_for(RequestState::is_open).await;
    }

    /// Call this after a fetch that began after [`Self::wait_for_request`] had returned.
    pub fn mark_served(&self) {
        self.0.send_replace(RequestState::Served(Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_fetch_and_then_wait_for_the_pause() {
        let requests = KeyRequests::default();
        assert!(requests.request() && requests.request());
        requests.wait_for_request().await;
        requests.mark_served();
        tokio::time::advance(MIN_PAUSE / 2).await;
        assert!(!requests.request());
        tokio::time::advance(MIN_PAUSE / 2).await;
        assert!(requests.request());
    }
}
