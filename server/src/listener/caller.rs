//! What handlers know about their callers.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use elastickv_access::{
    Action, CallEffect, CallRecord, Identity, OpenEntry, Resource, ResourceKind, Subject,
};
use elastickv_fsm::ActorName;
use elastickv_proto::UNCHECKED_HEADER;
use elastickv_store::{Requester, Store, StoreError};
use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::connection::ConnectionInfo;
use crate::error_response::ErrorResponse;
use crate::testing;

const REASON_HEADER: &str = "x-reason-bin";
/// The maximum length of the reason that a caller gives. The history of encryption operations has the same limit.
const MAX_REASON_BYTES: usize = 512;

/// Marks a request whose path had the prefix of previews.
#[derive(Clone, Copy, Debug)]
pub struct PreviewMark;

/// The caller and the metadata of an authorized call.
#[derive(Default, Debug)]
pub struct Caller {
    pub actor: Identity,
    pub address: Option<SocketAddr>,
    pub path: String,
    pub request_id: String,
    /// Only tests can set this. See [`Requester::is_internal`].
    pub is_internal: bool,
    /// The handler makes its checks, and then ends with [`previewed`].
    pub is_preview: bool,
    /// The reason given by the caller, or empty.
    pub reason: String,
    /// See [`Self::set_subject`].
    pub subject: OnceLock<Subject>,
    /// See [`Self::announce`].
    pub entry: Mutex<Option<OpenEntry>>,
}

impl Caller {
    pub fn new<B>(actor: Identity, request: &http::Request<B>, request_id: String) -> Self {
        Self {
            actor,
            address: request.extensions().get::<ConnectionInfo>().map(|info| info.address),
            path: request.uri().path().to_owned(),
            request_id,
            is_internal: testing::is_internal(request.headers()),
            is_preview: request.extensions().get::<PreviewMark>().is_some(),
            reason: reason(request.headers()).unwrap_or_default(),
            subject: OnceLock::new(),
            entry: Mutex::default(),
        }
    }

    /// Tells the audit log and the journal what the call is about. Without [`Self::announce`], it is only summarized.
    pub fn set_subject(&self, subject: impl Into<Subject>) {
        let prefix = if self.is_preview { "dry run of " } else { "" };
        self.subject.get_or_init(|| subject.into().with_prefix(prefix));
    }

    /// Sets the subject, and waits until the call has its entry in the journal. Only then may the call take effect.
    /// A preview gets no entry.
    pub(crate) async fn announce(
        &self,
        store: &Store,
        effect: CallEffect,
        subject: impl Into<Subject>,
    ) -> Result<(), ErrorResponse> {
        self.set_subject(subject);
        let refusal = |error| ErrorResponse::store(store.groups().control().handle(), error);
        if self.is_preview {
            return store.journal().check(self.actor.rank(), effect).await.map_err(refusal);
        }
        let entry = store.journal().begin(self.record(), self.actor.rank(), effect).await.map_err(refusal)?;
        *self.entry.lock() = entry;
        Ok(())
    }

    pub fn record(&self) -> CallRecord {
        let call = CallRecord {
            request_id: self.request_id.clone(),
            reason: self.reason.clone(),
            ..CallRecord::new(&self.actor, self.address, &self.path)
        };
        call.about(self.subject.get().unwrap_or(&Subject::default()))
    }

    /// For a call whose response depends on the data of all users.
    pub fn check_reads_all(&self, kind: ResourceKind) -> Result<(), StoreError> {
        Ok(self.actor.permissions().check(Action::Read, Resource::all(kind))?)
    }

    pub fn with_message<T>(request: tonic::Request<T>) -> (Arc<Self>, T) {
        let caller = request.extensions().get::<Arc<Self>>().cloned().unwrap_or_default();
        (caller, request.into_inner())
    }

    pub fn requester(&self) -> Requester<'_> {
        Requester { identity: &self.actor, request_id: &self.request_id, is_internal: self.is_internal }
    }

    /// The caller's name for the history of operations. Anonymous callers are recorded with their IP address.
    pub fn for_history(&self) -> ActorName {
        ActorName::truncated(&match (&self.actor, self.address) {
            (Identity::Anonymous, Some(address)) => format!("anonymous@{}", address.ip()),
            (actor, _) => actor.to_string(),
        })
    }
}

/// The response to a preview that has passed its checks. `unchecked` says what only the real call can show.
pub fn previewed<T: Default>(unchecked: &[&'static str]) -> tonic::Response<T> {
    let mut response = tonic::Response::new(T::default());
    for text in unchecked {
        response.metadata_mut().append(UNCHECKED_HEADER, MetadataValue::from_static(text));
    }
    response
}

fn reason(headers: &HeaderMap) -> Option<String> {
    let headers =
        HeaderMap::from_iter([(HeaderName::from_static(REASON_HEADER), headers.get(REASON_HEADER)?.clone())]);
    let bytes = MetadataMap::from_headers(headers).get_bin(REASON_HEADER)?.to_bytes().ok()?;
    let text = String::from_utf8(bytes.to_vec()).ok()?;
    (text.len() <= MAX_REASON_BYTES && !text.contains(char::is_control)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_reason_is_ignored() {
        let parsed = |bytes: &[u8]| {
            let mut map = MetadataMap::new();
            map.insert_bin(REASON_HEADER, tonic::metadata::MetadataValue::from_bytes(bytes));
            reason(&map.into_headers()).unwrap_or_default()
        };
        assert_eq!(parsed("TICKET-17: größer".as_bytes()), "TICKET-17: größer");
        for bad in [&b"a\nb"[..], b"\xff", &[b'x'; MAX_REASON_BYTES + 1]] {
            assert_eq!(parsed(bad), "");
        }
        assert_eq!(reason(&HeaderMap::new()), None);
    }
}
