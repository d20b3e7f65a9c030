//! Memory budgets for incomplete requests.
//!
//! Each kind of call has its own budget. So unauthenticated callers cannot use up the memory for clients, and clients
//! cannot use up the memory for members. Each connection has a limit, and the node has a total limit.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::access::AccessClass;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The budgets for unauthenticated calls (health checks and reflection), per connection and per node.
const OPEN_CONNECTION_BYTES: usize = 256 * KIB;
const OPEN_NODE_BYTES: usize = 8 * MIB;
/// The number of unauthenticated calls that may wait for the rest of their requests. Each call may also need 8 KiB for
/// its headers.
pub(super) const MAX_WAITING_CALLS: usize = 64;
/// The largest write, or the largest replication message.
const MAX_REQUEST_BYTES: usize = 40 * MIB;
const MAX_CONCURRENT_LARGE_REQUESTS: usize = 4;

/// Unauthenticated calls that wait for the rest of their requests.
///
/// If too many calls wait, the oldest call is ended. A real health check waits only briefly and is rarely the
/// oldest. So an attacker cannot block health checks by keeping calls open.
#[derive(Debug, Default)]
pub struct WaitingCalls(Mutex<VecDeque<oneshot::Sender<()>>>);

impl WaitingCalls {
    /// Adds a call. The call must end when the receiver is ready.
    pub fn add(&self) -> oneshot::Receiver<()> {
        let (call, evicted) = oneshot::channel();
        let mut calls = self.0.lock();
        if calls.len() >= MAX_WAITING_CALLS {
            calls.retain(|call| !call.is_closed());
        }
        if calls.len() >= MAX_WAITING_CALLS {
            calls.pop_front();
        }
        calls.push_back(call);
        evicted
    }
}

/// A limit on the bytes that one connection, or the whole node, may use.
#[derive(Debug)]
pub struct MemoryBudget {
    used: AtomicUsize,
    limit: usize,
    /// The budget of the node, if this budget belongs to a connection.
    node: Option<Arc<MemoryBudget>>,
    /// Only the budget for unauthenticated calls has this list.
    waiting: Option<Arc<WaitingCalls>>,
}

impl MemoryBudget {
    fn new(limit: usize) -> Self {
        Self { used: AtomicUsize::new(0), limit, node: None, waiting: None }
    }

    fn share(self: &Arc<Self>, limit: usize) -> Arc<Self> {
        let waiting = self.waiting.clone();
        Arc::new(Self { node: Some(self.clone()), waiting, ..Self::new(limit) })
    }

    fn reserve(&self, bytes: usize) -> bool {
        let add = |used: usize| used.checked_add(bytes).filter(|used| *used <= self.limit);
        if self.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            return false;
        }
        let fits = self.node.as_ref().is_none_or(|node| node.reserve(bytes));
        if !fits {
            self.used.fetch_sub(bytes, Ordering::Relaxed);
        }
        fits
    }

    fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
        self.node.iter().for_each(|node| node.release(bytes));
    }
}

/// Bytes taken from a budget. They are returned on drop.
#[derive(Debug)]
pub struct MemoryCharge {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl MemoryCharge {
    pub fn none(budget: Arc<MemoryBudget>) -> Self {
        Self { budget, bytes: 0 }
    }

    /// Returns `false` if the budget does not have enough bytes left.
    #[must_use]
    pub fn add(&mut self, bytes: usize) -> bool {
        let fits = self.budget.reserve(bytes);
        self.bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Returns the list of waiting calls if this call is unauthenticated. For these calls, the list limits how many can
    /// wait. So they use no budget for waiting.
    pub fn waiting_calls(&self) -> Option<&WaitingCalls> {
        self.budget.waiting.as_deref()
    }

    /// Returns bytes to the budget, so that `bytes` remain charged.
    pub fn shrink_to(&mut self, bytes: usize) {
        let excess = self.bytes.saturating_sub(bytes);
        if excess > 0 {
            self.budget.release(excess);
            self.bytes -= excess;
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// One budget for each kind of call.
#[derive(Clone, Debug)]
pub struct MemoryBudgets {
    open: Arc<MemoryBudget>,
    /// The budget for `Health/Watch` calls. Only a limit per connection applies. With a limit for the whole node, one
    /// client could block all other clients.
    pub(super) watchers: Arc<MemoryBudget>,
    clients: Arc<MemoryBudget>,
    members: Arc<MemoryBudget>,
}

impl MemoryBudgets {
    pub fn of_node() -> Self {
        let open = MemoryBudget { waiting: Some(Arc::default()), ..MemoryBudget::new(OPEN_NODE_BYTES) };
        let limit = MAX_CONCURRENT_LARGE_REQUESTS * MAX_REQUEST_BYTES;
        Self {
            open: Arc::new(open),
            watchers: Arc::new(MemoryBudget::new(OPEN_CONNECTION_BYTES)),
            clients: Arc::new(MemoryBudget::new(limit)),
            members: Arc::new(MemoryBudget::new(limit)),
        }
    }

    pub fn of_connection(&self) -> Self {
        // A member can forward the writes of many clients over one connection, so the limit is high. But one connection
        // must always leave enough of the node's budget for another large write.
        let clients = self.clients.limit - MAX_REQUEST_BYTES;
        Self {
            open: self.open.share(OPEN_CONNECTION_BYTES),
            watchers: Arc::new(MemoryBudget::new(OPEN_CONNECTION_BYTES)),
            clients: self.clients.share(clients),
            members: self.members.share(MAX_REQUEST_BYTES),
        }
    }

    pub fn of(&self, class: AccessClass) -> &Arc<MemoryBudget> {
        match class {
            AccessClass::Open => &self.open,
            AccessClass::Peer => &self.members,
            AccessClass::Known
            | AccessClass::State
            | AccessClass::Read
            | AccessClass::Write
            | AccessClass::Operate
            | AccessClass::Admin => &self.clients,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_limited_individually_and_together() {
        let node = Arc::new(MemoryBudget::new(10));
        let connections = [(); 3].map(|()| MemoryCharge::none(node.share(4)));
        let [mut first, mut second, mut third] = connections;
        assert!(first.add(4) && !first.add(1));
        assert!(second.add(4) && !third.add(3) && third.add(2));
        drop(first);
        assert!(third.add(2));
        drop((second, third));
        assert_eq!(node.used.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn several_large_writes_fit_on_one_connection_and_leave_space_for_others() {
        let node = MemoryBudgets::of_node();
        let [mut first, mut second] =
            [(); 2].map(|()| MemoryCharge::none(node.of_connection().of(AccessClass::Write).clone()));
        assert!(first.add(3 * MAX_REQUEST_BYTES) && !first.add(1));
        assert!(second.add(MAX_REQUEST_BYTES));
    }
}
