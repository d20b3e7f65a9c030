//! Rules for items that the test suites of other projects do not cover.

use std::ops::Range;

use anyhow::{Result, ensure};
use elastickv_tests::dynamodb::{Credentials, DynamoClient};
use elastickv_tests::test_slots;
use jiff::Timestamp;
use serde_json::{Value as Json, json};

use crate::dynamodb::common::patient_config;

const TABLE: &str = "items";

#[tokio::test(flavor = "multi_thread")]
async fn limits_tokens_and_local_indexes_work_as_documented() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = patient_config("dynamodb-items").nodes(1).start().await?;
    let client = &mut cluster.nodes()[0].dynamodb();
    client.create_table(definition()).await?;
    a_token_makes_a_transaction_idempotent(client).await?;
    a_cancelled_transaction_writes_nothing(client).await?;
    a_local_index_fetches_missing_attributes(client).await?;
    a_start_key_belongs_to_one_segment(client).await?;
    large_batches_leave_a_rest(client).await?;
    large_reads_are_limited(client).await?;
    large_stream_records_fit_into_a_write(client).await?;
    a_browser_is_refused(client).await?;
    an_update_that_only_removes_creates_no_item(client).await?;
    not_contains_is_false_for_a_missing_attribute(client).await?;
    an_index_cannot_redefine_an_attribute(client).await?;
    crate::dynamodb::partiql::statements_work_as_documented(client).await?;
    cluster.finish().await
}

fn definition() -> Json {
    let element = |name, role| json!({"AttributeName": name, "KeyType": role});
    let attributes = [("pk", "S"), ("sk", "N"), ("score", "N"), ("team", "S")];
    json!({
        "TableName": TABLE,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [element("pk", "HASH"), element("sk", "RANGE")],
        "AttributeDefinitions": attributes.map(|(name, kind)| json!({"AttributeName": name, "AttributeType": kind})),
        "LocalSecondaryIndexes": [{
            "IndexName": "scores",
            "KeySchema": [element("pk", "HASH"), element("score", "RANGE")],
            "Projection": {"ProjectionType": "KEYS_ONLY"},
        }],
        "GlobalSecondaryIndexes": [{
            "IndexName": "teams",
            "KeySchema": [element("team", "HASH")],
            "Projection": {"ProjectionType": "ALL"},
        }],
    })
}

fn key(partition: &str, sort: usize) -> Json {
    json!({"pk": {"S": partition}, "sk": {"N": sort.to_string()}})
}

fn with(mut object: Json, member: &str, value: Json) -> Json {
    object[member] = value;
    object
}

fn length(list: &Json) -> usize {
    list.as_array().map_or(0, Vec::len)
}

fn increment(partition: &str) -> Json {
    let (key, values) = (key(partition, 0), json!({":one": {"N": "1"}}));
    json!({"Update": {
        "TableName": TABLE, "Key": key, "UpdateExpression": "ADD hits :one", "ExpressionAttributeValues": values,
    }})
}

async fn hits(client: &mut DynamoClient, partition: &str) -> Result<Json> {
    let response = client.run("GetItem", json!({"TableName": TABLE, "Key": key(partition, 0)})).await?;
    Ok(response["Item"]["hits"]["N"].clone())
}

async fn a_token_makes_a_transaction_idempotent(client: &mut DynamoClient) -> Result<()> {
    let request = |token, partition| json!({"TransactItems": [increment(partition)], "ClientRequestToken": token, "ReturnConsumedCapacity": "TOTAL"});
    for (token, charged, expected) in [("a", "Write", "1"), ("a", "Read", "1"), ("b", "Write", "2")] {
        let response = client.run("TransactWriteItems", request(token, "counter")).await?;
        assert_eq!(response["ConsumedCapacity"][0][format!("{charged}CapacityUnits")], 2.0);
        assert_eq!(hits(client, "counter").await?, expected);
    }
    let response = client.call("TransactWriteItems", &request("a", "other")).await?;
    assert_eq!(response.exception(), Some("IdempotentParameterMismatchException"));
    Ok(())
}

/// The token of a cancelled transaction stays unused.
async fn a_cancelled_transaction_writes_nothing(client: &mut DynamoClient) -> Result<()> {
    let check =
        json!({"TableName": TABLE, "Key": key("gate", 0), "ConditionExpression": "attribute_exists(pk)"});
    let request =
        json!({"TransactItems": [increment("gated"), {"ConditionCheck": check}], "ClientRequestToken": "c"});
    let response = client.call("TransactWriteItems", &request).await?;
    assert_eq!(response.exception(), Some("TransactionCanceledException"));
    assert_eq!(hits(client, "gated").await?, Json::Null);
    client.run("PutItem", json!({"TableName": TABLE, "Item": key("gate", 0)})).await?;
    client.run("TransactWriteItems", request).await?;
    assert_eq!(hits(client, "gated").await?, "1");
    Ok(())
}

