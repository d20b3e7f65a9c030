//! Steps that several tests share.

use std::time::Duration;

use elastickv_tests::cluster::ClusterConfig;
use serde_json::{Value as Json, json};

/// Three nodes that serve the DynamoDB protocol. Their data is on a tmpfs if possible, because many clients here wait
/// for each write.
pub fn config(label: &str) -> ClusterConfig {
    ClusterConfig::on_tmpfs(label).with_dynamodb()
}

/// Like [`config`], but requests wait for a slow election instead of failing.
pub fn patient_config(label: &str) -> ClusterConfig {
    config(label).setting("request-timeout", "30s")
}

/// Like [`patient_config`], for tests that must know the leader. A short stall does not cause an election.
pub fn steady_config(label: &str) -> ClusterConfig {
    patient_config(label).election_timeout(Duration::from_secs(3))
}

/// A `CreateTable` request. The only key of the table is the string `pk`.
pub fn simple_table(name: &str) -> Json {
    json!({
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "pk", "AttributeType": "S"}],
    })
}
