//! Lets the protocols read their definitions outside of a request.

use elastickv_store::restore::{RowMap, RowSource, SelectError, SelectResult};
use elastickv_store::{Consistency, RangeScan, ReadAt, Requester, Row, Store, StoreError};
use elastickv_txn::ReadFailure;
use elastickv_types::{Span, SpanSet};
use futures_util::future::BoxFuture;

pub(crate) struct CurrentRows<'a>(pub &'a Store, pub Consistency);

impl CurrentRows<'_> {
    /// Reads at most one key of each span. A span with more deleted rows than one page can skip counts as not empty.
    pub async fn has_any(&self, spans: &SpanSet) -> Result<bool, StoreError> {
        for span in spans.iter() {
            let scan = RangeScan { keys_only: true, limit: Some(1), ..RangeScan::of(span.clone()) };
            let page = self.0.kv().scan(Requester::INTERNAL, &scan, self.1).await?.found;
            if !page.pairs.is_empty() || page.next.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl RowSource for CurrentRows<'_> {
    fn read(&self, span: Span) -> BoxFuture<'_, SelectResult<RowMap>> {
        Box::pin(async move {
            let mut scan = RangeScan::of(span);
            let mut rows = RowMap::new();
            loop {
                let page = self.0.kv().scan(Requester::INTERNAL, &scan, self.1).await;
                let page = page.map_err(|error| SelectError::Source(error.into()))?.found;
                rows.extend(
                    page.pairs.into_iter().map(|pair| (pair.key, Row { value: pair.value, expire_at: None })),
                );
                scan.at = ReadAt::Timestamp(page.at);
                scan.token = page.next;
                if scan.token.is_none() {
                    return Ok(rows);
                }
            }
        })
    }
}

pub(crate) fn store_error(error: SelectError) -> StoreError {
    if let SelectError::Source(source) = &error
        && let Some(error) = source.downcast_ref::<StoreError>()
    {
        return error.clone();
    }
    ReadFailure::Damaged(error.to_string()).into()
}
