//! The parameters that expressions have replaced.

use serde_json::{Value as Json, json};

use super::Random;
use super::tables::{self, KeyAttribute, Table};
use super::values::{self, ATTRIBUTES, KEY_TYPES};

/// Add `Expected`, `QueryFilter` or `ScanFilter`.
pub fn add_conditions(random: &Random, request: &mut Json, member: &str) {
    let attributes = random.sample(&ATTRIBUTES, 1..=3);
    if attributes.len() > 1 && random.percent(70) {
        request["ConditionalOperator"] = random.word("AND OR OR").into();
    }
    for (name, kind) in attributes {
        request[member][name] = match random.range(0..=5) {
            0 if member == "Expected" => json!({"Exists": false}),
            1 if member == "Expected" => json!({"Value": values::mostly(random, kind)}),
            2 if member == "Expected" => json!({"Exists": true, "Value": values::mostly(random, kind)}),
            _ => condition(random, kind),
        };
    }
}

fn condition(random: &Random, kind: &str) -> Json {
    let operator = random.word(match kind {
        "S" | "B" => "EQ NE NULL NOT_NULL LT LE GT GE IN BETWEEN BEGINS_WITH CONTAINS NOT_CONTAINS",
        "N" => "EQ NE NULL NOT_NULL LT LE GT GE IN BETWEEN",
        "SS" | "NS" | "BS" | "L" => "EQ NE NULL NOT_NULL CONTAINS NOT_CONTAINS",
        _ => "EQ NE NULL NOT_NULL",
    });
    let operands = match operator {
        "NULL" | "NOT_NULL" => return json!({"ComparisonOperator": operator}),
        "BETWEEN" => values::bounds(random, kind).to_vec(),
        "IN" => random.repeat(1..=3, || values::mostly(random, kind)),
        "CONTAINS" | "NOT_CONTAINS" if kind == "L" => vec![values::mostly(random, random.pick(&KEY_TYPES))],
        "CONTAINS" | "NOT_CONTAINS" => vec![values::mostly(random, &kind[..1])],
        _ => vec![values::mostly(random, kind)],
    };
    comparison(operator, &operands)
}

fn comparison(operator: &str, operands: &[Json]) -> Json {
    json!({"ComparisonOperator": operator, "AttributeValueList": operands})
}

pub fn key_conditions(random: &Random, key: &[KeyAttribute]) -> Json {
    let (equal, last) = tables::key_prefix(random, key);
    let equality = |&(name, kind): &KeyAttribute| (name, comparison("EQ", &[values::key(random, kind, 2)]));
    let mut conditions: Json = equal.iter().map(equality).collect();
    if let Some((name, kind)) = last {
        conditions[name] = match random.word("EQ LT LE GT GE BEGINS_WITH BETWEEN") {
            "BETWEEN" => comparison("BETWEEN", &values::bounds(random, kind)),
            operator => comparison(operator, &[values::key(random, kind, 8)]),
        };
    }
    conditions
}

pub fn attribute_updates(random: &Random, table: &Table) -> Json {
    let update = |kind: &str| match (random.range(0..=5), kind) {
        (0, _) => json!({"Action": "DELETE"}),
        (1, "SS" | "NS" | "BS") => json!({"Action": "DELETE", "Value": values::mostly(random, kind)}),
        (2 | 3, "N" | "SS" | "NS" | "BS" | "L") => {
            json!({"Action": "ADD", "Value": values::mostly(random, kind)})
        }
        (4, _) => json!({"Value": values::mostly(random, kind)}),
        _ => json!({"Action": "PUT", "Value": values::mostly(random, kind)}),
    };
    let attributes = [ATTRIBUTES.to_vec(), table.index_keys()].concat();
    random.sample(&attributes, 1..=3).into_iter().map(|(name, kind)| (name, update(kind))).collect()
}

pub fn attributes_to_get(random: &Random, table: &Table) -> Json {
    let attributes = [ATTRIBUTES.as_slice(), table.key, &table.index_keys()].concat();
    random.sample(&attributes, 1..=4).into_iter().map(|(name, _)| name).collect()
}
