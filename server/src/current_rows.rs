//! Lets the protocols read their definitions outside of a request.

use elastickv_store::restore::{RowMap, RowSource, SelectError, SelectResult};
use elastickv_store::{Consistency, Direction, RangeScan, ReadAt, Requester, Row, Store, StoreError};
use elastickv_txn::ReadFailure;
use elastickv_types::Span;
use futures_util::future::BoxFuture;

pub(crate) struct CurrentRows<'a>(pub &'a Store, pub Consistency);

impl RowSource for CurrentRows<'_> {
    fn read(&self, Span { start, end }: Span) -> BoxFuture<'_, SelectResult<RowMap>> {
        Box::pin(async move {
            let mut scan = RangeScan {
                start,
                end,
                at: ReadAt::Newest,
                direction: Direction::Forward,
                keys_only: false,
                limit: None,
                token: None,
                resumes: true,
                hold: None,
            };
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
