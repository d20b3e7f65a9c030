//! The Query format of older SDKs. A form becomes the JSON request, and the JSON response becomes XML.
//!
//! A form is flat, and the dots in its names describe a tree:
//!
//! ```text
//! Tag.1.Key=team&Tag.1.Value=web&DelaySeconds=5    becomes    {"Tags": {"team": "web"}, "DelaySeconds": 5}
//! ```
//!
//! A form has no types. The tables of this module say which names are numbers, lists and maps.

use std::collections::BTreeMap;
use std::fmt::Write;

use percent_encoding::percent_decode;
use serde_json::Map;

use crate::Json;
use crate::error::{Code, Error, Result, quoted};

const NAMESPACE: &str = "http://queue.amazonaws.com/doc/2012-11-05/";
/// The largest valid request, a batch of messages with attributes, has half as many.
const MAX_PARAMETERS: usize = 1000;
const MAX_NAME_PARTS: usize = 8;

const NUMBERS: [&str; 6] = [
    "DelaySeconds",
    "MaxNumberOfMessages",
    "MaxNumberOfMessagesPerSecond",
    "MaxResults",
    "VisibilityTimeout",
    "WaitTimeSeconds",
];

/// The name of each element in a form or in XML, and the name of the whole list in JSON.
const LISTS: [(&str, &str); 13] = [
    ("ActionName", "Actions"),
    ("AttributeName", "AttributeNames"),
    ("AWSAccountId", "AWSAccountIds"),
    ("BatchResultErrorEntry", "Failed"),
    ("ChangeMessageVisibilityBatchRequestEntry", "Entries"),
    ("DeleteMessageBatchRequestEntry", "Entries"),
    ("SendMessageBatchRequestEntry", "Entries"),
    ("Message", "Messages"),
    ("MessageAttributeName", "MessageAttributeNames"),
    ("MessageSystemAttributeName", "MessageSystemAttributeNames"),
    ("QueueUrl", "QueueUrls"),
    ("QueueUrl", "queueUrls"),
    ("TagKey", "TagKeys"),
];

/// Like [`LISTS`], with the name of an entry's key.
const MAPS: [(&str, &str, &str); 4] = [
    ("Attribute", "Attributes", "Name"),
    ("MessageAttribute", "MessageAttributes", "Name"),
    ("MessageSystemAttribute", "MessageSystemAttributes", "Name"),
    ("Tag", "Tags", "Key"),
];

/// The parameters whose names begin with the same parts.
#[derive(Default)]
struct FormNode {
    value: Option<String>,
    children: BTreeMap<String, FormNode>,
}

fn parameters(form: &[u8]) -> impl Iterator<Item = &[u8]> {
    form.split(|byte| *byte == b'&').filter(|parameter| !parameter.is_empty())
}

/// Needs no memory, so it can run before the client is authenticated.
pub fn action(forms: [&[u8]; 2]) -> Option<&str> {
    let mut all = forms.into_iter().flat_map(parameters).take(MAX_PARAMETERS);
    all.find_map(|parameter| str::from_utf8(parameter.strip_prefix(b"Action=")?).ok())
}

/// The forms are the query string and the body.
pub fn parse(forms: [&[u8]; 2]) -> Result<Json> {
    let mut root = FormNode::default();
    for (count, parameter) in forms.into_iter().flat_map(parameters).enumerate() {
        let mut halves = parameter.splitn(2, |byte| *byte == b'=').map(decode);
        let name = halves.next().transpose()?.unwrap_or_default();
        if count >= MAX_PARAMETERS || name.split('.').count() > MAX_NAME_PARTS {
            return Err(Code::MalformedInput.with("The request has too many parameters."));
        }
        let node =
            name.split('.').fold(&mut root, |node, part| node.children.entry(part.to_owned()).or_default());
        node.value = halves.next().transpose()?;
    }
    root.into_structure()
}

fn decode(encoded: &[u8]) -> Result<String> {
    let spaced = Vec::from_iter(encoded.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }));
    String::from_utf8(percent_decode(&spaced).collect())
        .map_err(|_| Code::MalformedInput.with("A parameter is not valid UTF-8."))
}

impl FormNode {
    fn into_json(self) -> Result<Json> {
        if self.children.is_empty() {
            Ok(self.value.unwrap_or_default().into())
        } else {
            self.into_structure()
        }
    }

    fn into_structure(self) -> Result<Json> {
        let mut members = Map::new();
        for (name, node) in self.children {
            let is_named = |element: &str, whole: &str| name == element || name == whole;
            if let Some((_, whole, key)) = MAPS.iter().find(|(element, whole, _)| is_named(element, whole)) {
                members.insert((*whole).to_owned(), node.into_map(key)?);
            } else if let Some((_, whole)) =
                LISTS.iter().find(|(element, whole)| is_named(element, whole) && name != "QueueUrl")
            {
                let elements = node.into_elements().map(Self::into_json);
                members.insert((*whole).to_owned(), elements.collect::<Result<_>>()?);
            } else if NUMBERS.contains(&&*name) {
                let text = node.value.unwrap_or_default();
                let number =
                    text.parse::<i64>().map_err(|_| Error::invalid(&name, text, "Must be an integer."))?;
                members.insert(name, number.into());
            } else {
                members.insert(name, node.into_json()?);
            }
        }
        Ok(members.into())
    }

