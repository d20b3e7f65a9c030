//! Adds up the current rows of some spans, on the leaders of their groups. The rows are not decrypted.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_ranges::StoredRows;
use elastickv_store::{Call, Procedure, Store, StoreError};
use elastickv_txn::ReadFailure;
use elastickv_types::{Span, SpanSet};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// A row can have megabytes.
const STEP_ROWS: usize = 128;
const CALL_TIME: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub(super) struct MeasuredSize {
    pub bytes: u64,
    /// The work of the leaders, without the waits for them.
    pub scan_time: Duration,
}

/// Measures a part of the spans, and returns the rest.
pub(super) struct MeasureSpans;

impl Procedure for MeasureSpans {
    const NAME: &'static str = "quotas.measure";
    type Request = Vec<Span>;
    type Response = (MeasuredSize, Vec<Span>);

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        spans: &Vec<Span>,
    ) -> Result<Self::Response, StoreError> {
        let now = group.clock().now();
        let mut rest = spans.clone();
        let measured = StoredRows::read(group, |stored| {
            let began = Instant::now();
            let mut bytes = 0;
            while began.elapsed() < CALL_TIME
                && let Some(span) = rest.pop()
            {
                if !stored.state().ownership.owned.covers(span.keys()) {
                    return Ok(None);
                }
                let next = stored.rows().key_sizes(span.keys(), now, STEP_ROWS, |_, size| bytes += size)?;
                rest.extend(next.map(|start| Span { start, end: span.end }));
            }
            Ok(Some(MeasuredSize { bytes, scan_time: began.elapsed() }))
        });
        let size = measured.map_err(|error| ReadFailure::Damaged(error.to_string()))?;
        Ok((size.ok_or(ReadFailure::NotOwner)?, rest))
    }
}

/// Fails if one of the ranges moves meanwhile.
pub(super) async fn size_of(store: &Store, spans: &SpanSet) -> Result<MeasuredSize, StoreError> {
    let catalog = store.groups().catalog();
    let mut by_group = BTreeMap::<_, Vec<Span>>::new();
    for span in spans.iter() {
        for range in catalog.ranges_in(span.keys()) {
            let common = range.span.keys().intersection(span.keys());
            by_group.entry(range.group).or_default().extend(common.map(|keys| keys.to_span()));
        }
    }
    let mut total = MeasuredSize::default();
    for (group, mut rest) in by_group {
        while !rest.is_empty() {
            let size;
            (size, rest) = store.call_group(&MeasureSpans, group, &rest, store.request_timeout()).await?;
            total.bytes += size.bytes;
            total.scan_time += size.scan_time;
            // A local call never waits, and the other scans share this task.
            tokio::task::yield_now().await;
        }
    }
    Ok(total)
}
