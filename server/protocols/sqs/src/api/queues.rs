//! The operations on the definitions of queues.

use std::collections::BTreeMap;

use elastickv_access::{Action, Resource, ResourceKind};
use elastickv_aws::Protection;
use serde_json::json;

use super::{Client, SqsParameters, decode_token, encode_token, in_range, without_empty};
use crate::Json;
use crate::attributes::{self, FIFO, QueueAttributes, is_fifo, is_queue_name, is_simple_name};
use crate::calls::Mode;
use crate::error::{Code, Error, Result};
use crate::message::is_allowed;
use crate::storage::{ChangeQueue, CreateQueue, GetQueue, ListQueues, QueueChange};

const MAX_LISTED_QUEUES: u32 = 1000;
const MAX_ACTIONS: usize = 7;
/// These attributes need a call to each group of the queue.
const COUNTS: [&str; 3] = [
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
];
const READ_ONLY: [&str; 3] = ["CreatedTimestamp", "LastModifiedTimestamp", "QueueArn"];
/// The actions that `AddPermission` accepts.
const SHARED_ACTIONS: [&str; 9] = [
    "*",
    "ChangeMessageVisibility",
    "DeleteMessage",
    "GetQueueAttributes",
    "GetQueueUrl",
    "ListDeadLetterSourceQueues",
    "PurgeQueue",
    "ReceiveMessage",
    "SendMessage",
];

impl Client<'_> {
    fn protection(&self) -> &Protection {
        &self.admin.service.port.protection
    }

    async fn change(&self, parameters: &SqsParameters, action: Action, change: QueueChange) -> Result<Json> {
        let queue = self.queue(parameters, action).await?;
        self.calls().run(ChangeQueue(queue.id, change), self.write_mode()).await?;
        Ok(Json::Null)
    }

    /// A redrive policy makes the cluster move messages between two queues for this client.
    async fn parse_attributes(
        &self,
        queue: &str,
        given: BTreeMap<String, String>,
    ) -> Result<QueueAttributes> {
        let mut parsed = QueueAttributes::parse(queue, given)?;
        parsed.check_effects(self.protection())?;
        if let Some(policy) = parsed.redrive_policy()? {
            self.admin.queue(queue, Action::Write).await?;
            self.admin.queue(&policy.queue, Action::Write).await?;
        }
        Ok(parsed)
    }

    /// Returns the URLs, and the token for the next page.
    async fn list(
        &self,
        parameters: SqsParameters,
        sources_of: Option<String>,
    ) -> Result<(Vec<String>, Option<String>)> {
        let SqsParameters { max_results, next_token, queue_name_prefix: prefix, .. } = parameters;
        let reason = "MaxResults must be an integer between 1 and 1000.";
        let page_size = in_range("MaxResults", max_results, 1..=MAX_LISTED_QUEUES, reason)?;
        let after = match next_token {
            Some(token) => decode_token(&token)
                .ok_or_else(|| Code::InvalidParameterValue.with("Invalid NextToken value."))?,
            None => String::new(),
        };
        let permissions = self.admin.permissions.clone();
        let limit = page_size.unwrap_or(MAX_LISTED_QUEUES) as usize;
        let request = ListQueues { permissions, prefix, sources_of, after, limit: limit + 1 };
        let mut queues = self.calls().run(request, Mode::Read).await?;
        // As on AWS, only a request with `MaxResults` gets a token.
        let has_more = queues.len() > limit && page_size.is_some();
        queues.truncate(limit);
        let token = queues.last().filter(|_| has_more).map(|last| encode_token(&last.name.name));
        Ok((queues.iter().map(|queue| self.url(&queue.name.name)).collect(), token))
    }
}

fn check_tag_key(key: &str) -> Result<()> {
    if (1..=128).contains(&key.chars().count()) && key.chars().all(is_allowed) {
        return Ok(());
    }
    Err(Code::InvalidParameterValue.with("Tag keys must be between 1 and 128 characters in length."))
}

