//! Executes each forwarded request at most once.
//!
//! If the leader fails, the node of the client does not know whether its request was committed. So the leader stores
//! the response in the same transaction as the effects. The node sends the request to the next leader, which returns
//! the stored response if there is one. The client notices only a delay.
//!
//! The first attempt may still be on its way when the request is repeated. So the response to a repeated request is
//! stored even if the request wrote nothing. The first attempt then conflicts with it, or finds it.
//!
//! A connection has one row in each partition that it has used as a home. The row contains the sequence number of the
//! last request that has written there, and its response.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::Payer;
use elastickv_fsm::{record, serialized};
use elastickv_sys::misbehavior;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::key_spaces::RESPONSE_TAG;
use elastickv_types::{Span, millis};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Executor;
use super::job::{Batch, Home, Job, RunOutcome};
use super::transaction::{Row, Transaction};
use crate::calls::{CallOrigin, REPEAT_WINDOW};
use crate::error::StoreError;

/// Larger responses are not stored. If such a response is lost, the outcome is unknown to the client.
const MAX_STORED_BYTES: usize = 4 << 20;
/// A response must outlive all attempts of its request, even if the clocks of two leaders differ.
const RESPONSE_LIFETIME: Duration = REPEAT_WINDOW.saturating_mul(10);

/// Identifies a request across its attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RequestNumber {
    /// A random id of the connection.
    pub session: [u8; 16],
    /// Increases with each request of the connection. A connection has at most one request in flight for each home.
    pub sequence: u64,
    /// See [`Store::payer`](crate::Store::payer).
    pub payer: Option<Payer>,
}

/// The record of the last request that a connection has committed in a partition.
#[derive(Serialize, Deserialize)]
struct StoredResponse {
    sequence: u64,
    /// The output of the job, in the encoding of calls. `None` if it is too large.
    output: Option<Bytes>,
}

struct AtMostOnce<J> {
    job: J,
    /// `None` if the request comes from this node, and so is never repeated.
    response_key: Option<Bytes>,
    sequence: u64,
    payer: Option<Payer>,
    is_repeated: bool,
    /// The last run has found the response of an earlier attempt.
    was_answered: bool,
}

impl Executor {
    /// Like [`Self::write`], for a call of the kind [`RepeatableWrite`](crate::CallKind::RepeatableWrite). All
    /// attempts must have the same home. Also returns `None` if the response to an earlier attempt is lost.
    pub async fn write_once<J: Job<Output: Serialize + DeserializeOwned>>(
        &self,
        home: Home<'_>,
        origin: CallOrigin,
        RequestNumber { session, sequence, payer }: RequestNumber,
        job: J,
    ) -> Result<Option<J::Output>, StoreError> {
        let response_key = || [home.partition, &[RESPONSE_TAG], &session].concat().into();
        let response_key = (origin != CallOrigin::Local).then(response_key);
        let is_repeated = origin == CallOrigin::Repeated && !SafetyRule::RepeatFence.is_disabled();
        let job = AtMostOnce { job, response_key, sequence, payer, is_repeated, was_answered: false };
        Ok(self.write(home, job).await?.flatten())
    }
}

impl<J: Job<Output: Serialize + DeserializeOwned>> Job for AtMostOnce<J> {
    type Output = Option<J::Output>;

    fn run(&mut self, rows: &Transaction, batch: &Batch<'_>) -> Result<RunOutcome<Self::Output>, StoreError> {
        if misbehavior!(WriterPanic, if true) {
            panic!("a test has requested this panic");
        }
        let Some(key) = &self.response_key else { return Ok(self.job.run(rows, batch)?.map(Some)) };
        let row = rows.get(key)?.filter(|_| !SafetyRule::StoredResponses.is_disabled());
        self.was_answered = true;
        if let Some(row) = row {
            let stored: StoredResponse =
                record::decode(&row.value).map_err(|_| StoreError::undecodable("a response"))?;
            // Without an output, the client gets the error that the outcome is unknown.
            match stored.sequence.cmp(&self.sequence) {
                Ordering::Less => {}
                Ordering::Equal => {
                    return Ok(RunOutcome::Done(stored.output.as_deref().and_then(serialized::decode)));
                }
                Ordering::Greater => return Ok(RunOutcome::Done(None)),
            }
        }
        self.was_answered = false;
        let mut progress = self.job.run(rows, batch)?;
        if self.is_repeated
            && let RunOutcome::Waiting(wait) = &mut progress
        {
            // An earlier attempt may still wait too, and may get the answer.
            wait.keys.push(key.clone());
        }
        if let RunOutcome::Done(response) = &progress
            && (self.is_repeated || rows.has_written_since_savepoint())
        {
            let output = Some(serialized::encode(response)).filter(|bytes| bytes.len() <= MAX_STORED_BYTES);
            let value = record::encode(&StoredResponse { sequence: self.sequence, output });
            let lifetime = if SafetyRule::ResponseLifetime.is_disabled() {
                Duration::from_secs(5)
            } else {
                RESPONSE_LIFETIME
            };
            let expire_at = Some(rows.now_ms() + millis(lifetime));
            rows.put(key.clone(), Row { value, expire_at })?;
        }
        Ok(progress.map(Some))
    }

    fn time_limit(&self) -> Duration {
        self.job.time_limit()
    }

    fn is_ready(&self, rows: &Transaction, key: &Bytes) -> bool {
        self.response_key.as_ref() == Some(key) || self.job.is_ready(rows, key)
    }

    fn payer(&self) -> Option<Payer> {
        self.payer
    }

    fn committed(&mut self) {
        if !self.was_answered {
            self.job.committed();
        }
    }

    fn extra_keys(&self) -> Option<Span> {
        self.job.extra_keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_response_keeps_its_format() {
        record::assert_format(
            &StoredResponse { sequence: 7, output: Some("ok".into()) },
            b"\x92\x07\xc4\x02ok",
        );
        record::assert_format(&StoredResponse { sequence: 7, output: None }, b"\x92\x07\xc0");
    }
}
