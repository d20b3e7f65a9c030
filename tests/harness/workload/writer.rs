use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::value::{fresh_key, hot_key};
use super::{RequestOutcome, TimedCall, WorkloadProgress, WriteKind, WriteOperation, WriterConfig, WriterId};
use crate::client::{ErrorOutcome, NodeClient, request_id};

/// The delay before the first retry. The delay doubles with each consecutive error, as in real clients. This backoff
/// limits the number of rejected writes while a slow machine restarts nodes.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_millis(160);

/// On average, one in this many writes to a hot key is a delete.
const DELETE_ONE_IN: u64 = 8;

/// Write until the workload is stopped. After an error, continue with the next client.
pub(super) async fn run(
    writer: WriterId,
    mut clients: Vec<NodeClient>,
    config: WriterConfig,
    progress: Arc<WorkloadProgress>,
) -> Vec<WriteOperation> {
    let (mut operations, mut backoff) = (Vec::new(), INITIAL_BACKOFF);
    while let Some(client) = clients.first()
        && !progress.is_stopped()
    {
        let (key, change) = plan(writer, config.first + operations.len() as u64, config.hot_keys);
        let begun = Instant::now();
        let outcome = write(client, key.clone(), change.value_after(writer, config.value_bytes)).await;
        progress.count(&outcome);
        let failed = outcome != RequestOutcome::Acknowledged;
        let call = TimedCall { begun, ended: Instant::now(), outcome };
        operations.push(WriteOperation { writer, key, change, call });
        if failed {
            clients.rotate_left(1);
            tokio::time::sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        } else {
            backoff = INITIAL_BACKOFF;
        }
    }
    operations
}

fn plan(writer: WriterId, number: u64, hot_keys: u64) -> (Bytes, WriteKind) {
    let half = number / 2;
    if number.is_multiple_of(2) || hot_keys == 0 {
        (fresh_key(writer, number), WriteKind::Put(number))
    } else if half % DELETE_ONE_IN == DELETE_ONE_IN - 1 {
        (hot_key(writer, half % hot_keys), WriteKind::Delete(number))
    } else {
        (hot_key(writer, half % hot_keys), WriteKind::Put(number))
    }
}

async fn write(client: &NodeClient, key: Bytes, value: Option<Bytes>) -> RequestOutcome {
    let response = match value {
        Some(value) => client.put(key, value, request_id()).await.map(|response| response.success),
        None => client.delete(key, request_id()).await.map(|response| response.success),
    };
    match response {
        Ok(true) => RequestOutcome::Acknowledged,
        Ok(false) => RequestOutcome::Unknown("answered without success".to_owned()),
        Err(error) if error.outcome() == ErrorOutcome::NoEffect => RequestOutcome::Refused(error.kind()),
        Err(error) => RequestOutcome::Unknown(error.kind()),
    }
}
