//! The commands that send, receive and delete messages.
//!
//! A receive has two phases. [`Receive`] is a write: it hides messages, and returns a [`MessageClaim`] for each.
//! [`LoadMessages`] is a read: it fetches the bodies of the claims. This keeps large bodies out of the lane of the
//! writer. If a node fails between the phases, the messages become visible again when their timeout ends.
//!
//! Nothing runs at the moment when a timer ends. The next receive finds the timers that are due, and releases their
//! messages. It also moves dead letters, in the same transaction, so a message is always in exactly one queue.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_store::{Row, Transaction, record};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};

use super::layout::{Position, QueueRow, get, home_shard};
use super::redrive::may_write;
use super::shard::{Delivery, OpenQueue, ReadySearch, Shard, Visibility, millis};
use super::{LeaderCommand, QueueId, QueueName, SHARDS};
use crate::attributes::MAX_VISIBILITY_SECONDS;
use crate::error::{Code, Error, Result};
use crate::message::Message;

/// How long a deduplication id or the id of a receive attempt is remembered. A row can expire 500 ms early.
const DEDUPLICATION_MS: u64 = 5 * 60 * 1000 + 500;
/// A receive has a limited number of steps, because the other requests of its lane wait for it.
const RECEIVE_STEPS: usize = 160;
const RELEASE_STEPS: usize = 32;
/// A dead letter is copied, so it counts as this many steps.
const DEAD_LETTER_STEPS: usize = 10;
const POSTPONEMENT_SECONDS: u32 = 30;

#[derive(Debug, Serialize, Deserialize)]
pub struct NewMessage {
    pub message: Message,
    pub delay_seconds: Option<u32>,
    /// The deduplication id is the SHA-256 of the body, because the sender has given none.
    pub has_default_id: bool,
}

/// Appends messages to a queue. A standard queue stores them in `shard`. A FIFO queue stores each message in the
/// shard of its message group.
#[derive(Debug, Serialize, Deserialize)]
pub struct Send {
    pub queue: QueueId,
    pub shard: u8,
    pub messages: Vec<NewMessage>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Sent {
    /// The number of shards that the queue uses.
    pub shards: u8,
    /// One result for each message. A duplicate gets the result of the original.
    pub results: Vec<Result<SentMessage>>,
}

/// What the sender learns about a message. A FIFO queue stores it under the deduplication id.
#[derive(Debug, Serialize, Deserialize)]
pub struct SentMessage {
    #[serde(with = "serde_bytes")]
    pub id: [u8; 16],
    pub sequence: u64,
}

/// The result of a receive with an attempt id. It is stored, so that a retry gets the same messages.
#[derive(Serialize, Deserialize)]
struct ReceiveAttempt {
    claims: Vec<MessageClaim>,
}

/// One receive of one message. Its receipt handle contains this value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MessageClaim {
    pub shard: u8,
    position: Position,
    /// Tells this receive from other receives of the same message.
    receipt: u64,
}

