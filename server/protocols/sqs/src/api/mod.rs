//! The operations of SQS. Each one checks its parameters and grants, runs commands, and returns a JSON result.
//!
//! This code runs on the node of the client. A check that needs the state of a queue belongs to a command of `storage`,
//! because only a transaction can rely on that state. The texts of errors follow AWS, because clients compare them.

mod messages;
mod moves;
mod queues;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use elastickv_access::Action;
use elastickv_aws::{ACCOUNT, HttpConnection, Interruption};
use elastickv_store::record;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Json;
use crate::admin::Administration;
use crate::calls::{Calls, Mode};
use crate::error::{Code, Error, Result, quoted};
use crate::storage::QueueName;
#[cfg(feature = "testing")]
pub use messages::new_message;

/// The largest valid request, a batch of messages with attributes, has half as many.
const MAX_VALUES: usize = 1000;

/// Decides which roles an operation needs, and how it is audited and measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OperationClass {
    Read,
    Write,
    /// A write that may wait for messages.
    Receive,
    /// A write that is audited.
    Definition,
}

#[derive(Debug)]
pub struct SqsOperation {
    pub name: &'static str,
    pub access: OperationClass,
    /// The result is null if the operation has none.
    pub run: fn(Client<'_>, SqsParameters) -> BoxFuture<'_, Result<Json>>,
}

macro_rules! operations {
    ($($name:ident $access:ident $run:path,)*) => {
        &[$(SqsOperation {
            name: stringify!($name),
            access: OperationClass::$access,
            run: |client, parameters| Box::pin($run(client, parameters)),
        }),*]
    };
}

const OPERATIONS: &[SqsOperation] = operations![
    SendMessage Write messages::send,
    SendMessageBatch Write messages::send_batch,
    ReceiveMessage Receive messages::receive,
    DeleteMessage Write messages::delete,
    DeleteMessageBatch Write messages::delete_batch,
    ChangeMessageVisibility Write messages::change_visibility,
    ChangeMessageVisibilityBatch Write messages::change_visibility_batch,
    CreateQueue Definition queues::create,
    DeleteQueue Definition queues::delete,
    PurgeQueue Definition queues::purge,
    GetQueueUrl Read queues::get_url,
    GetQueueAttributes Read queues::get_attributes,
    SetQueueAttributes Definition queues::set_attributes,
    ListQueues Read queues::list,
    ListDeadLetterSourceQueues Read queues::list_sources,
    ListQueueTags Read queues::list_tags,
    TagQueue Definition queues::tag,
    UntagQueue Definition queues::untag,
    AddPermission Definition queues::add_permission,
    RemovePermission Definition queues::remove_permission,
    StartMessageMoveTask Definition moves::start,
    ListMessageMoveTasks Read moves::list,
    CancelMessageMoveTask Definition moves::cancel,
];

pub fn find(name: &str) -> Option<&'static SqsOperation> {
    OPERATIONS.iter().find(|operation| operation.name == name)
}

/// The sender of one request.
#[derive(derive_more::Debug)]
#[debug("Client")]
pub struct Client<'a> {
    pub admin: Administration<'a>,
    pub connection: &'a HttpConnection,
    pub interruption: Interruption,
    pub scheme: &'a str,
    pub host: &'a str,
    pub region: &'a str,
    pub sender: &'a str,
    /// The HTTP header of X-Ray. It is the default for the system attribute of a message.
    pub trace_header: Option<&'a str>,
}

/// The parameters of any operation, or of one entry of a batch.
#[derive(Default, derive_more::Debug, Deserialize)]
#[debug("SqsParameters")]
#[serde(default, rename_all = "PascalCase")]
pub struct SqsParameters {
    pub queue_url: Option<String>,
    queue_name: Option<String>,
    queue_name_prefix: String,
    attributes: BTreeMap<String, String>,
    attribute_names: Vec<String>,
    #[serde(alias = "tags")]
    tags: BTreeMap<String, String>,
    tag_keys: Vec<String>,
    max_results: Option<i64>,
    next_token: Option<String>,
    label: Option<String>,
    #[serde(rename = "AWSAccountIds")]
    account_ids: Vec<String>,
    actions: Vec<String>,
    pub entries: Vec<SqsParameters>,
    id: String,
    message_body: String,
    delay_seconds: Option<i64>,
    message_attributes: BTreeMap<String, AttributeParameters>,
    message_system_attributes: BTreeMap<String, AttributeParameters>,
    message_group_id: Option<String>,
    message_deduplication_id: Option<String>,
    max_number_of_messages: Option<i64>,
    visibility_timeout: Option<i64>,
    wait_time_seconds: Option<i64>,
    message_attribute_names: Vec<String>,
    message_system_attribute_names: Vec<String>,
    receive_request_attempt_id: Option<String>,
    receipt_handle: Option<String>,
    source_arn: Option<String>,
    destination_arn: Option<String>,
    max_number_of_messages_per_second: Option<i64>,
    task_handle: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AttributeParameters {
    data_type: String,
    string_value: Option<String>,
    /// Base64.
    binary_value: Option<String>,
}

impl SqsParameters {
    pub fn new(json: Json) -> Result<Self> {
        if count_values(&json) > MAX_VALUES {
            return Err(Code::InvalidParameterValue.with("The request has too many parameters."));
        }
        let Json::Object(mut members) = json else {
            return Err(Code::MalformedInput.with("The request must be a JSON object."));
        };
        members.retain(|_, value| !value.is_null());
        serde_json::from_value(members.into()).map_err(|error| Code::MalformedInput.with(quoted(error)))
    }

