//! Scans. A scan of several groups reads one group after the other, all at the same timestamp.
//!
//! The client carries the position and the timestamp in a token, so any node can serve the next page. Garbage
//! collection may remove the versions at that timestamp meanwhile. To prevent that, a long scan takes a *hold*: a lease
//! on the timestamp, which each page renews.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use elastickv_access::Role;
use elastickv_engine::Direction;
use elastickv_fsm::{Catalog, Segment};
use elastickv_mvcc::{ScanRequest, ScanToken};
use elastickv_txn::{Consistency, HoldId, MAX_LEASE, RangeScan, ReadAt, ReadFailure, ReadOutput, ScanPage};
use elastickv_types::{KeySpan, LogIndex, Span, Timestamp};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until};

use super::KeyValues;
use super::Requester;
use crate::calls::{Call, CallKind, Procedure};
use crate::error::StoreError;

/// A page ends after this many calls to groups, if the client supports tokens.
const MAX_SEGMENTS_PER_PAGE: usize = 32;

const RENEWALS_PER_LEASE: u32 = 4;

/// Renews a hold, or releases it if the request has no timestamp.
struct HoldTimestamp;

impl Procedure for HoldTimestamp {
    const NAME: &'static str = "scan.hold";
    type Request = (HoldId, Option<Timestamp>);
    type Response = Option<Timestamp>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (id, at): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        Ok(group.hold(*id, *at))
    }
}

struct Scan;

impl Procedure for Scan {
    const NAME: &'static str = "kv.scan";
    type Request = (RangeScan, Consistency);
    type Response = ReadOutput<ScanPage>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (scan, consistency): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        group.sample(scan.remaining().start, 0);
        Ok(group.scan(scan.clone(), *consistency).await?)
    }
}

pub(super) fn register(kv: &KeyValues) {
    kv.router.register(Arc::new(HoldTimestamp));
    kv.router.register(Arc::new(Scan));
}

impl KeyValues {
    /// Reads one page of a range. The token of the page continues the scan.
    pub async fn scan(
        &self,
        requester: Requester<'_>,
        scan: &RangeScan,
        consistency: Consistency,
    ) -> Result<ReadOutput<ScanPage>, StoreError> {
        let keys = KeySpan { start: &scan.start, end: &scan.end };
        let scan = &RangeScan { end: self.admit_range(requester, keys, !scan.keys_only)?, ..scan.clone() };
        self.with_catalog(requester, Role::Read, |catalog| async move {
            let rest = scan.remaining();
            let first = catalog.range_of(rest.start).group;
            let is_one_group =
                !catalog.is_distributed() || catalog.ranges_in(rest).all(|range| range.group == first);
            if !is_one_group {
                return Box::pin(self.scan_groups(requester, &catalog, scan)).await;
            }
            let route = self.route(requester, &catalog, first, CallKind::read(consistency));
            route.run(&Scan, &(scan.clone(), consistency)).await
        })
        .await
    }

    /// Reads one page. The replicas of different groups have no common position, so the page is never stale.
    async fn scan_groups(
        &self,
        requester: Requester<'_>,
        catalog: &Catalog,
        scan: &RangeScan,
    ) -> Result<ReadOutput<ScanPage>, StoreError> {
        let at = self.fixed_timestamp(requester, scan.page_at(Consistency::Linearizable)).await?;
        let RangeScan { start, end, direction, keys_only, .. } = scan.clone();
        let request = ScanRequest { start, end, at, direction, keys_only };
        if let Some(token) = &scan.token {
            token.resume(&request).map_err(ReadFailure::from)?;
        }
        let mut segments = catalog.segments(scan.remaining());
        if direction == Direction::Backward {
            segments.reverse();
        }
        let limits = *self.router.groups().control().limits();
        let wanted = scan.limit.unwrap_or(usize::MAX);
        let mut pairs = Vec::new();
        let mut bytes = 0;
        let mut unread = &segments[..];
        let position = loop {
            let [Segment { span: Span { start, end }, group }, later @ ..] = unread else { break None };
            let room = wanted.min(limits.page_pairs) - pairs.len();
            let is_long = scan.resumes && segments.len() - unread.len() >= MAX_SEGMENTS_PER_PAGE;
            if room == 0 || bytes >= limits.page_bytes || is_long {
                break Some(if direction == Direction::Forward { start.clone() } else { end.clone() });
            }
            let part = RangeScan {
                start: start.clone(),
                end: end.clone(),
                at: ReadAt::Timestamp(at),
                direction,
                keys_only,
                limit: Some(room),
                token: None,
                resumes: true,
                hold: None,
            };
            let page = self
                .route(requester, catalog, *group, CallKind::Read)
                .run(&Scan, &(part, Consistency::Linearizable))
                .await?
                .found;
            // The page of one group may be full, so a page of several groups must be cut.
            let fits = page.pairs.iter().take_while(|pair| {
                bytes += pair.key.len() + pair.value.len();
                bytes <= limits.page_bytes
            });
            let fitting = fits.count().max(usize::from(pairs.is_empty()));
            let first_omitted = page.pairs.get(fitting).map(|pair| match direction {
                Direction::Forward => pair.key.clone(),
                Direction::Backward => [&pair.key[..], &[0]].concat().into(),
            });
            pairs.extend(page.pairs.into_iter().take(fitting));
            match first_omitted.or(page.next.map(|token| token.position().clone())) {
                Some(position) => break Some(position),
                None => unread = later,
            }
        };
        let next = position.map(|position| ScanToken::new(&request, position));
        let truncated = next.is_some() && pairs.len() < wanted;
        if truncated && !scan.resumes {
            return Err(ReadFailure::ScanTooLarge { pairs: pairs.len() }.into());
        }
        let held_until = match scan.hold {
            Some(hold) => self.hold_in_groups(hold, at, &segments, unread).await,
            None => None,
        };
        Ok(ReadOutput {
            index: LogIndex::default(),
            at,
            found: ScanPage { pairs, truncated, next, at, held_until },
        })
    }

    /// Keeps a timestamp readable in all groups, including those to which ranges may move. Never returns.
    pub async fn keep_readable(&self, hold: HoldId, needed: impl Fn() -> Option<Timestamp>) -> Infallible {
        let interval = self.retention.min(MAX_LEASE) / RENEWALS_PER_LEASE;
        loop {
            let next = Instant::now() + interval;
            if let Some(at) = needed() {
                let catalog = self.router.groups().catalog();
                let request = (hold, Some(at));
                join_all(
                    catalog
                        .hosted_groups()
                        .map(|id| self.router.call_group(&HoldTimestamp, id, &request, interval)),
                )
                .await;
            }
            sleep_until(next).await;
        }
    }

    /// Holds a timestamp in the groups of the unread segments, and releases it in the others. Returns the first expiry,
    /// or `None` if a group does not hold the timestamp.
    async fn hold_in_groups(
        &self,
        hold: HoldId,
        at: Timestamp,
        all: &[Segment],
        unread: &[Segment],
    ) -> Option<Timestamp> {
        let groups =
            |segments: &[Segment]| segments.iter().map(|segment| segment.group).collect::<BTreeSet<_>>();
        let needed = &groups(unread);
        let renew = |id| async move {
            let request = (hold, needed.contains(&id).then_some(at));
            let until = self
                .router
                .call_group(&HoldTimestamp, id, &request, self.router.request_timeout())
                .await
                .ok()
                .flatten();
            request.1.map(|_| until)
        };
        join_all(groups(all).into_iter().map(renew)).await.into_iter().flatten().min().flatten()
    }
}