/// Hides messages. It does not return their bodies, because its output may be stored for a repeated call.
#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("Receive({queue:?})")]
pub struct Receive {
    pub queue: QueueName,
    pub shards: Vec<u8>,
    pub max_messages: usize,
    pub visibility_seconds: Option<u32>,
    pub attempt_id: Option<String>,
    /// Delays dead letters instead of moving them, because their queue cannot take them now.
    pub postpones_dead_letters: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Received {
    pub claims: Vec<MessageClaim>,
    /// False if the visibility timeout is zero.
    pub is_exclusive: bool,
    /// The number of shards that the queue uses.
    pub shards: u8,
    /// The default wait of the queue.
    pub wait_seconds: u32,
    /// The time until a message may be available without a change of the queue.
    pub next_in_ms: Option<u64>,
    /// Without claims: a change of one of these keys after `read_at` may make a message available.
    pub watched_keys: Vec<Bytes>,
    pub read_at: Timestamp,
}

/// Reads the messages of claims. Omits a message that was deleted in the meantime.
#[derive(Debug, Serialize, Deserialize)]
pub struct LoadMessages {
    pub queue: QueueId,
    pub claims: Vec<MessageClaim>,
    /// Also omits a message whose visibility timeout has ended, for example during a failover.
    pub is_exclusive: bool,
}

/// Reads the oldest messages of some shards, and changes nothing.
#[derive(Debug, Serialize, Deserialize)]
pub struct PeekMessages {
    pub queue: QueueId,
    pub shards: Vec<u8>,
    pub limit: NonZeroUsize,
}

/// A message with the state of its delivery.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoredMessage {
    pub message: Message,
    pub(crate) claim: MessageClaim,
    pub sent_ms: u64,
    pub sequence: u64,
    pub receives: u32,
    pub first_received_ms: u64,
    /// Set while the message is delayed or in flight.
    pub hidden_until_ms: Option<u64>,
    pub is_delayed: bool,
}

/// Deletes each message, or sets its visibility timeout.
#[derive(Debug, Serialize, Deserialize)]
pub struct UpdateMessages {
    pub queue: QueueId,
    pub claims: Vec<(MessageClaim, MessageUpdate)>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum MessageUpdate {
    Delete,
    /// Sets the visibility timeout, counted from now. Zero makes the message visible.
    Hide {
        seconds: u32,
    },
}

/// The end of a period must never come early, even if the clock of this leader lags. So it is compared with wall time.
fn deadline_ms(rows: &Transaction, seconds: u32) -> u64 {
    if seconds == 0 { rows.wall_ms() } else { rows.ttl_start_ms() + millis(seconds) }
}

/// Writes a record that expires after the deduplication interval.
fn remember(rows: &Transaction, key: Bytes, value: &impl Serialize) -> Result<()> {
    let expire_at = Some(rows.ttl_start_ms() + DEDUPLICATION_MS);
    Ok(rows.put(key, Row { value: record::encode(value), expire_at })?)
}

/// The state of a message that arrives now.
pub fn arrival(rows: &Transaction, delay_seconds: u32) -> Delivery {
    Delivery {
        position: Position { unix_ms: rows.now_ms(), sequence: 0 },
        visibility: if delay_seconds > 0 { Visibility::Delayed } else { Visibility::Visible },
        due_ms: if delay_seconds > 0 { deadline_ms(rows, delay_seconds) } else { rows.now_ms() },
        ..Delivery::default()
    }
}

/// A shard of another queue that needs no other group, if there is one.
pub fn nearby_shard(rows: &Transaction, queue: QueueId, preferred: u8) -> u8 {
    let mut all = (0..SHARDS).map(|offset| (preferred + offset) % SHARDS);
    all.find(|shard| rows.is_at_home(&queue.shard(*shard))).unwrap_or(preferred)
}

impl LeaderCommand<Error> for Send {
    const NAME: &'static str = "send";
    type Output = Sent;

    fn home(&self) -> Bytes {
        self.queue.shard(self.shard)
    }

