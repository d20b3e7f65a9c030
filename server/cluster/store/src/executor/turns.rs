//! Lets a request finish although other requests change its keys all the time.
//!
//! After a conflict, the request takes a *turn* in each of its groups. No other batch with one of these groups begins
//! during the turn. A turn exists only in the memory of the leader and ends by itself, so it affects only speed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::{random, task};
use elastickv_txn::ReadFailure;
use elastickv_types::{GroupId, Timestamp};
use futures_util::future::try_join_all;
use tokio::time::timeout;

use crate::calls::{Call, Procedure, Router};
use crate::error::StoreError;
use crate::groups::{TURN_TIME, TurnId};

/// How long a turn waits for the transactions that were prepared before it.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// Passes the gate of a group or takes a turn there. Returns the time of its leader.
struct Enter;

impl Procedure for Enter {
    const NAME: &'static str = "executor.enter";
    type Request = Option<TurnId>;
    type Response = Timestamp;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        turn: &Self::Request,
    ) -> Result<Timestamp, StoreError> {
        if let Some(id) = turn {
            group.gate.begin_turn(*id).await;
            let prepared = group
                .handle()
                .with_state(|state| Vec::from_iter(state.transactions.prepared.keys().copied()));
            drop(timeout(SETTLE_TIME, group.wait_until_settled(&prepared)).await);
        } else {
            group.gate.pass().await;
        }
        Ok(group.leader_time().await.map_err(ReadFailure::from)?)
    }
}

struct EndTurn;

impl Procedure for EndTurn {
    const NAME: &'static str = "executor.end-turn";
    type Request = TurnId;
    type Response = ();

    async fn execute(&self, Call { group, .. }: Call<'_>, id: &TurnId) -> Result<(), StoreError> {
        group.gate.end_turn(*id);
        Ok(())
    }
}

pub(super) fn register(router: &Router) {
    router.register(Arc::new(Enter));
    router.register(Arc::new(EndTurn));
}

/// The turns of one batch. They last through its retries, and end when this value is dropped.
#[derive(Debug)]
pub(super) struct Turns {
    router: Router,
    id: TurnId,
    groups: BTreeSet<GroupId>,
}

impl Turns {
    pub fn new(router: &Router) -> Option<Self> {
        let turns = || Self { router: router.clone(), id: random::fast_u64(), groups: BTreeSet::new() };
        (!SafetyRule::Turns.is_disabled()).then(turns)
    }
}

impl Drop for Turns {
    fn drop(&mut self) {
        for &group in &self.groups {
            let router = self.router.clone();
            let id = self.id;
            task::spawn(async move { router.call_group(&EndTurn, group, &id, TURN_TIME).await });
        }
    }
}

/// Waits until a batch may begin in these groups. Returns a timestamp at or above all their commits.
pub(super) async fn enter_groups(
    router: &Router,
    home: GroupId,
    groups: BTreeSet<GroupId>,
    turns: Option<&mut Turns>,
) -> Result<Timestamp, StoreError> {
    let enter = |id: GroupId, turn| async move {
        match router.groups().by_id(id).filter(|_| id == home) {
            Some(group) => Enter.execute(router.local_call(&group), &turn).await,
            None => router.call_other_group(&Enter, id, &turn).await,
        }
    };
    let mut times = Vec::new();
    if let Some(turns) = turns {
        // All batches take their turns in the same order, so they cannot deadlock.
        for id in groups {
            turns.groups.insert(id);
            times.push(enter(id, Some(turns.id)).await?);
        }
    } else {
        times = try_join_all(groups.into_iter().map(|id| enter(id, None))).await?;
    }
    Ok(times.into_iter().max().unwrap_or_default())
}
