//! Reads, writes, scans, watches and locking transactions on plain keys.
//!
//! Each operation has two halves. A method of [`KeyValues`] runs on the node of the client: it checks the requester and
//! finds the groups of the keys. A procedure then runs on the leader of each group.
//!
//! Within one group, the log orders all operations. Across groups, timestamps order them. A read gets one timestamp
//! from the [`cluster_clock`], and reads every group at that timestamp. A write uses two-phase commit
//! ([`across_groups`]).

mod across_groups;
mod cluster_clock;
mod locking;
mod reads;
mod requester;
mod scans;
mod watch;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{AccessControl, Action, CallRecord, Quotas, Resource, ResourceKind, Role, Subject};
use elastickv_fsm::Catalog;
use elastickv_types::key_spaces::RESERVED_PREFIX;
use elastickv_types::{GroupId, KeySpan};
use tokio::time::{Instant, sleep};

use crate::calls::{CallKind, Procedure, RETRY_DELAY, Route, Router, SHORT_RETRY_DELAY};
use crate::error::StoreError;
use crate::node::HostNode;
use cluster_clock::ClusterClock;
use watch::{ParkedFeeds, ReadChanges};

pub use across_groups::CrossGroupCommitter;
pub(crate) use across_groups::{CommitLimits, CommitPlan, split_write};
pub use requester::Requester;
pub use watch::ChangeBatch;
pub use writes::{AtomicWrite, Expiry, KeyUpdate};

/// The keys and values of the whole cluster. Clones share their state.
#[derive(Clone, derive_more::Debug)]
#[debug("KeyValues")]
pub struct KeyValues {
    router: Router,
    node: Arc<dyn HostNode>,
    access: AccessControl,
    clock: Arc<ClusterClock>,
    committer: CrossGroupCommitter,
    parked_feeds: Arc<ParkedFeeds>,
    quotas: Arc<Quotas>,
    /// How long old versions stay readable.
    retention: Duration,
}

impl KeyValues {
    pub(crate) fn start(
        router: &Router,
        node: Arc<dyn HostNode>,
        access: AccessControl,
        quotas: Arc<Quotas>,
        retention: Duration,
    ) -> Self {
        let kv = Self {
            router: router.clone(),
            node,
            access,
            clock: ClusterClock::start(router),
            committer: CrossGroupCommitter::start(router),
            parked_feeds: Arc::default(),
            quotas,
            retention,
        };
        reads::register(&kv);
        scans::register(&kv);
        writes::register(&kv);
        locking::register(&kv);
        router.register(Arc::new(ReadChanges(kv.clone())));
        kv
    }

    pub(crate) fn router(&self) -> &Router {
        &self.router
    }

    pub(crate) fn quotas(&self) -> &Arc<Quotas> {
        &self.quotas
    }

    pub fn committer(&self) -> &CrossGroupCommitter {
        &self.committer
    }

    /// Checks that a client may read keys, and tells the journal about the marked ones.
    fn admit_keys<'k>(
        &self,
        requester: Requester<'_>,
        keys: impl IntoIterator<Item = &'k Bytes> + Clone,
    ) -> Result<(), StoreError> {
        requester.check_keys(Action::Read, keys.clone())?;
        if let Some(marks) = self.access.marks().filter(|_| !requester.is_internal) {
            for key in keys {
                marks.note(requester.identity, Action::Read, Resource::named(ResourceKind::Kv, key));
            }
        }
        Ok(())
    }

    /// Like [`Self::admit_keys`], and returns the end that applies to the client. A read of all values needs no mark.
    fn admit_range(
        &self,
        requester: Requester<'_>,
        keys: KeySpan<'_>,
        reads_values: bool,
    ) -> Result<Bytes, StoreError> {
        let end = requester.range_end(Action::Read, keys.start, keys.end)?;
        if requester.is_internal || !reads_values || !self.access.requires_authentication() {
            return Ok(end);
        }
        if let Some(marks) = self.access.marks() {
            marks.note_range(requester.identity, keys);
        }
        if keys.start.is_empty() && end == RESERVED_PREFIX {
            let call = CallRecord::new(requester.identity, None, "ReadAll").about(&Subject::resource("kv:*"));
            self.access.summarize(call, "Accepted");
        }
        Ok(end)
    }

    /// Checks the role of the client, and runs its request. If a range has moved, the request runs again with the
    /// current catalog.
    async fn with_catalog<T, F>(
        &self,
        requester: Requester<'_>,
        needs: Role,
        request: impl Fn(Arc<Catalog>) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        requester.identity.require(needs)?;
        // A route gives up shortly before the timeout. It must not start again with a new timeout then.
        let deadline = Instant::now() + self.router.request_timeout().saturating_sub(RETRY_DELAY);
        loop {
            match request(self.router.groups().catalog()).await {
                Err(error) if error.is_moved() && Instant::now() < deadline => {}
                result => return result,
            }
            sleep(SHORT_RETRY_DELAY).await;
        }
    }

    /// The route to a group that was found in `catalog`.
    fn route<'a>(
        &'a self,
        requester: Requester<'a>,
        catalog: &Catalog,
        id: GroupId,
        kind: CallKind,
    ) -> Route<'a> {
        Route::new(&self.router, id, kind, self.router.request_timeout())
            .with_request_id(requester.request_id)
            .found_in(catalog)
    }

    fn route_to_control<'a>(&'a self, requester: Requester<'a>, kind: CallKind) -> Route<'a> {
        Route::new(&self.router, GroupId::CONTROL, kind, self.router.request_timeout())
            .with_request_id(requester.request_id)
    }

    /// Checks the role of the client, and runs its request in the group of a key.
    async fn run_at_key<P: Procedure>(
        &self,
        requester: Requester<'_>,
        key: &[u8],
        kind: CallKind,
        procedure: &P,
        request: &P::Request,
    ) -> Result<P::Response, StoreError> {
        let needs = if kind.is_read() { Role::Read } else { Role::Write };
        let run = |catalog: Arc<Catalog>| {
            self.route(requester, &catalog, catalog.range_of(key).group, kind).run(procedure, request)
        };
        self.with_catalog(requester, needs, run).await
    }
}