    fn run(self, rows: &Transaction) -> Result<Sent> {
        let mut queue = OpenQueue::open(rows, self.queue, self.shard)?;
        let settings = queue.settings.clone();
        let mut results = Vec::new();
        for NewMessage { message, delay_seconds, has_default_id } in self.messages {
            if has_default_id && !settings.deduplicates_by_content {
                return Err(Code::InvalidParameterValue.with(
                    "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId \
                     provided explicitly",
                ));
            }
            if message.size() > settings.max_bytes as usize {
                results.push(Err(Code::InvalidParameterValue.with(format!(
                    "One or more parameters are invalid. Reason: Message must be shorter than {} bytes.",
                    settings.max_bytes
                ))));
                continue;
            }
            let (shard, group) = queue.place_of(&message, self.shard);
            let key = deduplication_key(&mut queue, &message, shard)?;
            if let Some(key) = &key
                && let Some(original) = get::<SentMessage>(rows, key)?
            {
                results.push(Ok(original));
                continue;
            }
            let delivery =
                Delivery { group, ..arrival(rows, delay_seconds.unwrap_or(settings.delay_seconds)) };
            let sequence = queue.shard(shard)?.insert(&message, delivery)?;
            let sent = SentMessage { id: message.id, sequence };
            if let Some(key) = key {
                remember(rows, key, &sent)?;
            }
            results.push(Ok(sent));
        }
        queue.save()?;
        Ok(Sent { shards: settings.shards, results })
    }
}

/// Returns `None` for a message of a standard queue. If the ids apply to the whole queue, shard 0 stores all of them.
fn deduplication_key(queue: &mut OpenQueue<'_>, message: &Message, shard: u8) -> Result<Option<Bytes>> {
    let (Some(group), Some(id)) = (&message.group_id, &message.deduplication_id) else { return Ok(None) };
    if SafetyRule::QueueDeduplication.is_disabled() {
        return Ok(None);
    }
    let (shard, group) = if queue.settings.deduplicates_per_group { (shard, &**group) } else { (0, "") };
    let hash = queue.hash(&[group, id]);
    Ok(Some(queue.shard(shard)?.key(QueueRow::Deduplication, &hash)))
}

impl LeaderCommand<Error> for Receive {
    const NAME: &'static str = "receive";
    type Output = Received;

    fn home(&self) -> Bytes {
        self.queue.id.shard(home_shard(self.shards.iter().copied()))
    }

    fn run(self, rows: &Transaction) -> Result<Received> {
        let mut queue = OpenQueue::with_shards(rows, self.queue.id, &self.shards)?;
        let timeout = self.visibility_seconds.unwrap_or(queue.settings.visibility_seconds);
        let timeout = if SafetyRule::QueueVisibility.is_disabled() { 0 } else { timeout };
        let due_ms = deadline_ms(rows, timeout);
        let claims = match &self.attempt_id {
            Some(attempt_id) => self.claim_once(rows, &mut queue, attempt_id, due_ms)?,
            None => self.claim(rows, &mut queue, due_ms)?,
        };
        let next_ms = queue.shards.values().filter_map(Shard::next_available_ms).min();
        let mut watched_keys = Vec::new();
        if claims.is_empty() {
            watched_keys.extend(queue.shards.values().map(|shard| shard.key(QueueRow::Counters, &[])));
            // A purge or a deletion changes only the settings.
            watched_keys.extend(self.shards.first().map(|shard| queue.id.settings_key(*shard)));
        }
        let received = Received {
            claims,
            is_exclusive: timeout > 0,
            shards: queue.settings.shards,
            wait_seconds: queue.settings.wait_seconds,
            next_in_ms: next_ms.map(|due| due.saturating_sub(rows.wall_ms())),
            watched_keys,
            read_at: rows.timestamp(),
        };
        queue.save()?;
        Ok(received)
    }
}

/// Extends the visibility timeout of all claims. If one is no longer valid, it changes nothing and returns false.
fn renew_claims(queue: &mut OpenQueue<'_>, claims: &[MessageClaim], due_ms: u64) -> Result<bool> {
    let mut deliveries = Vec::new();
    for claim in claims {
        let found = queue.shard(claim.shard)?.find(claim.position)?;
        let Some(delivery) = found.filter(|delivery| delivery.receipt == claim.receipt) else {
            return Ok(false);
        };
        deliveries.push(delivery);
    }
    for (claim, old) in claims.iter().zip(deliveries) {
        let new = Delivery { visibility: Visibility::InFlight, due_ms: due_ms.max(old.due_ms), ..old };
        queue.shard(claim.shard)?.update(&old, &new)?;
    }
    Ok(true)
}

impl Receive {
    /// Like [`Self::claim`], but a retry of the attempt gets the same claims while all of them are valid.
    fn claim_once(
        &self,
        rows: &Transaction,
        queue: &mut OpenQueue<'_>,
        attempt_id: &str,
        due_ms: u64,
    ) -> Result<Vec<MessageClaim>> {
        let hash = queue.hash(&[attempt_id]);
        let key = queue.shard(0)?.key(QueueRow::Attempt, &hash);
        if let Some(ReceiveAttempt { claims }) = get(rows, &key)?
            && renew_claims(queue, &claims, due_ms)?
        {
            return Ok(claims);
        }
        let attempt = ReceiveAttempt { claims: self.claim(rows, queue, due_ms)? };
        if !attempt.claims.is_empty() {
            remember(rows, key, &attempt)?;
        }
        Ok(attempt.claims)
    }

