//! The receiving side of a call: decodes the request, makes one attempt, and encodes the response.
//!
//! The receiver never retries and has no deadline. The caller owns both, and cancels the call when it gives up.

use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::serialized;
use futures_util::future::BoxFuture;

use super::Router;
use super::kind::CallOrigin;
use super::procedure::{Addressee, Call, Procedure};
use super::route::Route;
use crate::error::StoreError;

/// A [`Procedure`] without its types, so that one table can hold all procedures.
pub(super) trait EncodedProcedure: Send + Sync {
    fn serve<'a>(&'a self, router: &'a Router, request: Bytes) -> BoxFuture<'a, Result<Bytes, StoreError>>;
}

impl<P: Procedure> EncodedProcedure for P {
    fn serve<'a>(&'a self, router: &'a Router, request: Bytes) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        let decoded = serialized::decode::<(Addressee, P::Request)>(&request);
        Box::pin(async move {
            let response = match decoded.ok_or(StoreError::MalformedMessage)? {
                (Addressee::Member, request) => {
                    self.execute(
                        Call {
                            origin: CallOrigin::Forwarded,
                            ..router.local_call(router.groups().control())
                        },
                        &request,
                    )
                    .await
                }
                (Addressee::Leader { group, kind, origin, venue }, request) => {
                    Route::new(router, group, kind, Duration::MAX)
                        .with_venue(venue)
                        .attempt_locally(self, &request, origin)
                        .await
                }
                (Addressee::Relay { group, kind, origin, venue }, request) => {
                    Route::new(router, group, kind, Duration::MAX)
                        .with_venue(venue)
                        .relay(self, &request, origin)
                        .await
                }
            };
            Ok(serialized::encode(&response?))
        })
    }
}
