//! Deletes the rows of which no replica has a copy, at the request of an operator (ADR 93).

use std::sync::Arc;
use std::time::Duration;

use elastickv_store::{Call, Executor, Home, Procedure, Store, StoreError, Transaction, Work};
use elastickv_txn::ReadFailure;
use elastickv_types::{GroupId, NodeName};
use serde::{Deserialize, Serialize};

const TIME_LIMIT: Duration = Duration::from_mins(1);

#[derive(derive_more::Debug)]
#[debug("LostRowDeletion")]
pub struct LostRowDeletion {
    store: Store,
    executor: Executor,
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{0} does not answer, and may have a copy of the rows")]
pub struct SilentMember(NodeName);

impl LostRowDeletion {
    pub fn start(store: &Store) -> Arc<Self> {
        let executor = Executor::new(store.executors(), "lost rows");
        let deletion = Arc::new(Self { store: store.clone(), executor });
        store.register(deletion.clone());
        deletion
    }

    /// Deletes a limited number of rows, and returns that number.
    pub async fn run(&self, group: GroupId) -> Result<Result<u64, SilentMember>, StoreError> {
        self.store.call_group(self, group, &(), TIME_LIMIT).await
    }
}

impl Procedure for LostRowDeletion {
    const NAME: &'static str = "lost-rows.delete";
    type Request = ();
    type Response = Result<u64, SilentMember>;

    async fn execute(&self, call: Call<'_>, (): &()) -> Result<Self::Response, StoreError> {
        let found = call.group.handle().keys_without_copy().await;
        let keys = match found.map_err(|error| StoreError::from(ReadFailure::Damaged(error.to_string())))? {
            Ok(keys) => keys,
            Err(member) => return Ok(Err(SilentMember(member))),
        };
        let mut deleted = 0;
        for key in keys {
            let row = key.clone();
            // A client may have replaced the row meanwhile.
            let work = move |rows: &Transaction| {
                if rows.is_lost(&row) { rows.delete(row.clone()).map(|()| 1) } else { Ok(0) }
            };
            let job = Work { work, time_limit: TIME_LIMIT };
            let output = self.executor.write(Home::new(call.group, &key), job).await?;
            deleted += output.ok_or_else(StoreError::outcome_unknown)?;
        }
        Ok(Ok(deleted))
    }
}