fn check_tags(tags: &BTreeMap<String, String>) -> Result<()> {
    if tags.values().any(|value| value.chars().count() > 256 || !value.chars().all(is_allowed)) {
        return Err(
            Code::InvalidParameterValue.with("Tag values must be between 0 and 256 characters in length.")
        );
    }
    tags.keys().try_for_each(|key| check_tag_key(key))
}

pub(crate) async fn create(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let SqsParameters { queue_name, attributes: given, tags, .. } = parameters;
    let name = queue_name.ok_or_else(|| Error::missing("QueueName"))?;
    let wants_fifo = given.get(FIFO).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if !is_queue_name(&name) || wants_fifo != is_fifo(&name) {
        return Err(Code::InvalidParameterValue.with(if wants_fifo {
            "The name of a FIFO queue can only include alphanumeric characters, hyphens, or underscores, must end \
             with .fifo suffix and be 1 to 80 in length."
        } else {
            "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length"
        }));
    }
    check_tags(&tags)?;
    let request = CreateQueue {
        name: client.admin.queue(&name, Action::Manage).await?,
        generation: client.admin.service.port.random.u64(),
        attributes: client.parse_attributes(&name, given).await?,
        tags,
        author: client.admin.author.cloned(),
    };
    client.calls().run(request, client.write_mode()).await?;
    Ok(json!({"QueueUrl": client.url(&name)}))
}

pub(crate) async fn delete(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    client.change(&parameters, Action::Drop, QueueChange::Delete).await
}

pub(crate) async fn purge(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    client.admin.purge(parameters.queue()?, true).await?;
    Ok(Json::Null)
}

pub(crate) async fn get_url(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let name = parameters.queue_name.ok_or_else(|| Error::missing("QueueName"))?;
    let may_send = client
        .admin
        .permissions
        .allows(Action::Append, Resource::named(ResourceKind::Queue, name.as_bytes()));
    let queue = client.admin.queue(&name, if may_send { Action::Append } else { Action::Read }).await?;
    client.calls().run(GetQueue(queue.id), Mode::Read).await?;
    Ok(json!({"QueueUrl": client.url(&name)}))
}

pub(crate) async fn get_attributes(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let name = client.queue(&parameters, Action::Read).await?;
    let is_wanted =
        |name: &str| parameters.attribute_names.iter().any(|wanted| wanted == "All" || wanted == name);
    let is_known = |name: &str| {
        name == "All" || COUNTS.contains(&name) || READ_ONLY.contains(&name) || attributes::is_known(name)
    };
    if let Some(unknown) = parameters.attribute_names.iter().find(|name| !is_known(name)) {
        return Err(attributes::unknown(unknown));
    }
    let queue = client.calls().run(GetQueue(name.id), Mode::Read).await?;
    let seconds = |unix_ms: u64| (unix_ms / 1000).to_string();
    let read_only =
        [seconds(queue.created_ms), seconds(queue.modified_ms), attributes::arn(client.region, &name.name)];
    let mut all = queue.attributes.reported(client.protection());
    all.extend(READ_ONLY.map(str::to_owned).into_iter().zip(read_only));
    if COUNTS.into_iter().any(is_wanted) {
        let depth = client.calls().measure(name.id).await?;
        let counts = [depth.visible, depth.in_flight, depth.delayed].map(|count| count.to_string());
        all.extend(COUNTS.map(str::to_owned).into_iter().zip(counts));
    }
    all.retain(|name, _| is_wanted(name));
    Ok(without_empty(json!({"Attributes": all})))
}

pub(crate) async fn set_attributes(client: Client<'_>, mut parameters: SqsParameters) -> Result<Json> {
    let given = std::mem::take(&mut parameters.attributes);
    if given.is_empty() {
        return Err(Error::missing("Attribute.Name"));
    }
    let change = client.parse_attributes(parameters.queue()?, given).await?;
    let change = match client.admin.author {
        Some(author) => QueueChange::AttributesOfUser(change, author.clone()),
        None => QueueChange::Attributes(change),
    };
    client.change(&parameters, Action::Manage, change).await
}

