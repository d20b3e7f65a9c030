//! A large data set, for tests that need long files and slow transfers.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::client::KeyValue;
use crate::cluster::Node;

const PREFIX: &str = "bulk/";
const VALUE_BYTES: usize = 32 << 10;
const CONCURRENT_PUTS: usize = 16;

/// A set of numbered key-value pairs. Each value is derived from the number of its pair and does not compress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LargeData {
    pairs: u64,
}

impl LargeData {
    pub fn of_mib(mib: u64) -> Self {
        Self { pairs: (mib << 20) / VALUE_BYTES as u64 }
    }

    pub fn bytes(&self) -> u64 {
        self.pairs * VALUE_BYTES as u64
    }

    /// Write all pairs through one node.
    pub async fn write(&self, node: &Node) -> Result<()> {
        let client = &node.retrying_client()?;
        stream::iter(0..self.pairs)
            .map(|number| async move {
                let put = client.put(key(number), value(number)).await;
                put.with_context(|| format!("pair {number} of {}", self.pairs)).map(|_| ())
            })
            .buffer_unordered(CONCURRENT_PUTS)
            .try_collect()
            .await
    }

    /// The keys, and the sizes of their values.
    pub fn sizes(&self) -> impl Iterator<Item = (Bytes, u64)> {
        (0..self.pairs).map(|number| (key(number), VALUE_BYTES as u64))
    }

    /// All pairs, in an order in which the first pairs already cover the keys evenly.
    pub fn scattered(&self) -> impl Iterator<Item = KeyValue> {
        let mut numbers: Vec<u64> = (0..self.pairs).collect();
        numbers.sort_by_key(|number| number.reverse_bits());
        numbers.into_iter().map(|number| (key(number), value(number)))
    }

    /// Check that a full scan returned exactly the pairs of this data set. Other keys are ignored.
    pub fn check(&self, content: &[KeyValue]) -> Result<()> {
        let ours = content.iter().filter(|(key, _)| key.starts_with(PREFIX.as_bytes()));
        let found: BTreeMap<Bytes, Bytes> = ours.cloned().collect();
        for number in 0..self.pairs {
            let is_correct = found.get(&key(number)).is_some_and(|found| *found == value(number));
            ensure!(is_correct, "pair {number} of {} is missing or wrong", self.pairs);
        }
        ensure!(found.len() as u64 == self.pairs, "found {} pairs, expected {}", found.len(), self.pairs);
        Ok(())
    }
}

fn key(number: u64) -> Bytes {
    format!("{PREFIX}{number:08}").into()
}

fn value(number: u64) -> Bytes {
    let mut value = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64(number).fill_bytes(&mut value);
    value.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_wrong_and_extra_pairs_are_detected() {
        let large_data = LargeData { pairs: 3 };
        let complete: Vec<KeyValue> = (0..3).map(|number| (key(number), value(number))).collect();
        large_data.check(&complete).expect("complete");
        assert!(large_data.check(&complete[..2]).is_err());
        let mut wrong = complete.clone();
        wrong[1].1 = value(2);
        assert!(large_data.check(&wrong).is_err());
        let extra = [complete.clone(), vec![(key(3), value(3))]].concat();
        assert!(large_data.check(&extra).is_err());
        let others = [complete, vec![(Bytes::from_static(b"load/x"), value(3))]].concat();
        large_data.check(&others).expect("other keys are ignored");
    }
}
