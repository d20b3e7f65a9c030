//! The known differences between two successful answers.
//!
//! Each rule corrects the answer of dynoxide or, if that is impossible, removes one part from both answers. Everything
//! else must still be equal. The comments say what a rule rests on: the API reference (names in code font), the
//! developer guide of June 2023 (titles in quotes), or tests of other projects that also run against AWS.

use serde_json::{Value as Json, json};

use crate::dynamodb::differential::answer::sort;
use crate::dynamodb::differential::generator::tables::{LARGE, ONLINE};
use crate::dynamodb::differential::generator::values::UNUSUAL_NUMBERS;
use crate::dynamodb::differential::servers::Comparison;

/// Returns `None` if the rule is not about this request.
type Rule = fn(&mut Comparison) -> Option<()>;

pub const RULES: [(&str, Rule); 16] = [
    ("dynoxide does not trim numbers in keys", untrimmed_numbers),
    ("dynoxide adds the key to projections in transactions", key_in_projection),
    ("dynoxide creates an item for an update that only removes", created_by_removal),
    ("dynoxide lets a missing attribute pass a NOT_CONTAINS filter", not_contains_filter),
    ("dynoxide returns old attributes of a new item", old_attributes_of_new_item),
    ("dynoxide returns a whole list if one element is updated", whole_list),
    ("dynoxide has no collection metrics in transactions", no_collection_metrics),
    ("dynoxide repeats the item of a table without sort key", repeated_item),
    ("dynoxide counts the item after a full page twice", counted_twice),
    ("dynoxide does not fetch attributes for a local index", no_fetch),
    ("dynoxide charges the table for a Scan of a local index", local_scan_capacity),
    ("dynoxide omits members of table descriptions", omitted_members),
    ("dynoxide compares the spelling of numbers in set updates", untrimmed_set_elements),
    ("dynoxide adds invalid keys to a new index", invalid_keys_in_index),
    ("dynoxide reports other throughput after a change of billing mode", billing_mode_change),
    ("UpdateTable is still in progress in dynoxide", update_in_progress),
];

fn remove(object: &mut Json, name: &str) -> Option<Json> {
    object.as_object_mut()?.remove(name)
}

fn list<'a>(object: &'a mut Json, name: &str) -> impl Iterator<Item = &'a mut Json> {
    object.get_mut(name).and_then(Json::as_array_mut).into_iter().flatten()
}

/// Call `change` for corresponding parts of the two answers, from the top down.
fn zip(ours: &mut Json, theirs: &mut Json, change: &impl Fn(&mut Json, &mut Json)) {
    change(ours, theirs);
    match (ours, theirs) {
        (Json::Array(ours), Json::Array(theirs)) => {
            ours.iter_mut().zip(theirs).for_each(|(ours, theirs)| zip(ours, theirs, change));
        }
        (Json::Object(ours), Json::Object(theirs)) => {
            for (name, ours) in ours {
                theirs.get_mut(name).into_iter().for_each(|theirs| zip(ours, theirs, change));
            }
        }
        _ => {}
    }
}

