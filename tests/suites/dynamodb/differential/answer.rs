//! Sends a request to one server, and removes from the response what AWS leaves unspecified.

use anyhow::{Result, ensure};
use elastickv_tests::dynamodb::DynamoClient;
use serde_json::{Value as Json, json};

use super::generator::Request;
use super::generator::tables::{self, LARGE};

/// No table has this many items.
const MAX_PAGES: usize = 1000;

/// Only the presence of these members is compared: ids, times, a daily counter and an estimate.
const VARIABLE_MEMBERS: [&str; 8] = [
    "TableId",
    "CreationDateTime",
    "LastIncreaseDateTime",
    "LastDecreaseDateTime",
    "LastUpdateToPayPerRequestDateTime",
    "LastUpdateDateTime",
    "NumberOfDecreasesToday",
    "SizeEstimateRangeGB",
];

/// The order in these lists has no meaning.
const UNORDERED_LISTS: [&str; 8] = [
    "SS",
    "NS",
    "BS",
    "Tags",
    "ConsumedCapacity",
    "AttributeDefinitions",
    "GlobalSecondaryIndexes",
    "LocalSecondaryIndexes",
];

/// The body of the response, with the HTTP status as the member `status`. For `Query` and `Scan`, all pages.
pub async fn answer(client: &mut DynamoClient, request: &Request) -> Result<Json> {
    let mut first = call(client, request.operation, &request.body).await?;
    if first["status"] != 200 {
        return Ok(first);
    }
    match request.operation {
        "Query" | "Scan" => return Ok(combine(request, all_pages(client, request, first).await?)),
        "BatchGetItem" => sort_each_table(&mut first, "Responses"),
        "BatchWriteItem" | "TransactWriteItems" => sort_each_table(&mut first, "ItemCollectionMetrics"),
        _ => {}
    }
    Ok(first)
}

async fn call(client: &mut DynamoClient, operation: &str, body: &Json) -> Result<Json> {
    let mut response = client.call(operation, body).await?;
    ensure!(response.body.is_object(), "{operation} {body}: the response is {response:?}");
    normalize(&mut response.body);
    response.body["status"] = response.status.into();
    Ok(response.body)
}

fn normalize(json: &mut Json) {
    match json {
        Json::Array(entries) => entries.iter_mut().for_each(normalize),
        Json::Object(members) => {
            for (name, member) in members {
                normalize(member);
                if VARIABLE_MEMBERS.contains(&name.as_str()) {
                    *member = "variable".into();
                } else if UNORDERED_LISTS.contains(&name.as_str()) {
                    sort(member);
                } else if name.ends_with("Arn") {
                    // Each server has its own region and account.
                    *member = member.as_str().and_then(|arn| arn.splitn(6, ':').last()).into();
                }
            }
        }
        // JSON does not distinguish 1 from 1.0.
        Json::Number(number) => {
            *json = number.as_f64().filter(|n| n.fract() == 0.0).map_or(json!(number), |n| json!(n as i64))
        }
        _ => {}
    }
}

pub fn sort(list: &mut Json) {
    if let Json::Array(entries) = list {
        entries.sort_by_cached_key(Json::to_string);
    }
}

fn sort_each_table(body: &mut Json, member: &str) {
    body.get_mut(member).and_then(Json::as_object_mut).into_iter().flatten().for_each(|(_, list)| sort(list));
}

/// The pages of all segments.
async fn all_pages(client: &mut DynamoClient, request: &Request, first: Json) -> Result<Vec<Json>> {
    let mut body = request.body.clone();
    let mut segments =
        1..if is_complete_scan(request) { body["TotalSegments"].as_u64().unwrap_or(1) } else { 1 };
    let mut pages = vec![first];
    loop {
        let last_key = &pages[pages.len() - 1]["LastEvaluatedKey"];
        if !last_key.is_null() && *last_key == body["ExclusiveStartKey"] {
            // The next page would be the same again.
            return Ok(pages);
        }
        body["ExclusiveStartKey"] = last_key.clone();
        if body["ExclusiveStartKey"].is_null() {
            let Some(segment) = segments.next() else { return Ok(pages) };
            body["Segment"] = segment.into();
        }
        ensure!(pages.len() < MAX_PAGES, "the pages of {} do not end", request.body);
        pages.push(call(client, request.operation, &body).await?);
    }
}

fn is_complete_scan(request: &Request) -> bool {
    let body = &request.body;
    let segments = body["TotalSegments"].as_u64();
    request.operation == "Scan" && segments.is_none_or(|total| total <= 4 && body["Segment"] == 0)
}

/// The order of a `Query` of a table is specified, so all its pages are compared. In a `Scan`, and among equal keys of
/// an index, each server has its own order.
fn combine(request: &Request, mut pages: Vec<Json>) -> Json {
    let body = &request.body;
    if let Some(failed) = pages.iter().find(|page| page["status"] != 200) {
        return json!({"status": failed["status"], "later page": failed});
    }
    let is_query = request.operation == "Query";
    if is_query && body["IndexName"].is_null() {
        return json!({"status": 200, "pages": pages});
    }
    // The order decides which items follow a given key, and which items a single segment has.
    if !body["ExclusiveStartKey"].is_null() || !(is_query || is_complete_scan(request)) {
        return json!({"status": 200});
    }
    let sum = |member: &str| pages.iter().filter_map(|page| page[member].as_u64()).sum::<u64>();
    let mut items: Json =
        pages.iter().filter_map(|page| page["Items"].as_array()).flatten().cloned().collect();
    let mut combined = json!({"status": 200, "Count": sum("Count"), "ScannedCount": sum("ScannedCount")});
    let index = request.table().and_then(|table| table.index(&body["IndexName"]));
    if let Some((_, sort_key)) = index.filter(|_| is_query).map(|index| tables::split_key(index.key)) {
        let position = |item: &Json| sort_key.iter().map(|(name, _)| item[name].clone()).collect::<Json>();
        let positions = items.as_array().into_iter().flatten().map(position);
        combined["order"] = positions.collect();
    }
    sort(&mut items);
    combined["Items"] = items;
    if body["TotalSegments"].as_u64().unwrap_or(1) == 1 && body["TableName"] != LARGE.name {
        let several = pages.len() > 1;
        pages.iter_mut().for_each(|page| keep_shape(page, several));
        combined["pages"] = pages.into();
    }
    combined
}

/// Keep those parts of a page that do not depend on the order of the items.
fn keep_shape(page: &mut Json, one_of_several: bool) {
    for (name, member) in page.as_object_mut().into_iter().flatten() {
        match name.as_str() {
            "Items" | "Count" => *member = Json::Null,
            "LastEvaluatedKey" => *member = member_names(member),
            "ConsumedCapacity" if one_of_several => *member = member_names(member),
            _ => {}
        }
    }
}

fn member_names(object: &Json) -> Json {
    object.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect()
}

/// `ok` or the type of the exception.
pub fn outcome(answer: &Json) -> &str {
    let exception = answer["__type"].as_str().and_then(|name| name.rsplit('#').next());
    exception.map_or("ok", |name| name.trim_end_matches("Exception"))
}

pub fn message(answer: &Json) -> Option<&str> {
    answer["message"].as_str().or(answer["Message"].as_str())
}