pub(crate) async fn list(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let (urls, token) = client.list(parameters, None).await?;
    Ok(without_empty(json!({"QueueUrls": urls, "NextToken": token})))
}

pub(crate) async fn list_sources(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let queue = client.queue(&parameters, Action::Read).await?;
    client.calls().run(GetQueue(queue.id), Mode::Read).await?;
    let (urls, token) = client.list(parameters, Some(queue.name)).await?;
    // The list is a required member.
    Ok(match token {
        Some(token) => json!({"queueUrls": urls, "NextToken": token}),
        None => json!({"queueUrls": urls}),
    })
}

pub(crate) async fn list_tags(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let name = client.queue(&parameters, Action::Read).await?;
    let queue = client.calls().run(GetQueue(name.id), Mode::Read).await?;
    Ok(without_empty(json!({"Tags": queue.tags})))
}

pub(crate) async fn tag(client: Client<'_>, mut parameters: SqsParameters) -> Result<Json> {
    let tags = std::mem::take(&mut parameters.tags);
    if tags.is_empty() {
        return Err(Error::missing("Tags"));
    }
    check_tags(&tags)?;
    client.change(&parameters, Action::Manage, QueueChange::Tag(tags)).await
}

pub(crate) async fn untag(client: Client<'_>, mut parameters: SqsParameters) -> Result<Json> {
    let keys = std::mem::take(&mut parameters.tag_keys);
    check_tag_key(keys.first().map_or("", String::as_str))?;
    client.change(&parameters, Action::Manage, QueueChange::Untag(keys)).await
}

fn label(parameters: &SqsParameters) -> Result<String> {
    let label = parameters.label.clone().ok_or_else(|| Error::missing("Label"))?;
    let reason = "Must be up to 80 alphanumeric characters, hyphens and underscores.";
    if is_simple_name(&label) { Ok(label) } else { Err(Error::invalid("Label", label, reason)) }
}

/// The statement is stored for tools that read it. Only grants decide what a client may do.
pub(crate) async fn add_permission(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let SqsParameters { actions, account_ids, .. } = &parameters;
    let label = label(&parameters)?;
    if actions.is_empty() {
        return Err(Error::missing("Actions"));
    }
    if account_ids.is_empty() {
        return Err(Error::invalid("PrincipalId", "[]", "Unable to verify."));
    }
    if actions.len() > MAX_ACTIONS {
        return Err(
            Code::OverLimit.with(format!("{} Actions were found, maximum allowed is 7.", actions.len()))
        );
    }
    if let Some(action) = actions.iter().find(|action| !SHARED_ACTIONS.contains(&action.as_str())) {
        let reason = "Only the queue owner is allowed to invoke this action.";
        return Err(Error::invalid("ActionName", format!("SQS:{action}"), reason));
    }
    let one_or_list =
        |values: Vec<String>| <[String; 1]>::try_from(values).map_or_else(Json::from, |[only]| only.into());
    let arn = attributes::arn(client.region, parameters.queue()?);
    let statement = json!({
        "Sid": label,
        "Effect": "Allow",
        "Principal": {"AWS": one_or_list(account_ids.iter().map(|id| format!("arn:aws:iam::{id}:root")).collect())},
        "Action": one_or_list(actions.iter().map(|action| format!("SQS:{action}")).collect()),
        "Resource": arn,
    });
    let checked = client.protection().check_policy(&json!({"Statement": statement}));
    checked.map_err(|error| Error::invalid("PrincipalId", account_ids.join(","), error))?;
    let change = QueueChange::AddPermission { label, statement: statement.to_string(), arn };
    client.change(&parameters, Action::Manage, change).await
}

pub(crate) async fn remove_permission(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let change = QueueChange::RemovePermission { label: label(&parameters)? };
    client.change(&parameters, Action::Manage, change).await
}