    /// Claims the oldest ready messages, and hides them until `due_ms`. On the way, it deletes expired messages and
    /// moves dead letters. It may stop early, because its steps are limited.
    fn claim(&self, rows: &Transaction, queue: &mut OpenQueue<'_>, due_ms: u64) -> Result<Vec<MessageClaim>> {
        for shard in queue.shards.values_mut() {
            shard.release_due(RELEASE_STEPS)?;
        }
        let mut claims = Vec::new();
        let mut steps = 0;
        // The last message that was claimed, if the next message of its group may follow.
        let mut previous: Option<(u8, Delivery)> = None;
        while claims.len() < self.max_messages && steps < RECEIVE_STEPS {
            steps += 1;
            let (number, found) = match previous {
                Some((number, previous)) => (number, queue.shard(number)?.next_of_group(&previous)?),
                None => match queue.find_ready()? {
                    ReadySearch::Found { shard, position } => {
                        (shard, Some(queue.shard(shard)?.delivery(position)?))
                    }
                    ReadySearch::Unfinished => continue,
                    ReadySearch::Empty => break,
                },
            };
            let Some(old) = found.filter(|delivery| delivery.visibility == Visibility::Visible) else {
                previous = None;
                continue;
            };
            // A first receive does not read the body here, because it could be large.
            let is_deleted = old.receives > 0 && queue.shard(number)?.is_message_deleted(old.position);
            if is_deleted || queue.is_expired(old.position) {
                queue.shard(number)?.remove(&old)?;
            } else if self.move_dead_letter(rows, queue, number, &old)? {
                steps += DEAD_LETTER_STEPS;
            } else {
                let shard = queue.shard(number)?;
                let new = Delivery {
                    visibility: Visibility::InFlight,
                    due_ms,
                    receives: old.receives.saturating_add(1),
                    first_received_ms: if old.receives == 0 { rows.now_ms() } else { old.first_received_ms },
                    last_received_ms: rows.now_ms(),
                    receipt: shard.next_sequence(),
                    ..old
                };
                shard.update(&old, &new)?;
                claims.push(MessageClaim { shard: number, position: new.position, receipt: new.receipt });
                previous = new.group.map(|_| (number, new));
            }
        }
        Ok(claims)
    }

