//! Entry points for fuzz tests. Each one panics if a decoder gives an inconsistent result.

use std::sync::LazyLock;

use elastickv_aws::Signature;
use serde_json::json;

use crate::Json;
use crate::expression::{ExpressionUse, Expressions};
use crate::partiql::{self, StatementKind};
use crate::table::{KeyAttribute, KeySchema, KeyType};
use crate::value::{Item, decode_item, encode_item, item_from_json, item_to_json};

/// Expressions are evaluated with this item. Its attributes are also the values of the placeholders.
static ATTRIBUTES: LazyLock<Json> = LazyLock::new(|| {
    json!({
        "s": {"S": "S"},
        "n": {"N": "1"},
        "b": {"B": "AA=="},
        "e": {"SS": ["S"]},
        "l": {"L": [{"N": "9e125"}, {"L": []}]},
        "m": {"M": {"s": {"S": ""}}},
    })
});
static ITEM: LazyLock<Item> = LazyLock::new(|| item_from_json(&ATTRIBUTES).unwrap_or_default());

pub fn stored_item(input: &[u8]) {
    if let Some(item) = decode_item(input) {
        assert_eq!(decode_item(&encode_item(&item)), Some(item));
    }
}

/// The input is the body of a request, with an item, expressions or legacy parameters.
pub fn request_body(input: &[u8]) {
    let Ok(body) = serde_json::from_slice::<Json>(input) else { return };
    if let Some(Ok(item)) = body.get("Item").map(item_from_json) {
        assert_eq!(item_from_json(&item_to_json(&item)).ok().as_ref(), Some(&item));
        assert_eq!(decode_item(&encode_item(&item)), Some(item));
    }
    evaluate(&body, ExpressionUse::Update);
    evaluate(&body, ExpressionUse::Query);
}

/// The first character selects the kind of expression. `:s` is the value of the attribute `s`, and so on.
pub fn expression(input: &[u8]) {
    let Some((kind, text)) = str::from_utf8(input).ok().and_then(|text| text.split_at_checked(1)) else {
        return;
    };
    let (usage, parameter) = match kind {
        "U" => (ExpressionUse::Update, "UpdateExpression"),
        "P" => (ExpressionUse::Get, "ProjectionExpression"),
        "K" => (ExpressionUse::Query, "KeyConditionExpression"),
        _ => (ExpressionUse::Write, "ConditionExpression"),
    };
    let attributes = ATTRIBUTES.as_object().into_iter().flatten();
    let values =
        attributes.map(|(name, value)| (format!(":{name}"), value)).filter(|(key, _)| text.contains(key));
    let values: serde_json::Map<_, _> = values.map(|(key, value)| (key, value.clone())).collect();
    let body = json!({
        parameter: text,
        "ExpressionAttributeNames": text.contains("#m").then(|| json!({"#m": "m"})),
        "ExpressionAttributeValues": Some(values).filter(|values| !values.is_empty()),
    });
    evaluate(&body, usage);
}

fn evaluate(body: &Json, usage: ExpressionUse) {
    let Ok(expressions) = Expressions::read(body, usage) else { return };
    if let Some(condition) = expressions.condition {
        assert_ne!(condition.matches(&ITEM), (!condition).matches(&ITEM));
    }
    if let Some(update) = expressions.update
        && let Ok(item) = update.check_request_size().and_then(|()| update.apply(&ITEM))
    {
        let is_written = |name: &String| update.paths().any(|path| path.attribute == *name);
        assert!(ITEM.iter().all(|(name, old)| is_written(name) || item.get(name) == Some(old)));
    }
    if let Some(projection) = expressions.projection {
        assert!(
            projection.apply(&ITEM).keys().all(|name| projection.attributes().any(|other| other == name))
        );
    }
    if let Some(key_condition) = expressions.key_condition {
        let key = |name: &str, kind| KeyAttribute { name: name.into(), kind };
        let sort = vec![key("n", KeyType::N), key("b", KeyType::B)];
        drop(key_condition.range(&KeySchema { partition: vec![key("s", KeyType::S)], sort }));
    }
}

/// The input is a PartiQL statement.
pub fn statement(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else { return };
    let parameters = ATTRIBUTES.as_object().into_iter().flat_map(|attributes| attributes.values());
    let parameters: Vec<_> = parameters.take(text.matches('?').count()).collect();
    if let Ok(statement) = partiql::parse(text, &parameters) {
        // The check of the roles relies on this.
        let is_select = text.trim_start().get(..6).is_some_and(|word| word.eq_ignore_ascii_case("SELECT"));
        assert!(!is_select || matches!(statement.kind, StatementKind::Select(_)));
    }
}

/// The lines of the input are the URI, and the headers `Authorization` and `X-Amz-Date`.
pub fn signature(input: &[u8]) {
    /// 2026-01-01, the date in the valid inputs.
    const NOW_MS: u64 = 1_767_225_600_000;
    let mut lines = input.split(|byte| *byte == b'\n');
    let request = http::Request::post(lines.next().unwrap_or_default());
    let headers = ["authorization", "x-amz-date"].into_iter().zip(lines);
    let Ok(request) = headers.fold(request, |request, (name, value)| request.header(name, value)).body(())
    else {
        return;
    };
    if let Ok(signature) = Signature::parse(crate::http::SERVICE, &request.into_parts().0) {
        drop(signature.region());
        assert!(signature.verify(Some(b"secret"), b"{}", NOW_MS).is_err());
    }
}
