//! Limits the number of connections.
//!
//! Each connection needs a file descriptor. The node also needs descriptors for its store and for calls to other
//! members. Clients without a certificate can use only half of the connections. The other half stays available for
//! callers that have a certificate. Unfinished TLS handshakes have a separate limit.

use std::sync::Arc;

use elastickv_store::MemoryBudget;
use elastickv_sys::clock::SharedClock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::bounded_body::WaitingCalls;
use super::call_memory::ConnectionMemory;
use crate::logging::LogLimit;

const MAX_HANDSHAKES: usize = 512;

#[derive(Debug)]
pub struct ConnectionLimit {
    all: Arc<Semaphore>,
    without_certificate: Arc<Semaphore>,
    /// The maximum number of parallel handshakes per listener.
    pub handshakes: usize,
    clock: SharedClock,
    /// Limits log lines about failed connections.
    log: LogLimit,
    /// Limits log lines about rejected connections.
    rejected_log: LogLimit,
    memory: Option<MemoryBudget>,
    waiting_calls: Arc<WaitingCalls>,
}

/// Occupies one slot of the connection limit until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    _total: OwnedSemaphorePermit,
    _without_certificate: Option<OwnedSemaphorePermit>,
}

impl ConnectionLimit {
    /// Allows `configured` connections, but at most half of the process's limit of open files.
    pub fn new(
        configured: usize,
        open_files: Option<u64>,
        clock: SharedClock,
        memory: Option<MemoryBudget>,
    ) -> Self {
        let files = open_files.and_then(|files| usize::try_from(files / 2).ok()).unwrap_or(usize::MAX);
        let all = configured.min(files).min(Semaphore::MAX_PERMITS);
        if all < configured {
            tracing::warn!(
                configured,
                limit = all,
                "the connection limit is reduced, because the limit for open files is low"
            );
        }
        Self {
            all: Arc::new(Semaphore::new(all)),
            without_certificate: Arc::new(Semaphore::new(all / 2)),
            handshakes: MAX_HANDSHAKES.min(files / 4).max(1),
            clock,
            log: LogLimit::default(),
            rejected_log: LogLimit::default(),
            memory,
            waiting_calls: Arc::default(),
        }
    }

    /// Counts a new connection. Returns `None` if there are too many.
    pub fn acquire(&self) -> Option<ConnectionPermit> {
        let permit = self.all.clone().try_acquire_owned().ok();
        if permit.is_none() {
            self.log_rejected("the connection limit is reached");
        }
        permit.map(|total| ConnectionPermit { _total: total, _without_certificate: None })
    }

    pub fn acquire_without_certificate(&self) -> Option<ConnectionPermit> {
        let share = self.without_certificate.clone().try_acquire_owned().ok();
        if share.is_none() {
            self.log_rejected("the limit for connections without a client certificate is reached");
        }
        Some(ConnectionPermit { _without_certificate: Some(share?), ..self.acquire()? })
    }

    pub fn log_rejected(&self, what: &str) {
        if let Some(suppressed) = self.rejected_log.admit(self.clock.now()) {
            tracing::warn!(suppressed, "connections are rejected: {what}");
        }
    }

    /// Returns `None` if a failed connection must not be logged. Otherwise, this method returns the number of
    /// suppressed lines.
    pub fn may_log(&self) -> Option<u64> {
        self.log.admit(self.clock.now())
    }

    /// The memory account and the limits for a new connection.
    pub fn new_memory(&self) -> Option<Arc<ConnectionMemory>> {
        Some(Arc::new(ConnectionMemory::new(self.memory.clone()?, self.waiting_calls.clone())))
    }
}

#[cfg(test)]
mod tests {
    use elastickv_sys::clock::SystemClock;

    use super::*;

    #[test]
    fn clients_without_a_certificate_cannot_use_up_all_connections() {
        let limit = ConnectionLimit::new(10, Some(12), SystemClock::shared(), None);
        let anonymous: Vec<_> = (0..3).map(|_| limit.acquire_without_certificate().unwrap()).collect();
        assert!(limit.acquire_without_certificate().is_none());
        let known: Vec<_> = (0..3).map(|_| limit.acquire().unwrap()).collect();
        assert!(limit.acquire().is_none(), "half of the file descriptors are used");
        assert_eq!(limit.handshakes, 1);
        drop(anonymous);
        assert!(limit.acquire_without_certificate().is_some());
        drop(known);
    }
}
