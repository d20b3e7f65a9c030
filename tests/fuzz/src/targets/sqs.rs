//! Requests of SQS clients, in the JSON format and in the Query format.

use super::{COSTLY_BYTES, target};
use crate::{FuzzTarget, MemoryLimit};

/// Each part of a parameter's name needs two bytes of input, and two nodes of a B-tree in memory.
const MEMORY: MemoryLimit = MemoryLimit { factor: 1024, fixed: 64 << 10 };

pub const REQUEST: FuzzTarget = FuzzTarget {
    output: lists,
    ..target("sqs-request", elastickv_sqs::fuzz::request, requests, costly, MEMORY)
};

/// Lists grow by doubling. Three bytes of input can become an entry of a batch.
fn lists(input: &[u8]) -> usize {
    (16 << 10) + 512 * input.len()
}

fn requests() -> Vec<Vec<u8>> {
    let entry = "SendMessageBatchRequestEntry.1";
    let batch = format!(
        "Action=SendMessageBatch&{entry}.Id=a&{entry}.MessageBody=%3Ca%0D+%C3%A9&{entry}.DelaySeconds=0&\
         {entry}.MessageGroupId=g&{entry}.MessageAttribute.1.Name=n&{entry}.MessageAttribute.1.Value.DataType=Binary&\
         {entry}.MessageAttribute.1.Value.BinaryValue=AP8%3D"
    );
    let requests = [
        &*batch,
        "QueueName=q&Attribute.1.Name=DelaySeconds&Attribute.1.Value=5&Tag.Key=a&Tag.Value=b&AttributeName.1=All",
        r#"{"MessageBody":"a","MessageGroupId":"g","MessageAttributes":{"n":{"DataType":"Number.x","StringValue":"1e3"}}}"#,
        r#"{"Entries":[{"MessageBody":"a","MessageSystemAttributes":{"AWSTraceHeader":{"DataType":"String","StringValue":"t"}}}]}"#,
        r#"{"Attributes":{"RedrivePolicy":"{\"deadLetterTargetArn\":\"arn:aws:sqs:r:1:d.fifo\",\"maxReceiveCount\":\"3\"}"}}"#,
        r#"{"Attributes":{"RedriveAllowPolicy":"{\"redrivePermission\":\"denyAll\"}","KmsMasterKeyId":"k","FifoQueue":"TRUE"}}"#,
    ];
    requests.map(Into::into).into()
}

fn costly() -> Vec<Vec<u8>> {
    let deep = (0..1000).map(|number| format!("{number}.a.a.a.a.a.a.a&")).collect();
    let entries = format!(r#"{{"Entries":[{}{{}}]}}"#, "{},".repeat(COSTLY_BYTES / 3));
    [deep, entries, "a.".repeat(COSTLY_BYTES / 2)].map(Into::into).into()
}
