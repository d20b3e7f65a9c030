use serde_json::json;

use super::*;
use crate::Json;
use crate::error::Result;
use crate::table::{KeyAttribute, KeySchema, KeyType};
use crate::value::{Item, item_from_json, item_to_json};

fn numbers(numbers: &[u32]) -> Json {
    json!({"L": numbers.iter().map(|number| json!({"N": number.to_string()})).collect::<Json>()})
}

fn item() -> Item {
    item_from_json(&json!({
        "n": {"N": "1.0"},
        "s": {"S": "ab😀"},
        "ss": {"SS": ["a", "b"]},
        "l": numbers(&[0, 1, 2]),
        "m": {"M": {"n": {"N": "2"}, "s": {"S": "a"}}},
    }))
    .unwrap()
}

/// Reads a request that has one expression, and the placeholders that occur in it.
fn read(usage: ExpressionUse, parameter: &str, text: &str) -> Result<Expressions> {
    let names = json!({"#m": "m", "#dot": "m.n"});
    let values = json!({
        ":1": {"N": "1"}, ":2": {"N": "2"}, ":4": {"N": "4"}, ":a": {"S": "a"}, ":type": {"S": "SS"},
        ":set": {"SS": ["b", "c"]}, ":l": numbers(&[9]),
    });
    let mut body = json!({parameter: text});
    for (member, all) in [("ExpressionAttributeNames", names), ("ExpressionAttributeValues", values)] {
        for (key, value) in all.as_object().unwrap().iter().filter(|(key, _)| text.contains(*key)) {
            body[member][key] = value.clone();
        }
    }
    Expressions::read(&body, usage)
}

fn filter(text: &str) -> Result<bool> {
    Ok(read(ExpressionUse::Scan, "FilterExpression", text)?.condition.unwrap().matches(&item()))
}

fn update(text: &str, item: &Item) -> Result<Item> {
    read(ExpressionUse::TransactUpdate, "UpdateExpression", text)?.update.unwrap().apply(item)
}

#[track_caller]
fn assert_error<T>(result: Result<T>, expected: &str) {
    let message = result.err().map_or_default(|error| error.message);
    assert!(message.contains(expected), "expected {expected:?}, got {message:?}");
}

#[test]
fn key_conditions_can_be_combined_with_other_expressions() {
    let key = json!({"k": {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "a"}]}});
    let mut body = json!({"KeyConditions": key, "FilterExpression": "a = b"});
    let expressions = Expressions::read(&body, ExpressionUse::Query).unwrap();
    assert!(expressions.key_condition.is_some() && expressions.condition.is_some());
    body["KeyConditionExpression"] = json!("k = k");
    assert_error(
        Expressions::read(&body, ExpressionUse::Query),
        "Non-expression parameters: {KeyConditions}",
    );
}

#[test]
fn conditions_are_evaluated() {
    for (text, expected) in [
        ("n = :1 AND #m.n > n AND (l[1]) = (:1)", true),
        ("attribute_exists(#dot)", false),
        ("x <> :1 AND n <> :a", true),
        ("x < :1 OR n < :a OR n >= :a OR x = y", false),
        ("n = :1 OR n = :2 AND n = :4", true),
        ("not n = :1 and n = :2", false),
        ("n BETWEEN :1 AND :2 AND m.n BETWEEN :1 AND :2", true),
        ("n IN (:a, l[1]) AND NOT n IN (:2)", true),
        ("size(s) = :4 AND ((size(m)) = :2)", true),
        ("size(n) <= :4", false),
        ("contains(s, :a) AND contains(ss, :a) AND contains(l, :2) AND begins_with(s, m.s)", true),
        ("contains(m, :a) OR contains(ss, :set)", false),
        ("attribute_type(ss, :type) AND attribute_not_exists(l[3])", true),
    ] {
        assert_eq!(filter(text).unwrap(), expected, "{text}");
    }
}

