//! The work that the driver gives to all members.

use std::sync::{Arc, Weak};
use std::time::Duration;

use elastickv_store::{Call, Procedure, StoreError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{LogIndex, NodeName};
use futures_util::future::join_all;

use super::KeyDriver;
use crate::Obstacle;

/// A member may have to read all its data.
const WORK_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

struct CountRows(Weak<KeyDriver>);

impl Procedure for CountRows {
    const NAME: &'static str = "keys.count";
    type Request = ();
    type Response = Result<(), String>;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<Self::Response, StoreError> {
        Ok(self.0.upgrade().ok_or(StoreError::Stopping)?.host.count_rows().await)
    }
}

/// Removes from all files the wrapped DEKs that the control group has replaced up to an index.
struct EraseWrappings(Weak<KeyDriver>);

impl Procedure for EraseWrappings {
    const NAME: &'static str = "keys.erase-wrappings";
    type Request = LogIndex;
    type Response = Result<(), String>;

    async fn execute(&self, _: Call<'_>, index: &LogIndex) -> Result<Self::Response, StoreError> {
        Ok(self.0.upgrade().ok_or(StoreError::Stopping)?.erase_own_wrappings(*index).await)
    }
}

impl KeyDriver {
    pub(super) fn register_procedures(&self) {
        self.store.register(Arc::new(CountRows(self.me.clone())));
        self.store.register(Arc::new(EraseWrappings(self.me.clone())));
    }

    async fn erase_own_wrappings(&self, index: LogIndex) -> Result<(), String> {
        let group = self.control_group();
        let applied = tokio::time::timeout(CATCH_UP_TIMEOUT, group.wait_applied(index)).await;
        if !applied.is_ok_and(|waited| waited.is_ok()) {
            return Err(format!("it has not applied index {index}"));
        }
        let erase = async {
            if !SafetyRule::EraseOldWrappings.is_disabled() {
                group.erase_records().await?;
            }
            group.erase_log().await?;
            group.erase_leftovers(false).await
        };
        erase.await.map(drop).map_err(|error| error.to_string())
    }

    pub(super) async fn count_rows(&self) -> Result<(), Obstacle> {
        self.call_all(&CountRows(self.me.clone()), &(), "counted its values").await.map(drop)
    }

    pub(super) async fn erase_wrappings(&self, index: LogIndex) -> Result<(), Obstacle> {
        self.call_all(&EraseWrappings(self.me.clone()), &index, "erased the old wrapped DEKs").await.map(drop)
    }

    pub(crate) async fn call_all<T, P: Procedure<Response = Result<T, String>>>(
        &self,
        procedure: &P,
        request: &P::Request,
        done: &str,
    ) -> Result<Vec<(NodeName, T)>, Obstacle> {
        let store = &self.store;
        let calls = store.members().into_iter().map(|member| async move {
            let answer = store.call_member(procedure, member.id, request, WORK_TIMEOUT).await;
            match answer.map_err(|error| error.to_string()).flatten() {
                Ok(output) => Ok((member.name, output)),
                Err(error) => Err(Obstacle::transient(format!("{} has not {done}: {error}", member.name))),
            }
        });
        join_all(calls).await.into_iter().collect()
    }
}
