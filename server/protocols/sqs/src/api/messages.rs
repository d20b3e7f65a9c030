//! The operations on messages. A single operation is a batch with one entry.
//!
//! The entries of a batch succeed or fail independently. In a `Result<Vec<Result<_>>>`, the outer error fails the
//! request, and an inner error fails one entry. Only the valid entries go to the leader. Afterwards, its results are
//! merged with the errors of the other entries, in the order of the request.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use elastickv_access::Action;
use elastickv_sys::random;
use serde_json::json;

use super::{
    AttributeParameters, Client, SqsParameters, decode_token, encode_token, in_range, without_empty,
};
use crate::Json;
use crate::attributes::{
    self, MAX_DELAY_SECONDS, MAX_VISIBILITY_SECONDS, MAX_WAIT_SECONDS, is_fifo, is_simple_name,
};
use crate::error::{Code, Error, Result, quoted};
use crate::message::{
    AttributeValue, Attributes, MAX_MESSAGE_BYTES, Message, TRACE_HEADER, check_token, md5_of_attributes,
    md5_of_body, uuid_text,
};
use crate::storage::{
    MessageClaim, MessageUpdate, NewMessage, QueueId, QueueName, Receive, SHARDS, Send, SentMessage,
    StoredMessage, UpdateMessages,
};

const MAX_ENTRIES: usize = 10;
/// The sends within this time go to one shard of a group, so that receives find runs of messages.
const SHARD_PERIOD_MS: u64 = 250;
const WRONG_QUEUE_TYPE: &str = "The request include parameter that is not valid for this queue type.";

#[derive(Clone, Copy)]
enum UpdateKind {
    Delete,
    ChangeVisibility,
}

/// Checks the number of entries and their ids. Returns the ids.
fn check_batch(kind: &str, entries: &[SqsParameters]) -> Result<Vec<String>> {
    if entries.is_empty() {
        let message = format!("There should be at least one {kind}BatchRequestEntry in the request.");
        return Err(Code::EmptyBatchRequest.with(message));
    }
    if entries.len() > MAX_ENTRIES {
        let message =
            format!("Maximum number of entries per request are 10. You have sent {}.", entries.len());
        return Err(Code::TooManyEntriesInBatchRequest.with(message));
    }
    let mut ids = Vec::new();
    for SqsParameters { id, .. } in entries {
        if !is_simple_name(id) {
            return Err(Code::InvalidBatchEntryId.with(
                "A batch entry id can only contain alphanumeric characters, hyphens and underscores. It can be at \
                 most 80 letters long.",
            ));
        }
        if ids.contains(id) {
            return Err(Code::BatchEntryIdsNotDistinct.with(format!("Id {id} repeated.")));
        }
        ids.push(id.clone());
    }
    Ok(ids)
}

fn batch_result(ids: Vec<String>, results: Vec<Result<Json>>) -> Json {
    let mut successful = Vec::new();
    let mut failed = Vec::new();
    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(Json::Object(mut members)) => {
                members.insert("Id".to_owned(), id.into());
                successful.push(Json::from(members));
            }
            Ok(_) => successful.push(json!({"Id": id})),
            Err(Error { code, message }) => {
                failed.push(
                    json!({"Id": id, "SenderFault": true, "Code": code.query_code(), "Message": message}),
                );
            }
        }
    }
    let mut members = vec![("Successful", successful)];
    if !failed.is_empty() {
        members.push(("Failed", failed));
    }
    Json::from_iter(members)
}

fn single_result(results: Vec<Result<Json>>) -> Result<Json> {
    results.into_iter().next().unwrap_or_else(|| Err(Error::damaged()))
}

fn parse_attributes(given: BTreeMap<String, AttributeParameters>) -> Result<Attributes> {
    let mut attributes = Attributes::new();
    for (name, AttributeParameters { data_type, string_value, binary_value }) in given {
        let is_binary = data_type.starts_with("Binary") || string_value.is_none();
        let value = match binary_value {
            Some(encoded) if is_binary => {
                let invalid = |_| Code::MalformedInput.with("A BinaryValue is not valid Base64.");
                AttributeValue::Binary(BASE64_STANDARD.decode(encoded).map_err(invalid)?.into())
            }
            // `Message::check` has one error for a missing value and an empty value.
            _ => AttributeValue::Text(string_value.unwrap_or_default()),
        };
        attributes.insert(name, (data_type, value));
    }
    Ok(attributes)
}

