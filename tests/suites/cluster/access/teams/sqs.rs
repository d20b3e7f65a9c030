//! Every SQS operation.

use anyhow::{Context, Result, ensure};
use elastickv_tests::sqs::{arn, redrive_policy};
use serde_json::json;

use super::Team;

/// Returns what the attacker could do.
pub async fn attack(red: &Team<'_>, blue: &Team<'_>) -> Result<Vec<String>> {
    let nodes = red.cluster.nodes();
    let (mut owner, mut attacker) = (blue.sqs(&nodes[0])?, red.sqs(&nodes[nodes.len() - 1])?);
    for (client, queue, source) in [(&mut owner, "blue", "blue-source"), (&mut attacker, "red", "red-source")]
    {
        client.create(queue, json!({})).await?;
        client.create(source, json!({"RedrivePolicy": redrive_policy(queue, 1)})).await?;
        client.send(queue, "secret").await?;
    }
    let message =
        owner.receive("blue", json!({"VisibilityTimeout": 600})).await?.pop().context("no message")?;
    let task = owner.run("StartMessageMoveTask", "", json!({"SourceArn": arn("blue")})).await?;
    let entry =
        json!({"Id": "a", "MessageBody": "a", "ReceiptHandle": message.handle, "VisibilityTimeout": 0});
    let mut everything = json!({
        "Entries": [entry], "QueueName": "blue", "Attributes": {"DelaySeconds": "0"}, "Tags": {"a": "b"}, "TagKeys": ["a"],
        "Label": "a", "Actions": ["*"], "AWSAccountIds": ["1"], "SourceArn": arn("blue"), "TaskHandle": task["TaskHandle"],
    });
    entry.as_object().into_iter().flatten().for_each(|(name, value)| everything[name] = value.clone());
    let operations = "SendMessage SendMessageBatch ReceiveMessage DeleteMessage DeleteMessageBatch ChangeMessageVisibility \
        ChangeMessageVisibilityBatch CreateQueue GetQueueUrl GetQueueAttributes SetQueueAttributes ListQueueTags TagQueue \
        UntagQueue ListDeadLetterSourceQueues AddPermission RemovePermission StartMessageMoveTask ListMessageMoveTasks \
        CancelMessageMoveTask PurgeQueue";
    let mut attacks =
        Vec::from_iter(operations.split(' ').map(|operation| (operation, "blue", everything.clone())));
    let redrive = json!({"QueueName": "red-new", "Attributes": {"RedrivePolicy": redrive_policy("blue", 1)}});
    attacks.extend([
        ("CreateQueue", "", redrive.clone()),
        ("SetQueueAttributes", "red-source", redrive),
        ("StartMessageMoveTask", "", json!({"SourceArn": arn("red"), "DestinationArn": arn("blue")})),
        ("DeleteQueue", "blue-source", json!({})),
    ]);
    let mut breaches = Vec::new();
    println!("SQS: {} attacks", attacks.len());
    for (operation, queue, request) in attacks {
        let response = attacker.call(operation, queue, request).await?;
        breaches.extend(
            (response.exception() != Some("AccessDeniedException"))
                .then(|| format!("{operation}: {response:?}")),
        );
    }
    let listed = attacker.run("ListQueues", "", json!({})).await?.to_string();
    ensure!(listed.contains("https://"), "{listed}");
    breaches.extend(listed.contains("blue").then_some(listed));
    // The handle of another queue must not reach that queue.
    breaches.extend(attacker.delete("red", &message).await.is_ok().then(|| "a foreign handle".to_owned()));
    Ok(breaches)
}
