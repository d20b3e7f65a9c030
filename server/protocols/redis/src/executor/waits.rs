//! The clients of this node whose commands may wait for a key, such as `BLPOP`.
//!
//! A command that writes waits on the leader of its home. That leader tells this node when the wait begins. To end the
//! wait, `CLIENT UNBLOCK` writes a row that the command also waits for. So it works through any change of the leader.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{
    AtomicWrite, Call, Expiry, KeyUpdate, Procedure, RequestNumber, Requester, Store, StoreError, Transaction,
};
use elastickv_sys::task;
use elastickv_types::key_spaces::tag_of;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::Request;
use crate::context::SharedState;
use crate::reply::Reply;
use crate::storage::UNBLOCK_TAG;

const UNBLOCK_LIFETIME: Duration = Duration::from_mins(5);

/// How `CLIENT UNBLOCK` ends a wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Unblock {
    WithTimeout = 0,
    WithError = 1,
}

/// By the random id of the connection.
#[derive(Default, derive_more::Debug)]
#[debug("Waits")]
pub struct Waits(Mutex<HashMap<[u8; 16], PossibleWait>>);

struct PossibleWait {
    request: Arc<Request>,
    is_blocked: bool,
    /// Ends the wait of a read, which waits on this node.
    unblock: watch::Sender<Option<Unblock>>,
}

/// The registration of a command lasts until this value is dropped.
#[derive(Debug)]
pub struct Registration<'a> {
    waits: &'a Waits,
    number: RequestNumber,
    pub unblocked: watch::Receiver<Option<Unblock>>,
}

impl Unblock {
    pub fn error(self) -> Option<Reply> {
        (self == Self::WithError).then(|| Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"))
    }

    pub(super) fn key(request: &Request) -> Bytes {
        let RequestNumber { session, sequence, .. } = request.number;
        [&request.home[..], &[UNBLOCK_TAG], &session, &sequence.to_be_bytes()].concat().into()
    }

    pub(super) fn is_key(key: &[u8]) -> bool {
        tag_of(key) == Some(UNBLOCK_TAG)
    }

    pub(super) fn read(rows: &Transaction, request: &Request) -> Result<Option<Self>, StoreError> {
        let row = rows.get(&Self::key(request))?;
        Ok(row.map(|row| {
            if row.value[..] == [Self::WithError as u8] { Self::WithError } else { Self::WithTimeout }
        }))
    }
}

impl Waits {
    pub fn register(&self, request: Arc<Request>) -> Registration<'_> {
        let number = request.number;
        let (unblock, unblocked) = watch::channel(None);
        self.0.lock().insert(number.session, PossibleWait { request, is_blocked: false, unblock });
        Registration { waits: self, number, unblocked }
    }

    pub fn blocked_clients(&self) -> usize {
        self.0.lock().values().filter(|wait| wait.is_blocked).count()
    }

    pub fn mark_blocked(&self, number: RequestNumber) {
        if let Some(wait) = self.0.lock().get_mut(&number.session) {
            wait.is_blocked |= wait.request.number == number;
        }
    }

    /// Tells the node of the client that its command has begun to wait.
    pub(super) fn report_blocked(self: &Arc<Self>, store: &Store, request: &Request) {
        let waits = self.clone();
        let store = store.clone();
        let number = request.number;
        match request.gateway {
            Some(node) if node != store.me() => {
                task::spawn(async move {
                    store.call_member(&*waits, node, &number, store.request_timeout()).await
                });
            }
            _ => self.mark_blocked(number),
        }
    }

    /// Returns false if the connection has no command that may wait.
    pub async fn unblock(
        &self,
        shared: &SharedState,
        session: [u8; 16],
        how: Unblock,
    ) -> Result<bool, StoreError> {
        let request = self.0.lock().get(&session).map(|wait| {
            wait.unblock.send_replace(Some(how));
            wait.request.clone()
        });
        let Some(request) = request else { return Ok(false) };
        if request.may_write(shared.commands) {
            let key = Unblock::key(&request);
            let value = vec![how as u8].into();
            let changes = &[KeyUpdate::Put { key, value, expiry: Expiry::After(UNBLOCK_LIFETIME) }];
            shared
                .store
                .kv()
                .write(Requester::INTERNAL, &AtomicWrite { changes, ..AtomicWrite::default() })
                .await?;
        }
        Ok(true)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.waits.0.lock().remove(&self.number.session);
    }
}

impl Procedure for Waits {
    const NAME: &'static str = "redis.blocked";
    type Request = RequestNumber;
    type Response = ();

    async fn execute(&self, _: Call<'_>, number: &RequestNumber) -> Result<(), StoreError> {
        self.mark_blocked(*number);
        Ok(())
    }
}