fn query(partition: &str) -> Json {
    let conditions = json!({"pk": {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": partition}]}});
    json!({"TableName": TABLE, "KeyConditions": conditions, "ReturnConsumedCapacity": "INDEXES"})
}

async fn a_local_index_fetches_missing_attributes(client: &mut DynamoClient) -> Result<()> {
    let entry = with(key("local", 0), "score", json!({"N": "7"}));
    let item = with(entry.clone(), "note", json!({"S": "text"}));
    client.run("PutItem", json!({"TableName": TABLE, "Item": item})).await?;
    for (member, value, expected, table_units) in [
        ("Select", json!("ALL_PROJECTED_ATTRIBUTES"), &entry, 0.0),
        ("Select", json!("ALL_ATTRIBUTES"), &item, 0.5),
        ("AttributesToGet", json!(["note"]), &json!({"note": {"S": "text"}}), 0.5),
    ] {
        let page = client
            .run("Query", with(with(query("local"), "IndexName", json!("scores")), member, value))
            .await?;
        assert_eq!(page["Items"], json!([expected]), "{member}");
        assert_eq!(page["ConsumedCapacity"]["Table"]["CapacityUnits"], table_units, "{member}");
    }
    let filter = json!({"note": {"ComparisonOperator": "NOT_NULL"}});
    let filtered = with(with(query("local"), "IndexName", json!("scores")), "QueryFilter", filter);
    assert_eq!(client.call("Query", &filtered).await?.exception(), Some("ValidationException"));
    Ok(())
}

async fn a_start_key_belongs_to_one_segment(client: &mut DynamoClient) -> Result<()> {
    let mut accepted = 0;
    for segment in 0..4 {
        let scan = json!({"TableName": TABLE, "Segment": segment, "TotalSegments": 4, "ExclusiveStartKey": key("a", 0)});
        accepted += usize::from(client.call("Scan", &scan).await?.exception().is_none());
    }
    assert_eq!(accepted, 1);
    Ok(())
}

/// 41 large items fit into 16 MB. An item with a team counts twice, because of its index entry.
async fn large_batches_leave_a_rest(client: &mut DynamoClient) -> Result<()> {
    let put = |sort| {
        let item = with(key("large", sort), "data", json!({"S": "x".repeat(400_000)}));
        json!({"PutRequest": {"Item": if sort < 22 { with(item, "team", json!({"S": "red"})) } else { item }}})
    };
    let batch = |sorts: Range<usize>| json!({"RequestItems": {TABLE: sorts.map(put).collect::<Json>()}});
    let response = client.run("BatchWriteItem", batch(0..22)).await?;
    assert!(response["UnprocessedItems"] == batch(21..22)["RequestItems"]);
    assert_eq!(client.run("BatchWriteItem", batch(21..43)).await?["UnprocessedItems"], json!({}));

    let gets = |sorts: Range<usize>| json!({TABLE: {"Keys": sorts.map(|sort| key("large", sort)).collect::<Json>(), "AttributesToGet": ["sk"]}});
    let response = client.run("BatchGetItem", json!({"RequestItems": gets(0..43)})).await?;
    assert_eq!(length(&response["Responses"][TABLE]), 41);
    assert_eq!(response["UnprocessedKeys"], gets(41..43));
    Ok(())
}

async fn large_reads_are_limited(client: &mut DynamoClient) -> Result<()> {
    let request = with(query("large"), "AttributesToGet", json!(["sk"]));
    let page = client.run("Query", request.clone()).await?;
    assert_eq!((&page["ScannedCount"], &page["LastEvaluatedKey"]), (&json!(2), &key("large", 1)));
    assert_eq!(client.all_items("Query", request).await?.len(), 43);

    let get =
        |sort| json!({"Get": {"TableName": TABLE, "Key": key("large", sort), "ProjectionExpression": "sk"}});
    let gets = |count| json!({"TransactItems": (0..count).map(get).collect::<Json>()});
    let response = client.run("TransactGetItems", gets(10)).await?;
    assert_eq!(response["Responses"][9], json!({"Item": {"sk": {"N": "9"}}}));
    assert_eq!(client.call("TransactGetItems", &gets(11)).await?.exception(), Some("ValidationException"));
    Ok(())
}

async fn large_stream_records_fit_into_a_write(client: &mut DynamoClient) -> Result<()> {
    let stream = json!({"StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES"});
    client.run("UpdateTable", json!({"TableName": TABLE, "StreamSpecification": stream})).await?;
    // Each item counts three times, because of its two images.
    let put = |sort| json!({"PutRequest": {"Item": with(key("large", sort), "data", json!({"S": "y".repeat(400_000)}))}});
    let response = client
        .run("BatchWriteItem", json!({"RequestItems": {TABLE: (22..37).map(put).collect::<Json>()}}))
        .await?;
    assert!(response["UnprocessedItems"][TABLE] == json!([put(36)]));

    // The JSON text of this item is larger than a row.
    let assignments: Vec<_> = (0..130).map(|number| format!("a{number} = :list")).collect();
    let target = json!({"TableName": TABLE, "Key": key("numbers", 0)});
    let update = with(target.clone(), "UpdateExpression", format!("SET {}", assignments.join(", ")).into());
    let values = json!({":list": {"L": vec![json!({"N": "1e125"}); 1000]}});
    client.run("UpdateItem", with(update, "ExpressionAttributeValues", values)).await?;
    client.run("DeleteItem", target).await.map(drop)
}

async fn a_browser_is_refused(client: &mut DynamoClient) -> Result<()> {
    let request = Credentials::default().signed_request("db", "ListTables", b"{}", Timestamp::now());
    let request = String::from_utf8(request)?.replacen("\r\n", "\r\norigin: http://db\r\n", 1);
    assert_eq!(client.send(request.as_bytes()).await?.exception(), Some("AccessDeniedException"));
    Ok(())
}

/// The tests of ScyllaDB's Alternator have recorded this and the next two behaviors of AWS.
async fn an_update_that_only_removes_creates_no_item(client: &mut DynamoClient) -> Result<()> {
    let set = json!({"SS": ["x"]});
    let cases = [
        (json!({"UpdateExpression": "REMOVE a"}), false),
        (
            json!({"UpdateExpression": "REMOVE a DELETE b :v", "ExpressionAttributeValues": {":v": set}}),
            false,
        ),
        (
            json!({"AttributeUpdates": {"a": {"Action": "DELETE"}, "b": {"Action": "DELETE", "Value": set}}}),
            false,
        ),
        (json!({"UpdateExpression": "REMOVE a ADD b :v", "ExpressionAttributeValues": {":v": set}}), true),
        (json!({"AttributeUpdates": {}}), true),
    ];
    for (number, (update, creates)) in cases.into_iter().enumerate() {
        let request = with(with(update, "TableName", TABLE.into()), "Key", key("removal", number));
        let updated =
            client.run("UpdateItem", with(request.clone(), "ReturnValues", "ALL_NEW".into())).await?;
        let stored = client.run("GetItem", json!({"TableName": TABLE, "Key": request["Key"]})).await?;
        ensure!(stored["Item"].is_object() == creates, "{request}: {stored}");
        ensure!(updated["Attributes"] == stored["Item"], "{request}: {updated}");
    }
    Ok(())
}

async fn not_contains_is_false_for_a_missing_attribute(client: &mut DynamoClient) -> Result<()> {
    let item = with(key("contains", 0), "present", json!({"S": "cat"}));
    let put = json!({"TableName": TABLE, "Item": item});
    client.run("PutItem", put.clone()).await?;
    for (name, exception) in [("present", None), ("missing", Some("ConditionalCheckFailedException"))] {
        let expected =
            json!({name: {"ComparisonOperator": "NOT_CONTAINS", "AttributeValueList": [{"S": "dog"}]}});
        let response = client.call("PutItem", &with(put.clone(), "Expected", expected)).await?;
        ensure!(response.exception() == exception, "{name}: {}", response.body);
    }
    Ok(())
}

async fn an_index_cannot_redefine_an_attribute(client: &mut DynamoClient) -> Result<()> {
    let request = json!({
        "TableName": TABLE,
        "AttributeDefinitions": [{"AttributeName": "team", "AttributeType": "N"}],
        "GlobalSecondaryIndexUpdates": [{"Create": {
            "IndexName": "numbers",
            "KeySchema": [{"AttributeName": "team", "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "ALL"},
        }}],
    });
    let response = client.call("UpdateTable", &request).await?;
    let is_redefinition = response.message().is_some_and(|message| message.contains("cannot be redefined"));
    ensure!(response.exception() == Some("ValidationException") && is_redefinition, "{}", response.body);
    Ok(())
}