/// In a FIFO queue, all messages have the delay of the queue.
fn parse_delay(given: Option<i64>, is_fifo: bool) -> Result<Option<u32>> {
    let reason = "DelaySeconds must be >= 0 and <= 900.";
    match in_range("DelaySeconds", given, 0..=MAX_DELAY_SECONDS, reason)? {
        Some(0) if is_fifo => Ok(None),
        Some(seconds) if is_fifo => Err(Error::invalid("DelaySeconds", seconds, WRONG_QUEUE_TYPE)),
        seconds => Ok(seconds),
    }
}

fn parse_trace_header(system: &Attributes) -> Result<Option<String>> {
    match Vec::from_iter(system)[..] {
        [] => Ok(None),
        [(name, (kind, AttributeValue::Text(text)))] if name == TRACE_HEADER && kind == "String" => {
            Ok(Some(text.clone()))
        }
        _ => Err(Code::InvalidParameterValue.with("The only system attribute is the string AWSTraceHeader.")),
    }
}

/// Validates an entry, and also returns the digests for its result. The message has no id and no sender yet.
pub fn new_message(entry: SqsParameters, is_fifo: bool) -> Result<(NewMessage, Json)> {
    let delay_seconds = parse_delay(entry.delay_seconds, is_fifo)?;
    let system = parse_attributes(entry.message_system_attributes)?;
    let trace_header = parse_trace_header(&system)?;
    let mut message = Message {
        body: entry.message_body,
        attributes: parse_attributes(entry.message_attributes)?,
        trace_header,
        group_id: entry.message_group_id,
        deduplication_id: entry.message_deduplication_id,
        ..Message::default()
    };
    message.check()?;
    if !is_fifo && let Some(id) = &message.deduplication_id {
        return Err(Error::invalid("MessageDeduplicationId", id, WRONG_QUEUE_TYPE));
    }
    if is_fifo && message.group_id.is_none() {
        return Err(Error::missing("MessageGroupId"));
    }
    let has_default_id = is_fifo && message.deduplication_id.is_none();
    if has_default_id {
        message.deduplication_id = Some(hex::encode(digest(&SHA256, message.body.as_bytes())));
    }
    let digests = json!({
        "MD5OfMessageBody": md5_of_body(&message.body),
        "MD5OfMessageAttributes": md5_of_attributes(&message.attributes),
        "MD5OfMessageSystemAttributes": md5_of_attributes(&system),
    });
    Ok((NewMessage { message, delay_seconds, has_default_id }, digests))
}

impl Client<'_> {
    /// Chooses the home of a send. In a FIFO queue, the first message decides. In a standard queue, a random shard
    /// selects one of the working Raft groups, and the time selects a shard of that group.
    async fn shard_for(&self, queue: &QueueName, first: Option<&NewMessage>) -> Result<u8> {
        let calls = self.calls();
        if is_fifo(&queue.name)
            && let Some(group) = first.and_then(|first| first.message.group_id.as_deref())
        {
            let hasher = calls.store.names().hasher().await?;
            let [first, ..] = queue.id.hash(|name| hasher.hash(name), &[group]);
            return Ok(first % calls.shard_count(queue.id));
        }
        let mut parts = calls.shards_by_group(queue.id, SHARDS);
        if parts.len() > 1 {
            parts.retain(|part| calls.seems_available(queue.id, part));
        }
        let shards = parts.concat();
        let random = shards.get(random::fast_u64() as usize % shards.len().max(1)).copied().unwrap_or(0);
        let part = parts.into_iter().find(|part| part.contains(&random));
        let period = (self.admin.service.port.clock.unix_ms() / SHARD_PERIOD_MS) as usize;
        Ok(part.and_then(|part| part.get(period % part.len()).copied()).unwrap_or(random))
    }

    async fn send(
        &self,
        queue: &QueueName,
        entries: Vec<Result<(NewMessage, Json)>>,
    ) -> Result<Vec<Result<Json>>> {
        let mut messages = Vec::new();
        let mut digests = Vec::new();
        for entry in entries {
            digests.push(entry.map(|(mut new, digests)| {
                new.message.id = self.admin.service.port.random.bytes16();
                self.sender.clone_into(&mut new.message.sender);
                new.message.trace_header = new.message.trace_header.or(self.trace_header.map(str::to_owned));
                messages.push(new);
                digests
            }));
        }
        let shard = self.shard_for(queue, messages.first()).await?;
        let sent = self.calls().run(Send { queue: queue.id, shard, messages }, self.write_mode()).await?;
        self.calls().learn_shard_count(queue.id, sent.shards);
        let mut results = sent.results.into_iter();
        let complete = |digests: Result<Json>| {
            let Json::Object(mut members) = digests? else { return Err(Error::damaged()) };
            let SentMessage { id, sequence } = results.next().ok_or_else(Error::damaged)??;
            members.insert("MessageId".to_owned(), uuid_text(id).into());
            members.insert(
                "SequenceNumber".to_owned(),
                is_fifo(&queue.name).then(|| sequence.to_string()).into(),
            );
            Ok(without_empty(members.into()))
        };
        Ok(digests.into_iter().map(complete).collect())
    }

    /// Deletes the messages of the entries, or changes their visibility.
    async fn update(
        &self,
        queue: QueueId,
        entries: &[SqsParameters],
        kind: UpdateKind,
    ) -> Result<Vec<Result<Json>>> {
        let parsed: Vec<_> = entries.iter().map(|entry| parse_update(queue, entry, kind)).collect();
        let claims = parsed.iter().flatten().copied().collect();
        let results = self.calls().run(UpdateMessages { queue, claims }, self.write_mode()).await?;
        let mut results = results.into_iter();
        let complete = |(entry, parsed): (&SqsParameters, Result<_>)| {
            parsed?;
            match results.next().ok_or_else(Error::damaged)? {
                Ok(()) => Ok(Json::Null),
                Err(reason) => Err(Error::invalid("ReceiptHandle", receipt_handle(entry)?, reason)),
            }
        };
        Ok(entries.iter().zip(parsed).map(complete).collect())
    }
}

