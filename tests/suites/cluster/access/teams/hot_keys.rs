//! A hot key of each protocol has its name for its owner, and is invisible to the other team.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;

use super::Team;
use super::grpc::call;
use crate::cluster::common::put;

const NAMES: [&str; 5] = [
    "Kv  blue/hot",
    "Redis 0 blue:hot",
    r#"Dynamodb blue-hot {"pk":{"S":"a"}}"#,
    "Sqs blue-hot ",
    "S3 blue-hot a/b",
];

async fn hot_keys(team: &Team<'_>) -> Result<BTreeSet<String>> {
    let (client, path) = (team.grpc(&team.cluster.nodes()[0])?, "/elastickv.v1.Data/GetHotKeys".to_owned());
    let response: v1::GetHotKeysResponse = call(client, path, v1::GetHotKeysRequest::default()).await?;
    let name = |key: &v1::HotKey| {
        let protocol = key.protocol().as_str_name().trim_start_matches("PROTOCOL_");
        let name = String::from_utf8_lossy(key.name.as_deref().unwrap_or_default());
        format!("{}{} {} {name}", &protocol[..1], protocol[1..].to_lowercase(), key.container)
    };
    let ranges =
        response.ranges.first().map(|_| "the boundaries of ranges, which may be keys of blue".to_owned());
    Ok(response.keys.iter().map(name).chain(ranges.filter(|_| team.cluster.nodes().len() > 1)).collect())
}

/// Returns what the attacker could see.
pub async fn attack(red: &Team<'_>, blue: &Team<'_>) -> Result<Vec<String>> {
    let node = &blue.cluster.nodes()[0];
    let (grpc, mut redis) = (blue.grpc(node)?, blue.redis(node).await?);
    let (mut dynamodb, mut sqs, mut s3) = (blue.dynamodb(node)?, blue.sqs(node)?, blue.s3(node)?);
    let key = json!({"pk": {"S": "a"}});
    put(&grpc, "blue/hot", "1").await?;
    redis.run("HSET blue:hot field 1").await?;
    dynamodb.create_table(simple_table("blue-hot")).await?;
    dynamodb
        .run("PutItem", json!({"TableName": "blue-hot", "Item": {"pk": {"S": "a"}, "v": {"S": "secret"}}}))
        .await?;
    sqs.create("blue-hot", json!({})).await?;
    s3.run("PUT /blue-hot", "").await?;
    s3.run("PUT /blue-hot/a/b", "1").await?;
    macro_rules! repeat {
        ($request:expr) => {
            async {
                loop {
                    if let Err(error) = $request.await {
                        break Err::<(), _>(anyhow::Error::from(error));
                    }
                }
            }
        };
    }
    let load = async {
        tokio::try_join!(
            repeat!(crate::cluster::common::get(&grpc, "blue/hot")),
            repeat!(redis.run("HGET blue:hot field")),
            repeat!(dynamodb.run("GetItem", json!({"TableName": "blue-hot", "Key": key}))),
            repeat!(sqs.depth("blue-hot")),
            repeat!(s3.run("GET /blue-hot/a/b", "")),
        )
    };
    let seen_by_attacker = wait::until("the owner to see all hot keys", TIMEOUT, || async {
        let (before, seen) = (hot_keys(red).await?, hot_keys(blue).await?);
        ensure!(NAMES.iter().all(|name| seen.contains(*name)), "only {seen:?}");
        Ok(before.into_iter().chain(hot_keys(red).await?).filter(|name| name.contains(blue.name)).collect())
    });
    tokio::select! {
        ended = load => ended.map(|_| Vec::new()),
        seen = seen_by_attacker => seen,
    }
}
