//! Timestamps for reads of several groups (ADR 48).
//!
//! Each node has its own clock, and the clocks need not be synchronized. So the leader of the control group asks the
//! leaders of all data groups for their time. The highest answer is at or above all acknowledged commits. In a second
//! round, all leaders advance their clocks to it. Callers that wait at the same time share these rounds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use elastickv_access::Role;
use elastickv_txn::{ReadAt, ReadFailure};
use elastickv_types::{GroupId, Span, Timestamp};
use futures_util::future::{join_all, try_join_all};

use super::KeyValues;
use super::Requester;
use crate::calls::{Call, CallKind, Procedure, Router};
use crate::error::StoreError;

#[derive(Debug)]
pub(super) struct ClusterClock {
    router: Router,
    /// The number of exchanges that have begun.
    begun: AtomicU64,
    /// The last successful exchange. The lock is held during an exchange.
    last: tokio::sync::Mutex<ClockExchange>,
}

#[derive(Default, Debug)]
struct ClockExchange {
    number: u64,
    timestamp: Timestamp,
}

/// Returns the time of a leader. If the request has a timestamp, the leader first advances its clock to it.
struct ReadClock;

impl Procedure for ReadClock {
    const NAME: &'static str = "clock.group";
    type Request = Option<Timestamp>;
    type Response = Timestamp;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        to: &Option<Timestamp>,
    ) -> Result<Timestamp, StoreError> {
        let time = match to {
            Some(to) => group.advance_time(*to).await,
            None => group.leader_time().await,
        };
        Ok(time.map_err(ReadFailure::from)?)
    }
}

/// [`ReadClock`] for several groups with one call. It fails unless the member leads all of them.
struct ReadClocks;

impl Procedure for ReadClocks {
    const NAME: &'static str = "clock.member";
    type Request = (Vec<GroupId>, Option<Timestamp>);
    type Response = Timestamp;

    async fn execute(&self, call: Call<'_>, (ids, to): &Self::Request) -> Result<Timestamp, StoreError> {
        let read = |id: &GroupId| {
            let group = call.router.groups().by_id(*id).ok_or(StoreError::NoLeader);
            async move { ReadClock.execute(Call { group: &group?, ..call }, to).await }
        };
        Ok(latest(try_join_all(ids.iter().map(read)).await?))
    }
}

/// Returns a timestamp at or above the acknowledged writes of some spans.
struct CoverSpans;

impl Procedure for CoverSpans {
    const NAME: &'static str = "clock.spans";
    type Request = Vec<Span>;
    type Response = Timestamp;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        spans: &Vec<Span>,
    ) -> Result<Timestamp, StoreError> {
        Ok(latest(try_join_all(spans.iter().map(|span| group.begin_for(span.keys()))).await?))
    }
}

impl KeyValues {
    /// A timestamp at or above the acknowledged writes of some spans. It needs only their groups, and only one round.
    pub async fn timestamp_for(&self, spans: &[Span]) -> Result<Timestamp, StoreError> {
        self.with_catalog(Requester::INTERNAL, Role::Read, |catalog| async move {
            let mut by_group = BTreeMap::<_, Vec<Span>>::new();
            for span in spans {
                for segment in catalog.segments(span.keys()) {
                    by_group.entry(segment.group).or_default().push(segment.span);
                }
            }
            let calls = by_group.iter().map(|(id, spans)| {
                self.route(Requester::INTERNAL, &catalog, *id, CallKind::Read).run(&CoverSpans, spans)
            });
            try_join_all(calls).await.map(latest)
        })
        .await
    }
}

fn latest(times: Vec<Timestamp>) -> Timestamp {
    times.into_iter().fold(Timestamp::ZERO, Timestamp::max)
}

impl ClusterClock {
    pub fn start(router: &Router) -> Arc<Self> {
        router.register(Arc::new(ReadClock));
        router.register(Arc::new(ReadClocks));
        router.register(Arc::new(CoverSpans));
        Arc::new(Self {
            router: router.clone(),
            begun: AtomicU64::new(0),
            last: tokio::sync::Mutex::default(),
        })
    }

    /// A timestamp at or above all acknowledged commits, and below all future commits. This node must lead the control
    /// group.
    pub async fn timestamp(&self) -> Result<Timestamp, StoreError> {
        if !self.router.is_distributed() {
            let at = self.router.groups().control().begin(ReadAt::Newest).await?;
            // Only a confirmed leader knows that its catalog is current.
            if !self.router.is_distributed() {
                return Ok(at);
            }
        }
        // An exchange that began before this call may have missed a commit that the caller has seen.
        let too_early = self.begun.load(Ordering::SeqCst);
        self.router.groups().control().wait_for_leadership().await?;
        let exchange = async {
            let mut last = self.last.lock().await;
            if last.number <= too_early {
                let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
                let timestamp = Box::pin(self.exchange_times()).await?;
                *last = ClockExchange { number, timestamp };
            }
            Ok(last.timestamp)
        };
        // The limit includes the wait for the lock. Otherwise, each caller would wait for the timeouts of all others.
        tokio::time::timeout(self.router.request_timeout(), exchange)
            .await
            .unwrap_or(Err(StoreError::NoLeader))
    }

    async fn exchange_times(&self) -> Result<Timestamp, StoreError> {
        let control = self.router.groups().control();
        control.leader_time().await.map_err(ReadFailure::from)?;
        let groups: Vec<_> = self.router.groups().catalog().groups_in_use().collect();
        let latest = self.read_clocks(&groups, None).await?;
        let at = control.advance_time(latest).await.map_err(ReadFailure::from)?;
        let (own, others) = tokio::join!(control.advance_time(at), self.read_clocks(&groups, Some(at)));
        own.map_err(ReadFailure::from)?;
        others.map(|_| at)
    }

    /// Sends one call to each likely leader. If that fails, each group of that node gets its own call.
    async fn read_clocks(&self, groups: &[GroupId], to: Option<Timestamp>) -> Result<Timestamp, StoreError> {
        let mut by_leader = BTreeMap::<_, Vec<GroupId>>::new();
        for id in groups {
            by_leader.entry(self.router.likely_leader(*id)).or_default().push(*id);
        }
        let timeout = self.router.groups().control().handle().config().election_timeout;
        let ask = |(leader, ids): (Option<_>, Vec<GroupId>)| async move {
            let request = (ids, to);
            if let Some(leader) = leader
                && let Ok(time) = self.router.call_member(&ReadClocks, leader, &request, timeout).await
            {
                return Ok(time);
            }
            let calls = request
                .0
                .iter()
                .map(|id| self.router.call_group(&ReadClock, *id, &to, self.router.request_timeout()));
            try_join_all(calls).await.map(latest)
        };
        join_all(by_leader.into_iter().map(ask)).await.into_iter().collect::<Result<_, _>>().map(latest)
    }
}