    /// Moves a message that was received too often, or postpones that. Returns false if the message may be received
    /// again, if its dead-letter queue no longer exists, or if the author of the policy has lost a grant.
    fn move_dead_letter(
        &self,
        rows: &Transaction,
        queue: &mut OpenQueue<'_>,
        number: u8,
        old: &Delivery,
    ) -> Result<bool> {
        let receives = old.receives.checked_sub(old.earlier_receives).ok_or_else(Error::damaged)?;
        let Some(policy) = queue.settings.redrive.as_ref().filter(|policy| receives >= policy.max_receives)
        else {
            return Ok(false);
        };
        let is_allowed = rows
            .permissions_of(queue.settings.redrive_author.as_ref())
            .map(|grants| may_write(&grants, &self.queue.name) && may_write(&grants, &policy.queue));
        if is_allowed == Some(false) {
            return Ok(false);
        }
        if is_allowed.is_none()
            || self.postpones_dead_letters
            || rows.quotas().admit(format_args!("queue:{}", policy.queue), 0).is_err()
        {
            let new = Delivery {
                visibility: Visibility::Delayed,
                due_ms: deadline_ms(rows, POSTPONEMENT_SECONDS),
                ..*old
            };
            queue.shard(number)?.update(old, &new)?;
            return Ok(true);
        }
        let id = QueueName::of(rows, &policy.queue).id;
        let preferred = nearby_shard(rows, id, number);
        let Some(mut target) = OpenQueue::find(rows, id, preferred)? else { return Ok(false) };
        let shard = queue.shard(number)?;
        let mut message = match shard.message(old.position) {
            Err(_) if shard.is_message_lost(old.position) => return Ok(false),
            message => Message { source_queue: Some(self.queue.name.clone()), ..message? },
        };
        shard.remove(old)?;
        let (place, group) = target.place_of(&message, preferred);
        let Delivery { receives, first_received_ms, .. } = *old;
        let mut new =
            Delivery { group, receives, earlier_receives: receives, first_received_ms, ..arrival(rows, 0) };
        if target.settings.is_fifo {
            message.deduplication_id = Some(message.id_text());
        } else {
            // As on AWS, the retention period still counts from the original send.
            new.position = old.position;
        }
        if !SafetyRule::QueueDeadLetters.is_disabled() {
            target.shard(place)?.insert(&message, new)?;
        }
        target.save()?;
        Ok(true)
    }
}

fn load(
    rows: &Transaction,
    queue: &mut OpenQueue<'_>,
    shard: u8,
    delivery: Delivery,
) -> Result<StoredMessage> {
    let Delivery { position, receipt, receives, first_received_ms, visibility, due_ms, .. } = delivery;
    let message = queue.shard(shard)?.message(position)?;
    rows.meter().charge_result(message.size())?;
    Ok(StoredMessage {
        message,
        claim: MessageClaim { shard, position, receipt },
        sent_ms: position.unix_ms,
        sequence: position.sequence,
        receives,
        first_received_ms,
        hidden_until_ms: (visibility != Visibility::Visible && due_ms > rows.wall_ms()).then_some(due_ms),
        is_delayed: visibility == Visibility::Delayed,
    })
}

impl LeaderCommand<Error> for LoadMessages {
    const NAME: &'static str = "load";
    type Output = Vec<StoredMessage>;

    fn home(&self) -> Bytes {
        self.queue.shard(home_shard(self.claims.iter().map(|claim| claim.shard)))
    }

    fn run(self, rows: &Transaction) -> Result<Vec<StoredMessage>> {
        let home = home_shard(self.claims.iter().map(|claim| claim.shard));
        let mut queue = OpenQueue::open(rows, self.queue, home)?;
        let mut messages = Vec::new();
        let mut blocked_groups = Vec::new();
        for MessageClaim { shard, position, receipt } in self.claims {
            let is_valid =
                |delivery: &Delivery| !self.is_exclusive || delivery.is_held_by(receipt, rows.wall_ms());
            match queue.shard(shard)?.find(position)?.filter(is_valid) {
                Some(delivery) => match load(rows, &mut queue, shard, Delivery { receipt, ..delivery }) {
                    // It stays in the queue, because a stopped member may have a copy.
                    Err(_) if queue.shard(shard)?.is_message_lost(position) => {
                        blocked_groups.extend(delivery.group)
                    }
                    Ok(_) if delivery.group.is_some_and(|group| blocked_groups.contains(&group)) => {}
                    loaded => messages.push(loaded?),
                },
                // The next message of its group must not overtake it.
                None if queue.settings.is_fifo => break,
                None => {}
            }
        }
        Ok(messages)
    }
}

impl LeaderCommand<Error> for PeekMessages {
    const NAME: &'static str = "peek";
    type Output = Vec<StoredMessage>;