    /// A single element needs no number. SDKs send an empty list as a parameter with an empty value.
    fn into_elements(mut self) -> impl Iterator<Item = Self> {
        let numbered = self.children.extract_if(.., |part, _| part.parse::<u32>().is_ok());
        let numbered = BTreeMap::from_iter(numbered.map(|(part, node)| (part.parse::<u32>().ok(), node)));
        let is_element =
            !self.children.is_empty() || self.value.as_ref().is_some_and(|value| !value.is_empty());
        is_element.then_some(self).into_iter().chain(numbered.into_values())
    }

    fn into_map(self, key: &str) -> Result<Json> {
        let entry = |mut node: Self| {
            let name =
                node.children.remove(key).and_then(|name| name.value).ok_or_else(|| Error::missing(key))?;
            Ok((name, node.children.remove("Value").unwrap_or_default().into_json()?))
        };
        Ok(self.into_elements().map(entry).collect::<Result<Map<_, _>>>()?.into())
    }
}

/// `result` is null for an operation without a result.
pub fn response(operation: &str, result: &Json, request_id: &str) -> String {
    let mut xml = format!(r#"<?xml version="1.0"?><{operation}Response xmlns="{NAMESPACE}">"#);
    if !result.is_null() {
        write_element(&mut xml, operation, &format!("{operation}Result"), result);
    }
    xml + &format!(
        "<ResponseMetadata><RequestId>{request_id}</RequestId></ResponseMetadata></{operation}Response>"
    )
}

pub fn error_response(Error { code, message }: &Error, request_id: &str) -> String {
    let mut xml = format!(
        r#"<?xml version="1.0"?><ErrorResponse xmlns="{NAMESPACE}"><Error><Type>{}</Type><Code>{}</Code><Message>"#,
        code.fault(),
        code.query_code()
    );
    let message = match code {
        Code::QueueDoesNotExist => "The specified queue does not exist for this wsdl version.",
        _ => message,
    };
    escape(&mut xml, message);
    xml + &format!("</Message><Detail/></Error><RequestId>{request_id}</RequestId></ErrorResponse>")
}

pub fn unknown_action(action: &str) -> Error {
    Code::InvalidAction.with(format!("The action {} is not valid for this endpoint.", quoted(action)))
}

fn write_element(xml: &mut String, operation: &str, name: &str, value: &Json) {
    _ = write!(xml, "<{name}>");
    match value {
        Json::Object(members) => {
            for (name, value) in members {
                write_member(xml, operation, name, value);
            }
        }
        Json::String(text) => escape(xml, text),
        other => _ = write!(xml, "{other}"),
    }
    _ = write!(xml, "</{name}>");
}

/// Lists and maps have no enclosing element: each item repeats the name.
fn write_member(xml: &mut String, operation: &str, name: &str, value: &Json) {
    match (value, MAPS.iter().find(|(_, whole, _)| *whole == name)) {
        (Json::Object(entries), Some((element, _, key))) => {
            for (name, value) in entries {
                _ = write!(xml, "<{element}><{key}>");
                escape(xml, name);
                _ = write!(xml, "</{key}>");
                write_element(xml, operation, "Value", value);
                _ = write!(xml, "</{element}>");
            }
        }
        (Json::Array(elements), _) => {
            let known = LISTS.iter().find(|(_, whole)| *whole == name);
            let element =
                known.map_or_else(|| format!("{operation}ResultEntry"), |(name, _)| (*name).to_owned());
            for value in elements {
                write_element(xml, operation, &element, value);
            }
        }
        _ => write_element(xml, operation, name, value),
    }
}

fn escape(xml: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '&' => xml.push_str("&amp;"),
            '<' => xml.push_str("&lt;"),
            '>' => xml.push_str("&gt;"),
            // A parser would turn it into a line feed.
            '\r' => xml.push_str("&#xD;"),
            _ if crate::message::is_allowed(character) => xml.push(character),
            _ => xml.push(char::REPLACEMENT_CHARACTER),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_form_becomes_the_json_request() {
        let entry = "SendMessageBatchRequestEntry";
        let body = format!(
            "{entry}.10.Id=b&{entry}.2.Id=a&{entry}.2.DelaySeconds=5&{entry}.2.MessageAttribute.1.Name=n.1&\
             {entry}.2.MessageAttribute.1.Value.StringValue=a+%26%2B&Attribute.Name=x&Attribute.Value=&TagKeys="
        );
        let first =
            json!({"Id": "a", "DelaySeconds": 5, "MessageAttributes": {"n.1": {"StringValue": "a &+"}}});
        let expected =
            json!({"QueueUrl": "q", "Entries": [first, {"Id": "b"}], "Attributes": {"x": ""}, "TagKeys": []});
        assert_eq!(parse([b"QueueUrl=q", body.as_bytes()]), Ok(expected));
        for invalid in ["a=%ff", "DelaySeconds=x", "Tag.1.Value=v", "a.a.a.a.a.a.a.a.a=1", &"a&".repeat(1001)]
        {
            assert!(parse([b"", invalid.as_bytes()]).is_err(), "{invalid}");
        }
    }

    #[test]
    fn lists_and_maps_are_flat_in_xml() {
        let result = json!({"Messages": [{"Attributes": {"a<": "1"}}, {"Body": "\r\u{1}"}]});
        let expected = "<RResult><Message><Attribute><Name>a&lt;</Name><Value>1</Value></Attribute></Message>\
                        <Message><Body>&#xD;\u{fffd}</Body></Message></RResult>";
        assert!(response("R", &result, "id").contains(expected));
    }
}
