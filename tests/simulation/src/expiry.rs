//! Checks that values do not expire early (ADR 64).

use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::{Consistency, NodeClient, request_id};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::time::sleep;

const TOLERANCE: Duration = Duration::from_millis(500);
const READ_INTERVAL: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct EarlyExpiry {
    key: Bytes,
    age: Duration,
    ttl: Duration,
}

impl fmt::Display for EarlyExpiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, age, ttl } = self;
        write!(f, "early expiry: {key:?} is missing after {} of {} ms", age.as_millis(), ttl.as_millis())
    }
}

/// Writes values with a time to live, and reads each of them until it may expire. Returns the first value that was
/// missing too early.
pub async fn watch_values(
    prefix: &'static str,
    clients: Vec<NodeClient>,
    mut random: StdRng,
    stopped: watch::Receiver<bool>,
) -> Option<EarlyExpiry> {
    for number in (0..).take_while(|_| !*stopped.borrow()) {
        let key = Bytes::from(format!("{prefix}/expiring/{number}"));
        let ttl_ms = random.random_range(1000..=6000);
        let change = Some(v1::mutation::Change::Put("value".into()));
        let mutations = vec![v1::Mutation { key: key.clone(), change, ttl_ms, expire_at: 0 }];
        let request = v1::CommitRequest { mutations, request_id: request_id(), ..Default::default() };
        let began = Instant::now();
        let is_stored =
            clients.choose(&mut random)?.with_deadline(CALL_TIMEOUT).commit(request).await.is_ok();
        let must_exist = || is_stored && began.elapsed() + TOLERANCE < Duration::from_millis(ttl_ms);
        sleep(READ_INTERVAL).await;
        while must_exist() {
            let client = clients.choose(&mut random)?.with_deadline(CALL_TIMEOUT);
            if matches!(client.get(key.clone(), Consistency::Linearizable).await, Ok(None)) && must_exist() {
                tracing::error!("{key:?} has expired early");
                return Some(EarlyExpiry { key, age: began.elapsed(), ttl: Duration::from_millis(ttl_ms) });
            }
            sleep(READ_INTERVAL).await;
        }
    }
    None
}
