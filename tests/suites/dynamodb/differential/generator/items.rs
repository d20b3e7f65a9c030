//! Requests that read and write items.

use serde_json::{Value as Json, json};

use super::expressions::Expressions;
use super::tables::{self, LARGE, Table};
use super::{Random, Request, legacy, values};

const MAX_ITEM_SIZE: usize = 400 * 1024;

pub fn request(random: &Random) -> Request {
    let table = tables::pick(random);
    let legacy = random.percent(22);
    let (operation, mut body) = match random.range(1..=100) {
        1..=15 => ("PutItem", single_write(random, table, "Put", legacy)),
        16..=39 => ("UpdateItem", single_write(random, table, "Update", legacy)),
        40..=44 => ("DeleteItem", single_write(random, table, "Delete", legacy)),
        45..=52 => ("GetItem", get_item(random, table, legacy)),
        53..=69 => ("Query", read_range(random, table, true, legacy)),
        70..=79 => ("Scan", read_range(random, table, false, legacy)),
        80..=83 => ("BatchGetItem", batch_get(random, legacy)),
        84..=88 => ("BatchWriteItem", batch_write(random)),
        89..=91 => ("TransactGetItems", transact_get(random)),
        92..=99 => ("TransactWriteItems", transact_write(random)),
        _ if random.percent(50) => large(random),
        _ => ("UpdateItem", json!({"TableName": table.name, "Key": table.random_key(random)})),
    };
    if random.percent(50) {
        body["ReturnConsumedCapacity"] = random.word("TOTAL INDEXES INDEXES NONE").into();
    }
    let writes = ["Put", "Update", "Delete", "Write"].iter().any(|word| operation.contains(word));
    if writes && random.percent(15) {
        body["ReturnItemCollectionMetrics"] = random.word("SIZE SIZE NONE").into();
    }
    Request::new(operation, body)
}

fn single_write(random: &Random, table: &Table, action: &str, legacy: bool) -> Json {
    let mut body = write(random, table, action, legacy, 40);
    if random.percent(70) {
        let choices =
            if action == "Update" { "NONE ALL_OLD ALL_NEW UPDATED_OLD UPDATED_NEW" } else { "NONE ALL_OLD" };
        body["ReturnValues"] = random.word(choices).into();
    }
    body
}

/// `conditional` is the percentage of writes with a condition.
fn write(random: &Random, table: &Table, action: &str, legacy: bool, conditional: usize) -> Json {
    let expressions = Expressions::new(random, table);
    let mut body = json!({"TableName": table.name});
    match action {
        "Put" => body["Item"] = table.random_item(random),
        _ => body["Key"] = table.random_key(random),
    }
    if action == "Update" {
        if legacy {
            body["AttributeUpdates"] = legacy::attribute_updates(random, table);
        } else {
            body["UpdateExpression"] = expressions.update().into();
        }
    }
    if action == "ConditionCheck" || random.percent(conditional) {
        if legacy {
            legacy::add_conditions(random, &mut body, "Expected");
        } else {
            body["ConditionExpression"] = expressions.condition().into();
        }
        if random.percent(35) {
            body["ReturnValuesOnConditionCheckFailure"] = random.word("ALL_OLD ALL_OLD NONE").into();
        }
    }
    expressions.add_placeholders(&mut body);
    body
}

fn get_item(random: &Random, table: &Table, legacy: bool) -> Json {
    let body = json!({"TableName": table.name, "Key": table.random_key(random)});
    with_consistency(random, with_projection(random, table, body, legacy))
}

fn with_projection(random: &Random, table: &Table, mut body: Json, legacy: bool) -> Json {
    let expressions = Expressions::new(random, table);
    if random.percent(60) {
        add_projection(random, table, &expressions, &mut body, legacy);
    }
    expressions.add_placeholders(&mut body);
    body
}

fn add_projection(
    random: &Random,
    table: &Table,
    expressions: &Expressions<'_>,
    body: &mut Json,
    legacy: bool,
) {
    if legacy {
        body["AttributesToGet"] = legacy::attributes_to_get(random, table);
    } else {
        body["ProjectionExpression"] = expressions.projection().into();
    }
}

fn with_consistency(random: &Random, mut body: Json) -> Json {
    if random.percent(40) {
        body["ConsistentRead"] = random.percent(70).into();
    }
    body
}

fn read_range(random: &Random, table: &Table, is_query: bool, legacy: bool) -> Json {
    let expressions = Expressions::new(random, table);
    let index = random.try_pick(&table.indexes.iter().collect::<Vec<_>>()).filter(|_| random.percent(55));
    let key = index.map_or(table.key, |index| index.key);
    let mut body = json!({"TableName": table.name});
    if let Some(index) = index {
        body["IndexName"] = index.name.into();
    }
    if is_query && legacy {
        body["KeyConditions"] = legacy::key_conditions(random, key);
    } else if is_query {
        body["KeyConditionExpression"] = expressions.key_condition(key).into();
    }
    if is_query && random.percent(45) {
        body["ScanIndexForward"] = random.percent(25).into();
    }
    if !is_query && random.percent(15) {
        body["TotalSegments"] = random.range(1..=4).into();
        body["Segment"] = 0.into();
    } else if random.percent(12) {
        body["ExclusiveStartKey"] = table.random_key(random);
        for (name, kind) in key {
            body["ExclusiveStartKey"][name] = values::key(random, kind, 2);
        }
    }
    match (random.percent(55), legacy) {
        (true, true) => {
            legacy::add_conditions(random, &mut body, if is_query { "QueryFilter" } else { "ScanFilter" })
        }
        (true, false) => body["FilterExpression"] = expressions.condition().into(),
        (false, _) => {}
    }
    match random.range(0..=9) {
        0..=2 => add_projection(random, table, &expressions, &mut body, legacy),
        3 => {
            add_projection(random, table, &expressions, &mut body, legacy);
            body["Select"] = "SPECIFIC_ATTRIBUTES".into();
        }
        4 if index.is_some() => {
            body["Select"] = random.word("ALL_ATTRIBUTES ALL_PROJECTED_ATTRIBUTES").into()
        }
        5 => body["Select"] = random.word("COUNT ALL_ATTRIBUTES").into(),
        _ => {}
    }
    if random.percent(35) {
        body["Limit"] = if is_query { random.range(1..=5) } else { random.range(3..=12) }.into();
    }
    expressions.add_placeholders(&mut body);
    let is_global = index.is_some_and(|index| !table.is_local(index));
    if is_global && random.percent(90) { body } else { with_consistency(random, body) }
}