/// "Supported data types", Number: leading and trailing zeroes are trimmed. Dynoxide echoes the spelling of a key.
fn untrimmed_numbers(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    let body = request.body.to_string();
    UNUSUAL_NUMBERS.split(' ').find(|number| body.contains(&format!(r#"k":{{"N":"{number}"}}"#)))?;
    let value = |key: &Json| key["N"].as_str()?.parse::<f64>().ok();
    for answer in [&mut *ours, &mut *theirs] {
        for (_, metrics) in
            answer.get_mut("ItemCollectionMetrics").and_then(Json::as_object_mut).into_iter().flatten()
        {
            // Dynoxide also takes each spelling for another collection. The addition turns -0 into 0.
            let number = |entry: &Json| {
                value(&entry["ItemCollectionKey"]["pk"]).map(|number| (number + 0.0).to_bits())
            };
            let Some(metrics) = metrics.as_array_mut() else { continue };
            metrics.sort_by_key(number);
            metrics.dedup_by(|a, b| number(a).is_some() && number(a) == number(b));
        }
    }
    zip(ours, theirs, &|ours, theirs| {
        for name in ["pk", "sk"] {
            let (Some(our_key), Some(their_key)) = (ours.get(name), theirs.get_mut(name)) else { continue };
            if value(our_key).is_some()
                && value(our_key) == value(their_key)
                && body.contains(&their_key.to_string())
            {
                *their_key = our_key.clone();
            }
        }
    });
    Some(())
}

/// `Get`, `ProjectionExpression`: it selects the attributes to read. The tests of ScyllaDB's Alternator show that AWS
/// adds no key.
fn key_in_projection(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    let gets = request.body["TransactItems"].as_array()?.iter().map(|entry| &entry["Get"]);
    for (get, (ours, theirs)) in gets.zip(list(ours, "Responses").zip(list(theirs, "Responses"))) {
        let (Some(projection), Some(item)) = (get["ProjectionExpression"].as_str(), theirs.get_mut("Item"))
        else {
            continue;
        };
        let name = |word| get["ExpressionAttributeNames"][word].as_str().unwrap_or(word);
        let is_named = |key: &str| projection.split([',', ' ']).any(|word| name(word) == key);
        item.as_object_mut()?
            .retain(|attribute, _| !["pk", "sk"].contains(&attribute.as_str()) || is_named(attribute));
        if *item == json!({}) && ours.get("Item").is_none() {
            remove(theirs, "Item");
        }
    }
    Some(())
}

/// `AttributeValueUpdate`, `Action`: if no item exists, `DELETE` does nothing. The tests of ScyllaDB's Alternator show
/// the same for `REMOVE`.
fn created_by_removal(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    let actions = request.body["TransactItems"].as_array().into_iter().flatten();
    let updates = actions.filter_map(|action| action.get("Update"));
    for (position, update) in
        updates.chain((request.operation == "UpdateItem").then_some(&request.body)).enumerate()
    {
        let stored = format!("stored {position}");
        // Every other update of a missing item stores more than the key, or names no attribute.
        let has_actions = update["UpdateExpression"].is_string()
            || update["AttributeUpdates"].as_object().is_some_and(|updates| !updates.is_empty());
        let [created, key] =
            [&theirs[&stored]["Item"], &update["Key"]].map(|item| item.as_object().map(|item| item.len()));
        if has_actions && created == key && ours[&stored].get("Item").is_none() {
            remove(&mut theirs[&stored], "Item");
            remove(theirs, "Attributes");
            // The key of the table can also be the key of an index.
            remove(ours, "ConsumedCapacity");
            remove(theirs, "ConsumedCapacity");
        }
    }
    Some(())
}

/// The tests of ScyllaDB's Alternator show that `NOT_CONTAINS` in `Expected` is false for a missing attribute. We assume
/// the same for filters, because `ComparisonOperator` has one description for both.
fn not_contains_filter(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    let filter = request.body["ScanFilter"].as_object().or(request.body["QueryFilter"].as_object())?;
    let (name, _) = filter.iter().find(|(_, condition)| condition["ComparisonOperator"] == "NOT_CONTAINS")?;
    let is_single =
        filter.values().filter(|other| other["ComparisonOperator"] == "NOT_CONTAINS").count() == 1;
    let our_items: Vec<_> = list(ours, "Items").map(|item| item.clone()).collect();
    if list(theirs, "Items").all(|item| our_items.contains(item) || !is_single || item.get(name).is_none()) {
        // The pages must still end at the same keys, and scan the same number of items.
        zip(ours, theirs, &|ours, theirs| {
            if ours["Count"].as_u64() <= theirs["Count"].as_u64() {
                for name in ["Items", "Count", "order"] {
                    remove(ours, name);
                    remove(theirs, name);
                }
            }
        });
    }
    Some(())
}

/// "Working with items and attributes": `ALL_OLD` returns nothing if the update creates the item.
fn old_attributes_of_new_item(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    let is_key = theirs["Attributes"] == request.body["Key"] && ours.get("Attributes").is_none();
    (request.operation == "UpdateItem" && request.body["ReturnValues"] == "ALL_OLD" && is_key)
        .then(|| drop(remove(theirs, "Attributes")))
}

/// `UpdateItem` limits `UPDATED_OLD` and `UPDATED_NEW` to what was updated, but says nothing about parts of a list. A
/// test of dynalite shows that AWS returns only the updated elements for `UPDATED_NEW`. We assume the same for
/// `UPDATED_OLD`.
fn whole_list(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    request.body["ReturnValues"].as_str().filter(|returned| returned.starts_with("UPDATED"))?;
    let expression = request.body["UpdateExpression"].as_str()?;
    let names = &request.body["ExpressionAttributeNames"];
    let paths = expression.split([' ', ',']).filter(|word| word.contains('['));
    for word in paths.filter_map(|path| path.split(['.', '[']).next()) {
        let name = names[word].as_str().unwrap_or(word);
        let ours_are_part = is_part(&ours["Attributes"][name], &theirs["Attributes"][name]);
        for answer in [&mut *ours, &mut *theirs].into_iter().filter(|_| ours_are_part) {
            answer.get_mut("Attributes").and_then(|attributes| remove(attributes, name));
            answer.as_object_mut()?.retain(|name, member| name != "Attributes" || *member != json!({}));
        }
    }
    Some(())
}

fn is_part(part: &Json, whole: &Json) -> bool {
    match (part, whole) {
        (Json::Object(part), _) => part.iter().all(|(name, part)| is_part(part, &whole[name])),
        (Json::Array(part), Json::Array(whole)) => {
            part.iter().all(|part| whole.iter().any(|whole| is_part(part, whole)))
        }
        _ => part.is_null() || part == whole,
    }
}

/// `TransactWriteItems`, `ReturnItemCollectionMetrics`: with `SIZE`, the response includes them.
fn no_collection_metrics(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    let are_requested =
        request.operation == "TransactWriteItems" && request.body["ReturnItemCollectionMetrics"] == "SIZE";
    (are_requested && theirs.get("ItemCollectionMetrics").is_none())
        .then(|| drop(remove(ours, "ItemCollectionMetrics")))
}

/// `Query`, `LastEvaluatedKey`: the next request excludes this key. In dynoxide, paging never ends.
fn repeated_item(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    request.table().filter(|table| table.key.len() == 1 && request.body["IndexName"].is_null())?;
    let first_repetition = usize::from(request.body["ExclusiveStartKey"].is_null());
    ours["pages"].get(first_repetition).filter(|page| page["ScannedCount"] == 0)?;
    for answer in [ours, theirs] {
        answer["pages"].as_array_mut()?.truncate(first_repetition);
    }
    Some(())
}

/// `ScannedCount`: the number of items evaluated. Dynoxide adds the item that no longer fits into 1 MB.
fn counted_twice(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    request.table().filter(|table| table.name == LARGE.name)?;
    zip(ours, theirs, &|ours, theirs| {
        // A page holds at least two items.
        let counts = ours["ScannedCount"].as_u64().zip(theirs["ScannedCount"].as_u64());
        if counts.is_some_and(|(ours, theirs)| theirs > ours && theirs - ours <= ours / 2) {
            theirs["ScannedCount"] = ours["ScannedCount"].clone();
        }
    });
    Some(())
}

/// "Local secondary indexes": if a request selects attributes that are not projected, DynamoDB reads them from the
/// table and charges for that. So the items must be those of the index that has all attributes.
fn no_fetch(
    Comparison { request, ours, theirs, theirs_with_all_attributes, .. }: &mut Comparison,
) -> Option<()> {
    let body = &request.body;
    let selects = !body["ProjectionExpression"].is_null()
        || !body["AttributesToGet"].is_null()
        || body["Select"] == "ALL_ATTRIBUTES";
    let with_all_attributes = theirs_with_all_attributes.take().filter(|_| selects)?;
    if ours["Items"] != theirs["Items"] {
        *theirs = with_all_attributes;
        theirs.get_mut("Items").into_iter().for_each(sort);
    }
    for answer in [ours, theirs] {
        list(answer, "pages").for_each(|page| drop(remove(page, "ConsumedCapacity")));
    }
    Some(())
}

/// `ConsumedCapacity`, `LocalSecondaryIndexes`: each local index has its own share. The tests of dynalite show that a
/// Query charges the index and not the table. We know of no recording of a Scan. Only the sum is compared.
fn local_scan_capacity(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    let table = request.table().filter(|_| request.operation == "Scan")?;
    table.index(&request.body["IndexName"]).filter(|index| table.is_local(index))?;
    for page in list(ours, "pages").chain(list(theirs, "pages")) {
        match page.get_mut("ConsumedCapacity") {
            Some(Json::Object(members)) => {
                members.retain(|name, _| name != "Table" && name != "LocalSecondaryIndexes")
            }
            Some(Json::Array(names)) => names.retain(|name| name != "LocalSecondaryIndexes"),
            _ => {}
        }
    }
    Some(())
}

/// `TableDescription` and `GlobalSecondaryIndexDescription` have these members.
fn omitted_members(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    request.operation.strip_suffix("Table")?;
    zip(ours, theirs, &|ours, theirs| {
        for name in ["WarmThroughput", "DeletionProtectionEnabled"] {
            if theirs.get(name).is_none() {
                remove(ours, name);
            }
        }
    });
    Some(())
}

/// `UpdateTable` is asynchronous, so its response can show any stage. The description afterwards is compared.
fn update_in_progress(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    (request.operation == "UpdateTable")
        .then(|| [ours, theirs].map(|answer| remove(answer, "TableDescription")))
        .map(drop)
}

/// "Supported data types", Number: leading and trailing zeroes are trimmed. In dynoxide, 01 does not delete 1.
fn untrimmed_set_elements(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    let body = request.body.to_string();
    UNUSUAL_NUMBERS.split(' ').find(|number| body.contains(&format!(r#"{{"NS":["{number}"]}}"#)))?;
    ours.as_object()?.iter().find(|(name, item)| name.starts_with("stored ") && **item != theirs[name])?;
    remove(ours, "ConsumedCapacity");
    remove(theirs, "ConsumedCapacity");
    // A set without elements is removed, and an answer without attributes omits them.
    for answer in [&mut *ours, &mut *theirs] {
        answer.as_object_mut()?.entry("Attributes").or_insert_with(|| json!({}));
    }
    zip(ours, theirs, &|ours, theirs| {
        if ours.get("ns") != theirs.get("ns") {
            remove(ours, "ns");
            remove(theirs, "ns");
        }
    });
    Some(())
}

/// "Detecting and correcting index key violations": a new index skips items whose key has another type or is too large.
/// The tests of ScyllaDB's Alternator show that AWS also skips empty strings.
fn invalid_keys_in_index(Comparison { ours, theirs, .. }: &mut Comparison) -> Option<()> {
    let fits = |value: &Json, max| value.as_str().is_some_and(|text| (1..=max).contains(&text.len()));
    let is_valid =
        |item: &Json| ONLINE.indexes[0].key.iter().all(|(name, kind)| fits(&item[name][kind], 2048));
    let items = theirs["stored index"]["Items"].as_array().filter(|items| !items.iter().all(is_valid))?;
    if ours["stored index"]["Items"] == items.iter().filter(|item| is_valid(item)).cloned().collect::<Json>()
    {
        *theirs = ours.clone();
    }
    Some(())
}

/// `ProvisionedThroughputDescription`: with `PAY_PER_REQUEST`, the units of a table and of its global indexes are 0.
/// Dynoxide keeps those of the indexes. The documentation leaves open whether a switch of the mode sets or clears the
/// time of the last change, and we know of no recording.
fn billing_mode_change(Comparison { request, ours, theirs, .. }: &mut Comparison) -> Option<()> {
    request.operation.strip_suffix("Table").filter(|verb| *verb != "Create")?;
    zip(ours, theirs, &|ours, theirs| {
        if ours.get("IndexName").is_some() && ours["ProvisionedThroughput"]["ReadCapacityUnits"] == 0 {
            theirs["ProvisionedThroughput"] = ours["ProvisionedThroughput"].clone();
        }
        for name in ["LastIncreaseDateTime", "LastDecreaseDateTime"] {
            let is_on_demand = ours["ReadCapacityUnits"] == 0;
            if is_on_demand || name == "LastIncreaseDateTime" && ours.get(name).is_none() {
                remove(ours, name);
                remove(theirs, name);
            }
        }
    });
    Some(())
}
