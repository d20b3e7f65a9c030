//! The write budgets of resources with a quota (ADR 105).

use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use elastickv::simulation::ClientConnection;
use elastickv_proto::v1::change_sharing_request::Change;
use elastickv_proto::v1::sharing_client::SharingClient;
use elastickv_proto::v1::{ChangeSharingRequest, ListQuotasRequest, Quota};
use elastickv_tests::client::NodeClient;
use elastickv_tests::dynamodb::{DynamoClient, simple_table};
use serde_json::json;

use crate::cluster::Cluster;

/// The smallest budget. On the disks of the simulation, a budget has less than twice this size.
const MIN_BUDGET_BYTES: usize = 16 << 20;
/// Two items stay below the quota.
const ITEM_BYTES: usize = 390 << 10;

/// Each table is gone before the leader has listed it.
pub async fn recreated_table(cluster: Arc<Cluster>) -> Result<String> {
    cluster.form().await?;
    let set_quota = |client: NodeClient| async move {
        let mut sharing = SharingClient::new(client.channel());
        let quota = Quota { resource: "table:*".to_owned(), limit_bytes: 1 << 20 };
        sharing.change_sharing(ChangeSharingRequest { change: Some(Change::SetQuota(quota)) }).await?;
        // This returns after the first listing.
        Ok(sharing.list_quotas(ListQuotasRequest {}).await?)
    };
    cluster.call_leader("the quota", set_quota).await?;
    let mut client = DynamoClient::new(cluster.endpoints(ClientConnection::Dynamodb).remove(0));
    let put =
        |key| json!({"PutRequest": {"Item": {"pk": {"S": key}, "text": {"S": "x".repeat(ITEM_BYTES)}}}});
    let mut sent = 0;
    while sent < 3 * MIN_BUDGET_BYTES {
        client.create_table(simple_table("again")).await?;
        let batch = json!({"RequestItems": {"again": [put("a"), put("b")]}});
        sent += 2 * ITEM_BYTES;
        if let Err(error) = client.run("BatchWriteItem", batch).await {
            let text = format!("after {sent} bytes: {error:#}");
            ensure!(sent > MIN_BUDGET_BYTES && text.contains("has written too much recently"), "{text}");
            return Ok(text);
        }
        client.run("DeleteTable", json!({"TableName": "again"})).await?;
    }
    bail!("a recreated table has escaped its write budget: {sent} bytes without a refusal")
}
