//! Checks the JSON type of one value. A wrong type gives the `SerializationException` of AWS, whose messages
//! name Java classes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value as Json};

use crate::error::{Error, Result};

const UNEXPECTED_OBJECT: &str = "Start of structure or map found where not expected";
const UNEXPECTED_MEMBER: &str = "Unexpected field type";

/// Where a structure is in its parent.
#[derive(Clone, Copy, Debug)]
pub enum JsonPosition {
    Member,
    /// In a list or a map.
    Element,
}

/// The Java class of a structure of the API.
pub fn class(shape: &str) -> String {
    format!("com.amazonaws.dynamodb.v20120810.{shape}")
}

pub fn string(json: &Json) -> Result<&str> {
    json.as_str().ok_or_else(|| not_scalar(json, "String"))
}

/// AWS drops the fraction of a number.
pub fn integer(json: &Json, class: &str) -> Result<i64> {
    json.as_i64().or(json.as_f64().map(|number| number as i64)).ok_or_else(|| not_scalar(json, class))
}

/// AWS also accepts some strings.
pub fn boolean(json: &Json) -> Result<bool> {
    match json.as_str().map(str::to_ascii_lowercase).as_deref() {
        None => json.as_bool().ok_or_else(|| not_scalar(json, "Boolean")),
        Some("true" | "t" | "yes" | "y" | "1") => Ok(true),
        Some("false" | "f" | "no" | "n" | "0") => Ok(false),
        Some(_) => Err(Error::serialization("Unexpected token received from parser")),
    }
}

pub fn binary(json: &Json) -> Result<Bytes> {
    let message = match json {
        Json::String(text) if !text.len().is_multiple_of(4) => {
            format!("Base64 encoded length is expected a multiple of 4 bytes but found: {}", text.len())
        }
        Json::String(text) => match STANDARD.decode(text) {
            Ok(bytes) => return Ok(bytes.into()),
            Err(_) => "Invalid last non-pad Base64 character dectected".into(),
        },
        Json::Array(_) => return Err(unexpected_list("class java.nio.ByteBuffer")),
        Json::Object(_) => UNEXPECTED_OBJECT.into(),
        _ => "only base-64-encoded strings are convertible to bytes".into(),
    };
    Err(Error::serialization(message))
}

pub fn list(json: &Json) -> Result<&[Json]> {
    match json {
        Json::Array(list) => Ok(list),
        Json::Object(_) => Err(Error::serialization(UNEXPECTED_OBJECT)),
        _ => Err(Error::serialization(UNEXPECTED_MEMBER)),
    }
}

/// `class` is the Java class of the values.
pub fn map<'a>(json: &'a Json, class: &str) -> Result<&'a Map<String, Json>> {
    match json {
        Json::Object(map) => Ok(map),
        Json::Array(_) => Err(unexpected_list(&format!("java.util.Map<java.lang.String, {class}>"))),
        _ => Err(Error::serialization(UNEXPECTED_MEMBER)),
    }
}

/// `null` passes as a structure without members.
pub fn structure(json: &Json, shape: &str, position: JsonPosition) -> Result<()> {
    match (json, position) {
        (Json::Object(_) | Json::Null, _) => Ok(()),
        (Json::Array(_), _) => Err(unexpected_list(&format!("class {}", class(shape)))),
        (_, JsonPosition::Member) => Err(Error::serialization(UNEXPECTED_MEMBER)),
        (_, JsonPosition::Element) => Err(Error::serialization("Unexpected value type in payload")),
    }
}

fn not_scalar(json: &Json, class: &str) -> Error {
    let token = match json {
        Json::Array(_) => return unexpected_list(&format!("class java.lang.{class}")),
        Json::Object(_) => return Error::serialization(UNEXPECTED_OBJECT),
        Json::Null => "NULL",
        Json::Bool(true) => "TRUE",
        Json::Bool(false) => "FALSE",
        Json::Number(number) if number.is_f64() => "DECIMAL",
        Json::Number(_) => "NUMBER",
        Json::String(_) => "STRING",
    };
    Error::serialization(format!("{token}_VALUE cannot be converted to {class}"))
}

fn unexpected_list(expected: &str) -> Error {
    Error::serialization(format!("Unrecognized collection type {expected}"))
}
