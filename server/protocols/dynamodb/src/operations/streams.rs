//! DynamoDB Streams. Each stream has one shard, which contains the changes of its table in the order of their commits.

use elastickv_access::Action;
use serde_json::json;

use super::tables::description::{seconds, without_nulls};
use super::{Operation, TableAccess, response};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::json_text::JsonText;
use crate::request::RequestReader;
use crate::storage::{Database, RecordKind, Stream, StreamChange, StreamDescription, parse_item};
use crate::table::{name_of, resource_of};

pub const OPERATIONS: &[Operation] = &[
    Operation::new("ListStreams", TableAccess::Scan, list_streams),
    Operation::new("DescribeStream", TableAccess::Read, describe_stream).limits("A stream has one shard."),
    Operation::new("GetShardIterator", TableAccess::Read, get_shard_iterator)
        .limits("Iterators do not expire."),
    Operation::with_items("GetRecords", TableAccess::Scan, get_records),
];

const MAX_STREAMS: i64 = 100;
const MAX_RECORDS: i64 = 1000;
const MAX_PAGE_BYTES: u64 = 1 << 20;
/// The position of an iterator that starts at the oldest change that has not expired.
const OLDEST: u64 = 0;

fn list_streams(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let table = request.string("TableName").table_name().optional();
    let limit = request.integer("Limit").range(1..=MAX_STREAMS).optional().unwrap_or(MAX_STREAMS) as usize;
    let after = request.string("ExclusiveStartStreamArn").length(37..=1024).optional();
    request.finish()?;

    let table = table.map(name_of);
    let first = table.map(|name| format!("table/{name}/"));
    let after = after.map(resource_of).max(first.as_deref());
    let is_wanted = |found: &StreamDescription| table.is_none_or(|name| name == found.table_name);
    let found =
        db.records(RecordKind::Stream, after).take_while(|found| found.as_ref().map_or(true, is_wanted));
    let mut streams: Vec<Json> =
        found.take(limit + 1).map(|found| Ok(summary(db, &found?))).collect::<Result<_>>()?;
    let has_more = streams.len() > limit;
    streams.truncate(limit);
    let last = streams.last().filter(|_| has_more).and_then(|last| last.get("StreamArn")).cloned();
    Ok(without_nulls(json!({"Streams": streams, "LastEvaluatedStreamArn": last})))
}

fn describe_stream(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let arn = request.string("StreamArn").length(37..=1024).required();
    let after = request.string("ExclusiveStartShardId").length(28..=65).optional();
    request.integer("Limit").range(1..).optional();
    request.finish()?;

    let StreamDescription { table_name, key, stream } = find(db, arn)?;
    let last = stream.last_change.map(sequence_number);
    let numbers = without_nulls(
        json!({"StartingSequenceNumber": sequence_number(OLDEST), "EndingSequenceNumber": last}),
    );
    let id = shard_id(&stream);
    // A filter asks for the children of a shard.
    let is_listed = after.is_none_or(|after| after < id.as_str()) && !request.has("ShardFilter");
    let shard = is_listed.then(|| json!({"ShardId": id, "SequenceNumberRange": numbers}));
    Ok(json!({"StreamDescription": {
        "StreamArn": arn,
        "StreamLabel": stream.label(),
        "StreamStatus": if stream.is_enabled() { "ENABLED" } else { "DISABLED" },
        "StreamViewType": stream.view_type,
        "CreationRequestDateTime": seconds(stream.created_ms),
        "TableName": table_name,
        "KeySchema": key.to_json(),
        "Shards": shard.as_slice(),
    }}))
}

fn get_shard_iterator(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let arn = request.string("StreamArn").length(37..=1024).required();
    let shard = request.string("ShardId").length(28..=65).required();
    let kinds = ["AFTER_SEQUENCE_NUMBER", "LATEST", "AT_SEQUENCE_NUMBER", "TRIM_HORIZON"];
    let kind = request.string("ShardIteratorType").one_of(&kinds).required();
    let number = request.string("SequenceNumber").length(21..=40).optional();
    request.finish()?;

    let stream = find(db, arn)?.stream;
    if shard != shard_id(&stream) {
        return Err(Error::new(
            Exception::ResourceNotFound,
            "Requested resource not found: Shard does not exist",
        ));
    }
    let last = db.last_change(&stream)?;
    let given = || {
        let number = number.and_then(|text| text.parse().ok()).filter(|number| *number <= last);
        number.ok_or_else(|| Error::validation(format!("{kind} needs a SequenceNumber of this shard")))
    };
    let position = match kind {
        "TRIM_HORIZON" => OLDEST,
        "LATEST" => last + 1,
        "AT_SEQUENCE_NUMBER" => given()?,
        _ => given()? + 1,
    };
    Ok(json!({"ShardIterator": format!("{arn}|{position}")}))
}

