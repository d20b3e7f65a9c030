//! Messages from another part of the server, such as the events of a bucket.
//!
//! A *source* numbers its messages, and sends them in order until it knows that they have arrived. The queue stores the
//! highest number of each source in the transaction of the messages. This watermark makes a repeated send idempotent.

use bytes::Bytes;
use elastickv_store::{Row, Transaction, record};
use elastickv_sys::safety_rules::SafetyRule;
use serde::{Deserialize, Serialize};

use super::layout::get;
use super::messages::arrival;
use super::shard::OpenQueue;
use super::{LeaderCommand, QueueId, SHARDS};
use crate::error::{Error, Result};
use crate::message::Message;

/// A watermark must survive a purge, so only its expiry deletes it.
const WATERMARK_LIFETIME_MS: u64 = 365 * 24 * 3600 * 1000;

/// Appends numbered messages to a standard queue. The size limit of the queue does not apply.
#[derive(Debug, Serialize, Deserialize)]
pub struct Relay {
    pub queue: QueueId,
    /// It becomes a part of a key, which is not encrypted. Without a source, the numbers are ignored.
    pub source: Option<Bytes>,
    pub messages: Vec<(u64, Message)>,
}

#[derive(Serialize, Deserialize)]
struct Watermark {
    number: u64,
}

impl Relay {
    /// A source always uses the same shard.
    fn shard(&self) -> u8 {
        self.source.as_ref().and_then(|source| source.last()).map_or(0, |byte| byte % SHARDS)
    }
}

impl LeaderCommand<Error> for Relay {
    const NAME: &'static str = "relay";
    type Output = ();

    fn home(&self) -> Bytes {
        self.queue.shard(self.shard())
    }

    fn run(mut self, rows: &Transaction) -> Result<()> {
        let shard = self.shard();
        let mut queue = OpenQueue::open(rows, self.queue, shard)?;
        if let Some(source) = &self.source
            && !SafetyRule::EventWatermark.is_disabled()
        {
            let key = self.queue.watermark_key(shard, source);
            let reached = get::<Watermark>(rows, &key)?.map(|watermark| watermark.number);
            self.messages.retain(|(number, _)| Some(*number) > reached);
            if let Some(&(number, _)) = self.messages.last() {
                let expire_at = Some(rows.ttl_start_ms() + WATERMARK_LIFETIME_MS);
                rows.put(key, Row { value: record::encode(&Watermark { number }), expire_at })?;
            }
        }
        for (_, message) in self.messages {
            let (place, _) = queue.place_of(&message, shard);
            let delivery = arrival(rows, queue.settings.delay_seconds);
            queue.shard(place)?.insert(&message, delivery)?;
        }
        queue.save()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watermark_keeps_its_format() {
        record::assert_format(&Watermark { number: 1 }, b"\x91\x01");
    }
}
