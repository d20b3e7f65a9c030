//! Limits the number of unfinished TLS handshakes of a listener.
//!
//! If all slots are in use, a new connection takes the slot of the oldest one. Connections that have sent nothing lose
//! their slots first. Waiting for a timeout instead would let a few hundred connections per second fill the backlog.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// A connection keeps its slot for at least this long, so that a burst of real clients does not displace itself.
const SILENT_GRACE: Duration = Duration::from_millis(100);
const STARTED_GRACE: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct HandshakeSlots {
    limit: usize,
    /// The oldest comes first. A slot is free again when its connection has dropped its reference.
    used: VecDeque<Arc<HandshakeSlot>>,
}

#[derive(Debug)]
pub(super) struct HandshakeSlot {
    accepted_at: Instant,
    has_data: AtomicBool,
    eviction: Notify,
}

impl HandshakeSlots {
    pub fn new(limit: usize) -> Self {
        Self { limit, used: VecDeque::new() }
    }

    pub async fn acquire(&mut self) -> Arc<HandshakeSlot> {
        while !self.make_room() {
            sleep(CHECK_INTERVAL).await;
        }
        let slot = Arc::new(HandshakeSlot {
            accepted_at: Instant::now(),
            has_data: false.into(),
            eviction: Notify::new(),
        });
        self.used.push_back(slot.clone());
        slot
    }

    fn make_room(&mut self) -> bool {
        self.used.retain(|slot| Arc::strong_count(slot) > 1);
        if self.used.len() < self.limit {
            return true;
        }
        let now = Instant::now();
        let silent = self.used.iter().position(|slot| {
            !slot.has_data.load(Ordering::Relaxed) && now >= slot.accepted_at + SILENT_GRACE
        });
        let victim =
            silent.or_else(|| self.used.iter().position(|slot| now >= slot.accepted_at + STARTED_GRACE));
        let Some(victim) = victim.and_then(|position| self.used.remove(position)) else { return false };
        victim.eviction.notify_one();
        true
    }
}

impl HandshakeSlot {
    pub fn record_data(&self) {
        self.has_data.store(true, Ordering::Relaxed);
    }

    pub async fn evicted(&self) {
        self.eviction.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_connections_displace_each_other_and_no_slow_client() {
        let mut slots = HandshakeSlots::new(512);
        let slow = slots.acquire().await;
        slow.record_data();
        let mut silent = Vec::new();
        for _ in 0..5000 {
            sleep(Duration::from_millis(1)).await;
            silent.push(slots.acquire().now_or_never().expect("no connection waits"));
        }
        assert!(slow.evicted().now_or_never().is_none());
        assert_eq!(silent.iter().filter(|slot| slot.evicted().now_or_never().is_none()).count(), 511);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_handshake_loses_its_slot_after_the_grace_period() {
        let mut slots = HandshakeSlots::new(1);
        let stalled = slots.acquire().await;
        stalled.record_data();
        assert_eq!(slots.acquire().await.accepted_at, stalled.accepted_at + STARTED_GRACE);
        assert!(stalled.evicted().now_or_never().is_some());
    }
}