#[test]
fn invalid_conditions_are_refused() {
    let list = |length| format!("n IN ({})", vec![":1"; length].join(","));
    assert!(filter(&list(100)).unwrap());
    for (text, expected) in [
        ("", "Invalid FilterExpression: The expression can not be empty;"),
        (" ", r#"token: "<EOF>", near: " ""#),
        ("x = :undefined  y z w", r#"token: "y", near: ":undefined  y z""#),
        ("l[00] = é", r#"token: "0", near: "00]""#),
        ("n = :1 AND", r#"token: "<EOF>", near: "AND""#),
        ("((n = :1))", "redundant parentheses"),
        ("m.Name = :1", "reserved keyword: Name"),
        ("Contains(s, :a)", "Invalid function name; function: Contains"),
        ("begins_with(s, :1) OR #x = :1", "not defined; attribute name: #x"),
        ("begins_with(s, :1)", "operator or function: begins_with, operand type: N"),
        ("attribute_type(s, :a)", "Invalid attribute type name found; type: a"),
        ("contains(m.n, #m.n)", "first operand: [m, n]"),
        ("n BETWEEN :2 AND :1", "lower bound; lower bound operand: AttributeValue: {N:2}"),
        (&list(101), "number of operands: 101"),
        (&format!("m{} = :1", ".m".repeat(32)), "nesting levels: 33"),
        (&format!("n = :1{}", " ".repeat(4091)), "expression size: 4097"),
    ] {
        assert_error(filter(text), expected);
    }
}

#[test]
fn deep_nesting_fits_on_the_stack() {
    assert!(filter(&format!("{}n=:1{}", "(".repeat(300), ")OR x=y".repeat(300))).unwrap());
    let appends = |depth| format!("SET l={}l{}", "list_append(".repeat(depth), ",l)".repeat(depth));
    assert!(update(&appends(270), &item()).is_ok());
    assert_error(filter(&"(".repeat(4096)), "too many operators");
    assert_error(filter(&"NOT ".repeat(1024)), "too many operators");
    assert_error(update(&format!("SET n={}", "(".repeat(4000)), &item()), "too many operators");
}

#[test]
fn updates_refer_to_the_old_item() {
    for (text, name, expected) in [
        ("SET n = :4, x = n + if_not_exists(y, :2)", "x", json!({"N": "3"})),
        ("SET n = :4 - (n + m.n)", "n", json!({"N": "1"})),
        ("SET l = list_append(:l, l)", "l", numbers(&[9, 0, 1, 2])),
        ("REMOVE l[0], l[1], l[3] SET l[9] = :4, l[7] = :1 ADD l[2] :1", "l", numbers(&[3, 1, 4])),
        ("ADD ss :set", "ss", json!({"SS": ["a", "b", "c"]})),
        ("DELETE ss :set, x :set", "ss", json!({"SS": ["a"]})),
        ("REMOVE m.s, m.x ADD m.y :1", "m", json!({"M": {"n": {"N": "2"}, "y": {"N": "1"}}})),
    ] {
        assert_eq!(update(text, &item()).unwrap()[name].to_json(), expected, "{text}");
    }
    let with_set = update("SET x = :set", &item()).unwrap();
    assert_eq!(update("DELETE x :set", &with_set).unwrap(), item());
}

#[test]
fn invalid_updates_are_refused() {
    let sums = (0..301).map(|number| format!("x{number}=n+n")).collect::<Vec<_>>().join(",");
    for (text, expected) in [
        ("REMOVE x remove y", r#"The "REMOVE" section can only be used once"#),
        (
            "SET m.n = :1, x = :1 REMOVE m",
            "overlap with each other; must remove or rewrite one of these paths",
        ),
        ("REMOVE m[0], m.n", "path one: [m, [0]], path two: [m, n]"),
        ("SET n = n + :a", "operator or function: +, operand type: S"),
        ("SET n = if_not_exists(:1, n)", "requires a document path"),
        ("ADD l :l", "operator: ADD, operand type: LIST"),
        ("SET n = x", "does not exist in the item"),
        ("SET x.y = :1 ADD s :1", "incorrect data type"),
        ("REMOVE l.x", "invalid for update"),
        (&format!("SET {sums}"), "operator count: 301"),
    ] {
        assert_error(update(text, &item()), expected);
    }
}

#[test]
fn an_update_stops_before_it_builds_a_huge_item() {
    let item = item_from_json(&json!({"l": {"L": [{"S": "x".repeat(200_000)}]}})).unwrap();
    assert!(update("SET l = list_append(l, l)", &item).is_ok());
    assert_error(update("SET a = l, b = l, c = list_append(l, list_append(l, l))", &item), "has exceeded");
}

#[test]
fn projections_keep_the_order_of_list_elements() {
    let text = "l[2], l[5], l[0], m.s, m.x.y, s[0], x";
    let projection = read(ExpressionUse::Get, "ProjectionExpression", text).unwrap().projection.unwrap();
    let expected = json!({"l": numbers(&[0, 2]), "m": {"M": {"s": {"S": "a"}}}});
    assert_eq!(item_to_json(&projection.apply(&item())), expected);
}

#[test]
fn key_conditions_must_fit_the_schema() {
    let key = |name: &str| KeyAttribute { name: name.into(), kind: KeyType::N };
    let schema = KeySchema { partition: vec![key("p")], sort: vec![key("a"), key("b")] };
    let range = |text| -> Result<String> {
        let condition = read(ExpressionUse::Query, "KeyConditionExpression", text)?.key_condition.unwrap();
        Ok(format!("{:?}", condition.range(&schema)?))
    };
    assert_eq!(
        range(":2 < b AND (a = :1 AND p = :1)").unwrap(),
        "Partition { key: [N(..)], sort_prefix: [N(..)], sort: Between(Excluded(N(..)), Unbounded) }"
    );
    for (text, expected) in [
        ("p = :1 OR a = :1", "Invalid operator used in KeyConditionExpression: OR"),
        ("p = a", "Multiple attribute names"),
        ("p = :1 AND a > :1 AND a < :2", "only contain one condition per key"),
        ("p > :1", "HASH key attributes p must have equality conditions"),
        ("p = :1 AND b = :1", "RANGE key attributes a must have equality conditions"),
        ("p = :1 AND x = :1", "missed key schema element: a"),
        ("p = :1 AND a > :a", "type does not match schema type"),
    ] {
        assert_error(range(text), expected);
    }
}

#[test]
fn legacy_parameters_become_the_same_trees() {
    let mut body = json!({
        "Expected": {"n": {"Exists": false}, "s": {"ComparisonOperator": "GT", "Value": {"S": "a"}}},
        "AttributeUpdates": {"l": {"Action": "ADD", "Value": numbers(&[9])}, "m": {"Action": "DELETE"}},
    });
    let read = |body: &Json| Expressions::read(body, ExpressionUse::Update);
    let expected = update("SET l = list_append(l, :l) REMOVE m", &item()).unwrap();
    assert_eq!(read(&body).unwrap().update.unwrap().apply(&item()).unwrap(), expected);
    assert!(!read(&body).unwrap().condition.unwrap().matches(&item()));
    body["ConditionalOperator"] = json!("OR");
    assert!(read(&body).unwrap().condition.unwrap().matches(&item()));
    body["UpdateExpression"] = json!("REMOVE m");
    assert_error(read(&body), "1 validation error detected: Can not use both expression and non-expression");
}

#[test]
fn a_legacy_filter_can_list_thousands_of_values() {
    let matches = |name: &str, values: Json| {
        let body = json!({"ScanFilter": {name: {"ComparisonOperator": "IN", "AttributeValueList": values}}});
        Expressions::read(&body, ExpressionUse::Scan).unwrap().condition.unwrap().matches(&item())
    };
    let from = |first| numbers(&(first..10_000).collect::<Vec<_>>())["L"].take();
    assert!(matches("n", from(0)) && !matches("n", from(2)));
    assert!(matches("s", json!([{"S": "ab😀"}])) && !matches("s", json!([{"S": "ab😀c"}])));
}

#[test]
fn placeholders_must_be_used_and_cannot_multiply_memory() {
    let read = |text: &str, name: String| {
        let body = json!({"FilterExpression": text, "ExpressionAttributeNames": {"#a": name, "#b": "b"}});
        Expressions::read(&body, ExpressionUse::Scan)
    };
    assert_error(read("#a = x", "a".into()), "unused in expressions: keys: {#b}");
    assert_error(read(&format!("#b IN ({})", ["#a"; 20].join(",")), "a".repeat(60_000)), "size has exceeded");
}
