//! Reads and follows the catalog.

use std::future::pending;
use std::time::Duration;

use elastickv_fsm::{Catalog, CatalogReplica};
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_txn::ReadFailure;
use elastickv_types::{GroupId, LogIndex, ReplicaId};

use super::Hosting;

/// The shortest pause between two checks. Without it, each batch of writes in the control group would cause a check.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns an index that is at least as high as that of every committed entry.
pub struct CommittedIndex;

impl Procedure for CommittedIndex {
    const NAME: &'static str = "hosting.committed-index";
    type Request = ();
    type Response = LogIndex;

    async fn execute(&self, Call { group, .. }: Call<'_>, (): &()) -> Result<LogIndex, StoreError> {
        Ok(group.handle().confirm_leadership().await.map_err(ReadFailure::from)?.index)
    }
}

impl Hosting {
    /// This node's replica in a catalog that is not older than this process. After a crash, the local catalog can be
    /// outdated. It may then list a replica as joining that has long been active, or that was already deleted.
    pub(super) async fn confirmed_replica(&self, group: GroupId) -> Option<CatalogReplica> {
        self.catalog_confirmed.get_or_init(|| self.catch_up()).await;
        self.store.groups().catalog().replica(group, self.control.handle().me())
    }

    async fn catch_up(&self) {
        let timeout = self.store.request_timeout();
        loop {
            match self.store.call_group(&CommittedIndex, GroupId::CONTROL, &(), timeout).await {
                Ok(index) => return self.wait_applied(index).await,
                Err(error) => tracing::debug!(%error, "cannot confirm that the catalog is current"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    pub(super) async fn wait_until_removed(&self, group: GroupId, id: ReplicaId) {
        // A catalog from before the creation of the replica does not list it either.
        self.wait_applied(LogIndex::new(id.get())).await;
        let me = self.control.handle().me();
        self.wait_for_catalog(|catalog| catalog.replica(group, me).is_none_or(|own| own.id != id)).await;
    }

    pub(super) async fn wait_for_catalog(&self, condition: impl Fn(&Catalog) -> bool) {
        loop {
            let next = LogIndex::after(self.control.handle().applied().last);
            if condition(&self.store.groups().catalog()) {
                return;
            }
            self.wait_applied(next).await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Never returns if the control group stops, because the node then stops too.
    async fn wait_applied(&self, index: LogIndex) {
        if self.control.handle().wait_applied(index).await.is_err() {
            pending().await
        }
    }
}