    /// The queue of an audited operation, or an empty text if the request names none.
    pub fn audited_queue(&self, operation: &str) -> String {
        let name = match operation {
            "CreateQueue" => self.queue_name.clone(),
            "StartMessageMoveTask" => moves::source(self).ok().map(str::to_owned),
            "CancelMessageMoveTask" => moves::task_handle(self).map(|(_, source)| source),
            _ => self.queue().ok().map(str::to_owned),
        };
        name.unwrap_or_default()
    }

    fn message_bytes(&self) -> usize {
        let values =
            self.message_attributes.values().flat_map(|it| it.string_value.iter().chain(&it.binary_value));
        values
            .chain([&self.message_body])
            .map(String::len)
            .chain(self.entries.iter().map(Self::message_bytes))
            .sum()
    }

    /// Only the last part of the URL counts. So a client can reach a queue through any node or proxy.
    fn queue(&self) -> Result<&str> {
        let url = self.queue_url.as_deref().ok_or_else(|| Error::missing("QueueUrl"))?;
        let url = url.trim_end_matches('/');
        Ok(url.rsplit_once('/').map_or(url, |(_, name)| name))
    }
}

impl Client<'_> {
    fn calls(&self) -> &Calls {
        &self.admin.service.calls
    }

    /// Takes the next request number, with which the leader detects a retry.
    fn write_mode(&self) -> Mode {
        Mode::Write(self.connection.next_number())
    }

    async fn queue(&self, parameters: &SqsParameters, action: Action) -> Result<QueueName> {
        self.admin.queue(parameters.queue()?, action).await
    }

    async fn queue_for_sending(&self, parameters: &SqsParameters) -> Result<QueueName> {
        let queue = self.queue(parameters, Action::Append).await?;
        self.calls()
            .store
            .quotas()
            .admit(format_args!("queue:{}", queue.name), parameters.message_bytes())?;
        Ok(queue)
    }

    fn url(&self, queue: &str) -> String {
        format!("{}://{}/{ACCOUNT}/{queue}", self.scheme, self.host)
    }
}

fn count_values(json: &Json) -> usize {
    let members = json.as_object().into_iter().flat_map(|members| members.values());
    1 + members.chain(json.as_array().into_iter().flatten()).take(MAX_VALUES).map(count_values).sum::<usize>()
}

/// Checks an optional parameter. `reason` is the text of the error.
fn in_range(name: &str, value: Option<i64>, range: RangeInclusive<u32>, reason: &str) -> Result<Option<u32>> {
    let Some(value) = value else { return Ok(None) };
    match u32::try_from(value) {
        Ok(number) if range.contains(&number) => Ok(Some(number)),
        _ => Err(Error::invalid(name, value, reason)),
    }
}

/// Receipt handles, task handles and the tokens of listings.
fn encode_token(value: &impl Serialize) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(record::encode(value))
}

fn decode_token<T: Serialize + DeserializeOwned>(token: &str) -> Option<T> {
    record::decode(&BASE64_URL_SAFE_NO_PAD.decode(token).ok()?).ok()
}

/// Removes the null and empty members of an object, because SDKs treat an absent member differently from an empty
/// one.
fn without_empty(mut json: Json) -> Json {
    if let Json::Object(members) = &mut json {
        members.retain(|_, value| match value {
            Json::Null => false,
            Json::Array(items) => !items.is_empty(),
            Json::Object(inner) => !inner.is_empty(),
            _ => true,
        });
    }
    json
}