    fn home(&self) -> Bytes {
        self.queue.shard(home_shard(self.shards.iter().copied()))
    }

    fn run(self, rows: &Transaction) -> Result<Vec<StoredMessage>> {
        let mut queue = OpenQueue::with_shards(rows, self.queue, &self.shards)?;
        let mut found = Vec::new();
        for (number, shard) in &queue.shards {
            found.extend(shard.oldest(self.limit)?.into_iter().map(|delivery| (*number, delivery)));
        }
        found.sort_by_key(|(_, delivery)| delivery.position);
        let oldest = found.into_iter().take(self.limit.get());
        oldest.map(|(shard, delivery)| load(rows, &mut queue, shard, delivery)).collect()
    }
}

impl LeaderCommand<Error> for UpdateMessages {
    const NAME: &'static str = "update";
    /// The reason for each refusal.
    type Output = Vec<Result<(), String>>;

    fn home(&self) -> Bytes {
        self.queue.shard(home_shard(self.claims.iter().map(|(claim, _)| claim.shard)))
    }

    fn run(self, rows: &Transaction) -> Result<Self::Output> {
        let home = home_shard(self.claims.iter().map(|(claim, _)| claim.shard));
        let mut queue = OpenQueue::open(rows, self.queue, home)?;
        let mut results = Vec::new();
        for (claim, change) in self.claims {
            results.push(update(rows, &mut queue, claim, change)?.map_err(str::to_owned));
        }
        queue.save()?;
        Ok(results)
    }
}

/// The inner error refuses only this claim. The outer error fails the whole command.
fn update(
    rows: &Transaction,
    queue: &mut OpenQueue<'_>,
    claim: MessageClaim,
    change: MessageUpdate,
) -> Result<Result<(), &'static str>> {
    // In a standard queue, the handles of earlier receives work too, as on AWS.
    let is_fifo = queue.settings.is_fifo;
    let shard = queue.shard(claim.shard)?;
    let Some(old) = shard.find(claim.position)?.filter(|delivery| delivery.receipt != 0) else {
        let reason = "Message does not exist or is not available for visibility timeout change.";
        return Ok(match change {
            // A deletion is idempotent.
            MessageUpdate::Delete => Ok(()),
            MessageUpdate::Hide { .. } => Err(reason),
        });
    };
    if is_fifo && !old.is_held_by(claim.receipt, rows.wall_ms()) {
        return Ok(Err("The receipt handle has expired."));
    }
    match change {
        MessageUpdate::Delete if SafetyRule::QueueDeletes.is_disabled() => {}
        MessageUpdate::Delete => shard.remove(&old)?,
        MessageUpdate::Hide { seconds } => {
            // A client cannot know the exact time of its receive, so whole seconds count.
            let elapsed = rows.now_ms().saturating_sub(old.last_received_ms) / 1000;
            if elapsed + u64::from(seconds) > MAX_VISIBILITY_SECONDS.into() {
                return Ok(Err(
                    "Total VisibilityTimeout for the message is beyond the limit [43200 seconds]",
                ));
            }
            let visibility = if seconds == 0 { Visibility::Visible } else { Visibility::InFlight };
            shard.update(&old, &Delivery { visibility, due_ms: deadline_ms(rows, seconds), ..old })?;
        }
    }
    Ok(Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_for_retries_keep_their_format() {
        let sent = SentMessage { id: *b"0123456789abcdef", sequence: 1 };
        record::assert_format(&sent, b"\x92\xc4\x100123456789abcdef\x01");
        let claim = MessageClaim { shard: 1, position: Position { unix_ms: 2, sequence: 3 }, receipt: 4 };
        record::assert_format(&ReceiveAttempt { claims: vec![claim] }, b"\x91\x91\x93\x01\x92\x02\x03\x04");
    }
}
