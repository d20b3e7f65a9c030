//! Keeps a timestamp readable while garbage collection removes older versions.
//!
//! A scan puts a *hold* on its timestamp, which keeps the timestamp readable. Only the leader knows this hold, so a
//! leader change loses it. To renew the hold, the test repeatedly asks all nodes for the first page of a scan at this
//! timestamp.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_tests::client::NodeClient;
use futures_util::future::join_all;
use tokio::task::JoinHandle;

const RENEW_INTERVAL: Duration = Duration::from_millis(200);
const DEADLINE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct HoldRenewer(JoinHandle<()>);

impl HoldRenewer {
    pub fn at(ts: u64, clients: &[NodeClient]) -> Self {
        let clients: Vec<_> = clients.iter().map(|client| client.with_deadline(DEADLINE)).collect();
        let hold = rand::random::<[u8; 16]>().to_vec().into();
        let request = v1::ScanRequest { ts, limit: 1, keys_only: true, hold, ..Default::default() };
        Self(tokio::spawn(async move {
            loop {
                join_all(clients.iter().map(|client| client.scan(request.clone()))).await;
                tokio::time::sleep(RENEW_INTERVAL).await;
            }
        }))
    }
}

impl Drop for HoldRenewer {
    fn drop(&mut self) {
        self.0.abort();
    }
}
