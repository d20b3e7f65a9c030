//! The operations on tasks that move messages out of a dead-letter queue.

use serde_json::json;

use super::{Client, SqsParameters, decode_token, encode_token, in_range, without_empty};
use crate::Json;
use crate::attributes::{arn, queue_of_arn};
use crate::error::{Code, Error, Result};
use crate::storage::{MoveStatus, MoveTask};

fn queue<'a>(parameter: &str, arn: &'a str) -> Result<&'a str> {
    queue_of_arn(arn).ok_or_else(|| Error::invalid(parameter, arn, "Must be the ARN of a queue."))
}

pub(super) fn task_handle(parameters: &SqsParameters) -> Option<([u8; 16], String)> {
    parameters.task_handle.as_deref().and_then(decode_token)
}

pub(super) fn source(parameters: &SqsParameters) -> Result<&str> {
    queue("SourceArn", parameters.source_arn.as_deref().ok_or_else(|| Error::missing("SourceArn"))?)
}

pub(crate) async fn start(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let destination = parameters.destination_arn.as_deref().filter(|arn| !arn.is_empty());
    let source = source(&parameters)?;
    let destination = destination.map(|arn| queue("DestinationArn", arn)).transpose()?;
    let task =
        client.admin.start_move(source, destination, parameters.max_number_of_messages_per_second).await?;
    Ok(json!({"TaskHandle": encode_token(&(task.id, source))}))
}

pub(crate) async fn list(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let limit =
        in_range("MaxResults", parameters.max_results, 1..=10, "Must be between 1 and 10.")?.unwrap_or(1);
    let source = source(&parameters)?;
    let describe = |task: MoveTask| {
        without_empty(json!({
            "TaskHandle": (task.status == MoveStatus::Running).then(|| encode_token(&(task.id, source))),
            "Status": task.status.to_string(),
            "SourceArn": parameters.source_arn,
            "DestinationArn": task.destination.map(|name| arn(client.region, &name)),
            "MaxNumberOfMessagesPerSecond": task.rate,
            "ApproximateNumberOfMessagesMoved": task.moved,
            "ApproximateNumberOfMessagesToMove": task.to_move,
            "FailureReason": task.failure,
            "StartedTimestamp": task.started_ms,
        }))
    };
    let tasks = client.admin.moves(source).await?.into_iter().take(limit as usize);
    Ok(json!({"Results": Json::from_iter(tasks.map(describe))}))
}

pub(crate) async fn cancel(client: Client<'_>, parameters: SqsParameters) -> Result<Json> {
    let (id, source) = task_handle(&parameters)
        .ok_or_else(|| Code::InvalidParameterValue.with("Value for parameter TaskHandle is invalid."))?;
    Ok(json!({"ApproximateNumberOfMessagesMoved": client.admin.cancel_move(&source, id).await?}))
}
