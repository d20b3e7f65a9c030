//! A client whose transactions write two keys.

use std::ops::Range;

use anyhow::Result;
use elastickv_proto::v1;
use elastickv_tests::client::Channel;
use elastickv_tests::client::request_id;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use v1::txn_client::TxnClient;

use crate::load::{Caller, VALUE_BYTES, key, random_value};

#[derive(Debug)]
pub struct TransactionClient {
    service: TxnClient<Channel>,
    /// The numbers of the first keys. Concurrent clients need different ones, so that they do not conflict.
    keys: Range<u64>,
    /// The second key directly follows the key whose number is higher by this distance.
    distance: u64,
    /// Whether to call `Begin` and to validate both keys. Otherwise, a transaction is a single `Commit`.
    begins: bool,
    random: StdRng,
}

impl TransactionClient {
    pub fn new(channel: Channel, keys: Range<u64>, distance: u64, begins: bool) -> Self {
        let random = StdRng::seed_from_u64(keys.start);
        Self { service: TxnClient::new(channel), keys, distance, begins, random }
    }
}

impl Caller for TransactionClient {
    async fn call(&mut self) -> Result<()> {
        let number = self.random.random_range(self.keys.clone());
        let keys = [key(number), [&key(number + self.distance)[..], b"/second"].concat().into()];
        let mut request = v1::CommitRequest { request_id: request_id(), ..Default::default() };
        if self.begins {
            request.start_ts = self.service.begin(v1::BeginRequest::default()).await?.into_inner().ts;
            request.read_keys = keys.to_vec();
        }
        for key in keys {
            let change = Some(v1::mutation::Change::Put(random_value(VALUE_BYTES, &mut self.random)));
            request.mutations.push(v1::Mutation { key, change, ..Default::default() });
        }
        self.service.commit(request).await?;
        Ok(())
    }
}