fn get_records(db: &Database<'_>, body: &Json) -> Result<JsonText> {
    let request = RequestReader::new(body);
    let iterator = request.string("ShardIterator").length(1..=2048).required();
    let limit = request.integer("Limit").range(1..=MAX_RECORDS).optional().unwrap_or(MAX_RECORDS) as usize;
    request.finish()?;

    let parsed = iterator.rsplit_once('|').and_then(|(arn, position)| Some((arn, position.parse().ok()?)));
    let (arn, position): (_, u64) = parsed.ok_or_else(|| Error::validation("Invalid ShardIterator"))?;
    let stream = find(db, arn)?.stream;
    let end = db.last_change(&stream)? + 1;
    let mut records = Vec::new();
    let mut next = position;
    let mut bytes = 0;
    for change in db.changes(&stream, position).take(limit) {
        let (number, change) = change?;
        bytes += change.size;
        // Clocks differ between leaders, so a change may expire shortly before its predecessor.
        if (next != OLDEST && number != next) || (bytes > MAX_PAGE_BYTES && !records.is_empty()) {
            break;
        }
        records.push(record(db, &stream, number, change)?);
        next = number + 1;
    }
    if records.is_empty() && position != OLDEST && position < end {
        let message = "The requested records are older than 24 hours and have been removed";
        return Err(Error::new(Exception::TrimmedDataAccess, message));
    }
    let next = if next == OLDEST { end } else { next };
    let iterator = (stream.is_enabled() || next < end).then(|| JsonText::new(format!("{arn}|{next}")));
    Ok(response([("Records", Some(JsonText::from_iter(records))), ("NextShardIterator", iterator)]))
}

fn record(db: &Database<'_>, stream: &Stream, number: u64, change: StreamChange) -> Result<JsonText> {
    let item = |stored: Option<&[u8]>| stored.map(|bytes| parse_item(bytes).map(JsonText::new)).transpose();
    let details = response([
        ("ApproximateCreationDateTime", Some(JsonText::new(change.created_ms / 1000))),
        ("Keys", item(change.keys.as_deref())?),
        ("OldImage", item(change.old_image.as_deref())?),
        ("NewImage", item(change.new_image.as_deref())?),
        ("SequenceNumber", Some(JsonText::new(sequence_number(number)))),
        ("SizeBytes", Some(JsonText::new(change.size))),
        ("StreamViewType", Some(JsonText::new(stream.view_type))),
    ]);
    let service = || json!({"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"}).into();
    Ok(response([
        ("eventID", Some(JsonText::new(format!("{}{number:016x}", stream.dataset)))),
        ("eventName", Some(JsonText::new(change.event))),
        ("eventVersion", Some(JsonText::new("1.1"))),
        ("eventSource", Some(JsonText::new("aws:dynamodb"))),
        ("awsRegion", Some(JsonText::new(db.region))),
        ("dynamodb", Some(details)),
        ("userIdentity", change.is_expiry.then(service)),
    ]))
}

fn find(db: &Database<'_>, arn: &str) -> Result<StreamDescription> {
    let message = || format!("Requested resource not found: Stream: {arn} not found");
    db.check(Action::Read, resource_of(arn))?;
    db.stream(resource_of(arn))?.ok_or_else(|| Error::new(Exception::ResourceNotFound, message()))
}

fn summary(db: &Database<'_>, StreamDescription { table_name, stream, .. }: &StreamDescription) -> Json {
    json!({"StreamArn": db.arn(&stream.resource(table_name)), "TableName": table_name, "StreamLabel": stream.label()})
}

fn shard_id(stream: &Stream) -> String {
    format!("shardId-{:020}-{:.8}", stream.created_ms, stream.dataset.to_string())
}

/// The API requires at least 21 digits.
fn sequence_number(number: u64) -> String {
    format!("{number:021}")
}