/// Entries of a batch or a transaction. Usually removes those whose item has an earlier entry.
fn distinct(random: &Random, entries: Vec<Json>, item: impl Fn(&Json) -> Json) -> Vec<Json> {
    let mut kept = Vec::new();
    for entry in entries {
        if random.percent(10) || !kept.iter().any(|earlier| item(earlier) == item(&entry)) {
            kept.push(entry);
        }
    }
    kept
}

/// The table and the key of an entry such as `{"Put": {"TableName": ..., "Item": ...}}`.
fn item_of(entry: &Json) -> Json {
    let action = entry.as_object().and_then(|entry| entry.values().next()).unwrap_or(entry);
    let key = action.get("Item").unwrap_or(&action["Key"]);
    json!([action["TableName"], key["pk"], key["sk"]])
}

fn batch(random: &Random, for_table: impl Fn(&Table) -> Json) -> Json {
    let tables = random.repeat(1..=2, || tables::pick(random));
    json!({"RequestItems": tables.into_iter().map(|table| (table.name, for_table(table))).collect::<Json>()})
}

fn batch_get(random: &Random, legacy: bool) -> Json {
    batch(random, |table| {
        let keys = distinct(random, random.repeat(1..=5, || table.random_key(random)), Json::clone);
        with_consistency(random, with_projection(random, table, json!({"Keys": keys}), legacy))
    })
}

fn batch_write(random: &Random) -> Json {
    batch(random, |table| {
        let entry = || match random.range(0..=4) {
            0 => json!({"DeleteRequest": {"Key": table.random_key(random)}}),
            _ => json!({"PutRequest": {"Item": table.random_item(random)}}),
        };
        distinct(random, random.repeat(1..=4, entry), item_of).into()
    })
}

fn transact_get(random: &Random) -> Json {
    let entries = random.repeat(1..=4, || {
        let table = tables::pick(random);
        let get = json!({"TableName": table.name, "Key": table.random_key(random)});
        json!({"Get": with_projection(random, table, get, false)})
    });
    json!({"TransactItems": distinct(random, entries, item_of)})
}

fn transact_write(random: &Random) -> Json {
    let entries = random.repeat(1..=4, || {
        let action = random.word("Put Put Put Put Update Update Update Delete ConditionCheck");
        json!({action: write(random, tables::pick(random), action, false, 12)})
    });
    let mut body = json!({"TransactItems": distinct(random, entries, item_of)});
    if random.percent(20) {
        body["ClientRequestToken"] = format!("token-{}", random.range(0..=usize::MAX)).into();
    }
    body
}

/// Requests for items at the size limit, and for pages of 1 MB.
fn large(random: &Random) -> (&'static str, Json) {
    let key = json!({"pk": {"S": "a"}, "sk": {"N": random.range(1..=5).to_string()}});
    let padding = || json!({"S": "p".repeat(MAX_ITEM_SIZE - random.pick(&[random.range(4..=24), 150_000]))});
    let put = || {
        let item = json!({"pk": key["pk"], "sk": key["sk"], "n": values::any(random), "p": padding()});
        json!({"TableName": LARGE.name, "Item": item})
    };
    let update = |name: &str, value: Json| {
        json!({
            "TableName": LARGE.name,
            "Key": key,
            "UpdateExpression": format!("SET {name} = :v"),
            "ExpressionAttributeValues": {":v": value},
        })
    };
    let mut read = json!({"TableName": LARGE.name, "AttributesToGet": ["sk", "n"]});
    match random.range(0..=11) {
        0..=2 => ("PutItem", put()),
        3 => ("UpdateItem", update("p", padding())),
        4 | 5 => ("UpdateItem", update("n", values::any(random))),
        6 => ("TransactWriteItems", json!({"TransactItems": [{"Put": put()}]})),
        7 => ("TransactWriteItems", json!({"TransactItems": [{"Update": update("n", values::any(random))}]})),
        8 => (
            "BatchWriteItem",
            json!({"RequestItems": {LARGE.name: [{"PutRequest": {"Item": put()["Item"]}}]}}),
        ),
        9 => ("Scan", read),
        _ => {
            read["KeyConditions"] = legacy::key_conditions(random, LARGE.key);
            read["KeyConditions"]["pk"]["AttributeValueList"][0] = key["pk"].clone();
            ("Query", read)
        }
    }
}
