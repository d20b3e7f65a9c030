//! The JSON form of attribute values, such as `{"N": "1.5"}`.

use std::collections::BTreeSet;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::Value as Json;

use super::{AttributeValue, Item, MAX_DEPTH, Number};
use crate::error::{Error, Result};
use crate::json_types::{self, JsonPosition};

impl AttributeValue {
    pub fn from_json(json: &Json) -> Result<Self> {
        read_value(json, 1)
    }

    pub fn to_json(&self) -> Json {
        serde_json::to_value(self).unwrap_or_default()
    }
}

impl Serialize for AttributeValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(Some(1))?;
        object.serialize_key(self.type_name())?;
        match self {
            Self::S(text) => object.serialize_value(text),
            Self::N(number) => object.serialize_value(number),
            Self::B(bytes) => object.serialize_value(&Base64(bytes)),
            Self::Bool(flag) => object.serialize_value(flag),
            Self::Null => object.serialize_value(&true),
            Self::SS(set) => object.serialize_value(set),
            Self::NS(set) => object.serialize_value(set),
            Self::BS(set) => object.serialize_value(&Vec::from_iter(set.iter().map(|bytes| Base64(bytes)))),
            Self::L(list) => object.serialize_value(list),
            Self::M(map) => object.serialize_value(map),
        }?;
        object.end()
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

struct Base64<'a>(&'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(self.0, &STANDARD))
    }
}

pub fn item_from_json(json: &Json) -> Result<Item> {
    read_map(json, 1)
}

/// Only for keys and other small items, because the tree needs much memory.
pub fn item_to_json(item: &Item) -> Json {
    serde_json::to_value(item).unwrap_or_default()
}

fn read_map(json: &Json, depth: usize) -> Result<Item> {
    let entries = json_types::map(json, "com.amazonaws.dynamodb.v20120810.AttributeValue")?;
    let read_entry = |(name, json): (&String, &Json)| match name.is_empty() {
        true => Err(Error::validation("Empty attribute name")),
        false => Ok((name.clone(), read_value(json, depth)?)),
    };
    entries.iter().map(read_entry).collect()
}

fn read_value(json: &Json, depth: usize) -> Result<AttributeValue> {
    json_types::structure(json, "AttributeValue", JsonPosition::Element)?;
    if depth > MAX_DEPTH {
        return Err(Error::validation(
            "Nesting Levels have exceeded supported limits: Attributes in the item have nested levels beyond \
             supported limit",
        ));
    }
    let members = json.as_object().into_iter().flatten().filter(|(_, content)| !content.is_null());
    let mut values = members.filter_map(|(name, content)| read_content(name, content, depth).transpose());
    let problem = match (values.next().transpose()?, values.next().transpose()?) {
        (Some(value), None) => return Ok(value),
        (Some(_), Some(_)) => "has more than one datatypes set",
        (None, _) => "is empty",
    };
    Err(Error::validation(format!(
        "Supplied AttributeValue {problem}, must contain exactly one of the supported datatypes"
    )))
}

/// Returns `None` for an unknown type, which AWS ignores.
fn read_content(type_name: &str, json: &Json, depth: usize) -> Result<Option<AttributeValue>> {
    let string = |json: &Json| json_types::string(json).map(str::to_owned);
    let number = |json: &Json| Number::parse(json_types::string(json)?);
    Ok(Some(match type_name {
        "S" => AttributeValue::S(string(json)?),
        "N" => AttributeValue::N(number(json)?),
        "B" => AttributeValue::B(json_types::binary(json)?),
        "BOOL" => AttributeValue::Bool(json_types::boolean(json)?),
        "NULL" if json_types::boolean(json)? => AttributeValue::Null,
        "NULL" => {
            return Err(Error::invalid_parameter("Null attribute value types must have the value of true"));
        }
        "SS" => AttributeValue::SS(read_set(type_name, json, string)?),
        "NS" => AttributeValue::NS(read_set(type_name, json, number)?),
        "BS" => AttributeValue::BS(read_set(type_name, json, json_types::binary)?),
        "L" => {
            let elements = json_types::list(json)?.iter().map(|json| read_value(json, depth + 1));
            AttributeValue::L(elements.collect::<Result<_>>()?)
        }
        "M" => AttributeValue::M(read_map(json, depth + 1)?),
        _ => return Ok(None),
    }))
}

fn read_set<T: Ord>(type_name: &str, json: &Json, read: impl Fn(&Json) -> Result<T>) -> Result<BTreeSet<T>> {
    let members = json_types::list(json)?;
    let set = members.iter().map(read).collect::<Result<BTreeSet<T>>>()?;
    if !set.is_empty() && set.len() == members.len() {
        return Ok(set);
    }
    let list = members.iter().filter_map(Json::as_str).collect::<Vec<_>>().join(", ");
    Err(match (type_name, set.is_empty()) {
        ("SS", true) => Error::invalid_parameter("An string set  may not be empty"),
        ("NS", true) => Error::invalid_parameter("An number set  may not be empty"),
        (_, true) => Error::invalid_parameter("Binary sets should not be empty"),
        ("SS", false) => Error::invalid_parameter(format!("Input collection [{list}] contains duplicates.")),
        ("NS", false) => Error::invalid_parameter("Input collection contains duplicates."),
        (_, false) => {
            Error::invalid_parameter(format!("Input collection [{list}]of type BS contains duplicates."))
        }
    })
}