fn parse_update(
    queue: QueueId,
    entry: &SqsParameters,
    kind: UpdateKind,
) -> Result<(MessageClaim, MessageUpdate)> {
    let claim = parse_handle(queue, receipt_handle(entry)?)?;
    let update = match kind {
        UpdateKind::Delete => MessageUpdate::Delete,
        UpdateKind::ChangeVisibility => {
            let seconds = visibility_timeout(entry)?.ok_or_else(|| Error::missing("VisibilityTimeout"))?;
            MessageUpdate::Hide { seconds }
        }
    };
    Ok((claim, update))
}

fn receipt_handle(entry: &SqsParameters) -> Result<&str> {
    match entry.receipt_handle.as_deref() {
        None | Some("") => Err(Error::missing("ReceiptHandle")),
        Some(handle) => Ok(handle),
    }
}

/// A client can forge a handle. So the handle must name the queue whose grant was checked.
fn parse_handle(queue: QueueId, handle: &str) -> Result<MessageClaim> {
    if let Some((id, claim)) = decode_token::<(QueueId, MessageClaim)>(handle)
        && id == queue
        && claim.shard < SHARDS
    {
        return Ok(claim);
    }
    let message = format!(r#"The input receipt handle "{}" is not a valid receipt handle."#, quoted(handle));
    Err(Code::ReceiptHandleIsInvalid.with(message))
}

fn visibility_timeout(parameters: &SqsParameters) -> Result<Option<u32>> {
    let reason = "Must be between 0 and 43200.";
    in_range("VisibilityTimeout", parameters.visibility_timeout, 0..=MAX_VISIBILITY_SECONDS, reason)
}

pub(crate) async fn send(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let queue = client.queue_for_sending(&parameters).await?;
    let entry = new_message(parameters, is_fifo(&queue.name))?;
    single_result(client.send(&queue, vec![Ok(entry)]).await?)
}

pub(crate) async fn send_batch(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let queue = client.queue_for_sending(&parameters).await?;
    let ids = check_batch("SendMessage", &parameters.entries)?;
    let is_fifo = is_fifo(&queue.name);
    if is_fifo && parameters.entries.iter().any(|entry| entry.message_group_id.is_none()) {
        return Err(Error { code: Code::InvalidParameterValue, ..Error::missing("MessageGroupId") });
    }
    let entries = Vec::from_iter(parameters.entries.into_iter().map(|entry| new_message(entry, is_fifo)));
    let bytes: usize = entries.iter().flatten().map(|(new, _)| new.message.size()).sum();
    if bytes > MAX_MESSAGE_BYTES {
        let message = format!(
            "Batch requests cannot be longer than {MAX_MESSAGE_BYTES} bytes. You have sent {bytes} bytes."
        );
        return Err(Code::BatchRequestTooLong.with(message));
    }
    Ok(batch_result(ids, client.send(&queue, entries).await?))
}

pub(crate) async fn delete(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let queue = client.queue(&parameters, Action::Write).await?;
    single_result(client.update(queue.id, &[parameters], UpdateKind::Delete).await?)
}

pub(crate) async fn delete_batch(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let queue = client.queue(&parameters, Action::Write).await?;
    let ids = check_batch("DeleteMessage", &parameters.entries)?;
    Ok(batch_result(ids, client.update(queue.id, &parameters.entries, UpdateKind::Delete).await?))
}

pub(crate) async fn change_visibility(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let queue = client.queue(&parameters, Action::Write).await?;
    single_result(client.update(queue.id, &[parameters], UpdateKind::ChangeVisibility).await?)
}

pub(crate) async fn change_visibility_batch(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let queue = client.queue(&parameters, Action::Write).await?;
    let ids = check_batch("ChangeMessageVisibility", &parameters.entries)?;
    Ok(batch_result(ids, client.update(queue.id, &parameters.entries, UpdateKind::ChangeVisibility).await?))
}

/// A receive hides messages from other consumers, so it needs the grant `write`.
pub(crate) async fn receive(client: Client<'_>, mut parameters: SqsParameters) -> Result<Json> {
    let queue = client.queue(&parameters, Action::Write).await?;
    let count = parameters.max_number_of_messages;
    let wait = parameters.wait_time_seconds;
    let count = in_range("MaxNumberOfMessages", count, 1..=10, "Must be between 1 and 10, if provided.")?;
    let wait =
        in_range("WaitTimeSeconds", wait, 0..=MAX_WAIT_SECONDS, "Must be >= 0 and <= 20, if provided.")?;
    let attempt_id = parameters.receive_request_attempt_id.take().filter(|_| is_fifo(&queue.name));
    check_token("ReceiveRequestAttemptId", attempt_id.as_deref())?;
    let request = Receive {
        queue,
        shards: Vec::new(),
        max_messages: count.unwrap_or(1) as usize,
        visibility_seconds: visibility_timeout(&parameters)?,
        attempt_id,
        postpones_dead_letters: false,
    };
    let Client { admin, connection, interruption, region, .. } = client;
    let polls = &admin.service.polls;
    let calls = &admin.service.calls;
    let messages =
        polls.receive(calls, &request, wait, || connection.next_number(), interruption.wait()).await?;
    let messages = messages.into_iter().map(|message| describe(message, &request.queue, region, &parameters));
    Ok(without_empty(Json::from_iter([("Messages", Json::from_iter(messages))])))
}

/// A pattern is a name, a prefix that is followed by `.*`, or a word for all names.
fn is_selected(name: &str, patterns: &[String]) -> bool {
    patterns.iter().any(|pattern| {
        ["All", "*", name].contains(&&**pattern)
            || pattern.strip_suffix(".*").is_some_and(|prefix| name.starts_with(prefix))
    })
}

/// A message in the response to a receive. The digest covers only the attributes that the client has asked for.
fn describe(stored: StoredMessage, queue: &QueueName, region: &str, wanted: &SqsParameters) -> Json {
    let message_id = stored.message.id_text();
    let Message {
        body, mut attributes, trace_header, sender, group_id, deduplication_id, source_queue, ..
    } = stored.message;
    let system = [
        ("ApproximateFirstReceiveTimestamp", Some(stored.first_received_ms.to_string())),
        ("ApproximateReceiveCount", Some(stored.receives.to_string())),
        (TRACE_HEADER, trace_header),
        ("DeadLetterQueueSourceArn", source_queue.map(|name| attributes::arn(region, &name))),
        ("MessageDeduplicationId", deduplication_id),
        ("MessageGroupId", group_id),
        ("SenderId", Some(sender)),
        ("SentTimestamp", Some(stored.sent_ms.to_string())),
        ("SequenceNumber", is_fifo(&queue.name).then(|| stored.sequence.to_string())),
    ];
    let is_wanted = |name| {
        is_selected(name, &wanted.attribute_names)
            || is_selected(name, &wanted.message_system_attribute_names)
    };
    let system =
        system.into_iter().filter_map(|(name, value)| Some((name, value.filter(|_| is_wanted(name))?)));
    attributes.retain(|name, _| is_selected(name, &wanted.message_attribute_names));
    let describe_value = |(name, (kind, value)): (String, (String, AttributeValue))| match value {
        AttributeValue::Text(text) => (name, json!({"DataType": kind, "StringValue": text})),
        AttributeValue::Binary(bytes) => {
            (name, json!({"DataType": kind, "BinaryValue": BASE64_STANDARD.encode(bytes)}))
        }
    };
    without_empty(Json::from_iter([
        ("MessageId", Json::from(message_id)),
        ("ReceiptHandle", encode_token(&(queue.id, stored.claim)).into()),
        ("MD5OfBody", md5_of_body(&body).into()),
        ("Body", body.into()),
        ("Attributes", system.collect()),
        ("MD5OfMessageAttributes", md5_of_attributes(&attributes).into()),
        ("MessageAttributes", attributes.into_iter().map(describe_value).collect()),
    ]))
}
