//! Finds wrong JSON types in the expressions and legacy parameters of a request that has other problems too.

use super::ExpressionUse;
use super::placeholders::{NAMES, VALUES};
use crate::request::RequestReader;

impl ExpressionUse {
    /// AWS reports a wrong JSON type before all other problems. So call this just before [`RequestReader::finish`].
    pub fn check_types(self, request: &RequestReader<'_>) {
        request.prefer_wrong_types(|request| {
            let (expressions, legacy) = self.parameters();
            let values = (self != Self::Get).then_some(&VALUES);
            expressions
                .iter()
                .chain(legacy)
                .chain([&NAMES])
                .chain(values)
                .for_each(|name| read(request, name));
        });
    }
}

fn read(request: &RequestReader<'_>, name: &'static str) {
    let read_entries = |shape, members: &[&'static str]| {
        for (_, entry) in request.structure_map(name, shape).optional().unwrap_or_default() {
            members.iter().for_each(|member| read(&entry, member));
        }
    };
    match name {
        NAMES => drop(request.string_map(name)),
        VALUES => drop(request.item(name)),
        "AttributesToGet" => drop(request.strings(name)),
        "AttributeValueList" => drop(request.values(name)),
        "Exists" => drop(request.boolean(name)),
        "Value" => drop(request.value(name)),
        "AttributeUpdates" => read_entries("AttributeValueUpdate", &["Action", "Value"]),
        "Expected" => {
            read_entries(
                "ExpectedAttributeValue",
                &["Exists", "Value", "ComparisonOperator", "AttributeValueList"],
            );
        }
        "KeyConditions" | "QueryFilter" | "ScanFilter" => {
            read_entries("Condition", &["ComparisonOperator", "AttributeValueList"]);
        }
        _ => drop(request.string(name)),
    }
}
