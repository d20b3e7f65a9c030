//! What a sender puts into a message, its limits, and its digests.

use std::collections::BTreeMap;

use bytes::Bytes;
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

use crate::error::{Code, Error, Result, quoted};

/// The limit for a message, and for all messages of a batch.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;
pub const TRACE_HEADER: &str = "AWSTraceHeader";
const MAX_ATTRIBUTES: usize = 10;
const MAX_NAME_CHARACTERS: usize = 256;
const MAX_TOKEN_BYTES: usize = 128;
pub const MAX_TRACE_HEADER_BYTES: usize = 4096;

pub type Attributes = BTreeMap<String, (String, AttributeValue)>;

/// The part of a message that a receive does not change.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("Message")]
pub struct Message {
    #[serde(with = "serde_bytes")]
    pub id: [u8; 16],
    pub body: String,
    /// The data type and the value, by name.
    pub attributes: Attributes,
    pub trace_header: Option<String>,
    pub sender: String,
    pub group_id: Option<String>,
    pub deduplication_id: Option<String>,
    /// The queue that has moved this message to its dead-letter queue.
    pub source_queue: Option<String>,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub enum AttributeValue {
    Text(#[debug(skip)] String),
    Binary(#[debug(skip)] Bytes),
}

impl AttributeValue {
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
        }
    }
}

impl Message {
    pub fn id_text(&self) -> String {
        uuid_text(self.id)
    }

    /// The size that the limits apply to.
    pub(crate) fn size(&self) -> usize {
        let sizes =
            self.attributes.iter().map(|(name, (kind, value))| name.len() + kind.len() + value.bytes().len());
        self.body.len() + sizes.sum::<usize>()
    }

    /// Checks all limits but the size, which depends on the queue.
    pub(crate) fn check(&self) -> Result<()> {
        if self.body.is_empty() {
            return Err(Error::missing("MessageBody"));
        }
        check_characters(&self.body)?;
        if self.attributes.len() > MAX_ATTRIBUTES {
            let count = self.attributes.len();
            return refuse(format!(
                "Number of message attributes [{count}] exceeds the allowed maximum [{MAX_ATTRIBUTES}]."
            ));
        }
        for (name, (kind, value)) in &self.attributes {
            check_attribute_name(name)?;
            check_attribute_value(name, kind, value)?;
        }
        if let Some(header) = &self.trace_header {
            check_characters(header)?;
            if header.is_empty() || header.len() > MAX_TRACE_HEADER_BYTES {
                return Err(Error::invalid(TRACE_HEADER, header, "It must have 1 to 4096 bytes."));
            }
        }
        check_token("MessageGroupId", self.group_id.as_deref())?;
        check_token("MessageDeduplicationId", self.deduplication_id.as_deref())
    }
}

pub fn uuid_text(random: [u8; 16]) -> String {
    uuid::Builder::from_random_bytes(random).into_uuid().to_string()
}

fn refuse(message: String) -> Result<()> {
    Err(Code::InvalidParameterValue.with(message))
}

/// The characters that XML 1.0 can represent.
pub fn is_allowed(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

fn check_characters(text: &str) -> Result<()> {
    let Some(found) = text.chars().find(|character| !is_allowed(*character)) else { return Ok(()) };
    Err(Code::InvalidMessageContents.with(format!(
        "Invalid binary character '#x{:X}' was found in the message body, the set of allowed characters is \
         #x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to #x10FFFF",
        u32::from(found)
    )))
}

/// Checks the id of a message group, of a deduplication, or of a receive attempt.
pub fn check_token(parameter: &str, token: Option<&str>) -> Result<()> {
    let Some(token) = token else { return Ok(()) };
    if (1..=MAX_TOKEN_BYTES).contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    let reason =
        format!("{parameter} can only include alphanumeric and punctuation characters. 1 to 128 in length.");
    Err(Error::invalid(parameter, token, reason))
}

fn check_attribute_name(name: &str) -> Result<()> {
    let is_reserved =
        |prefix: &&str| name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    let is_part = |part: &str| {
        !part.is_empty() && part.chars().all(|letter| letter.is_alphanumeric() || "_-".contains(letter))
    };
    if name.chars().count() > MAX_NAME_CHARACTERS || !name.split('.').all(is_part) {
        return refuse(format!(
            "The message attribute name '{}' is invalid. Attribute name can contain A-Z, a-z, 0-9, underscore (_), \
             hyphen (-), and period (.) characters.",
            quoted(name)
        ));
    }
    if ["aws.", "amazon."].iter().any(is_reserved) {
        return refuse(format!(
            "The message attribute name '{name}' begins with the reserved 'AWS.' or 'Amazon.'."
        ));
    }
    Ok(())
}

/// The data type is a base type with an optional label, such as `Number.float`.
fn check_attribute_value(name: &str, kind: &str, value: &AttributeValue) -> Result<()> {
    let base = kind.split_once('.').map_or(kind, |(base, _label)| base);
    if !["String", "Number", "Binary"].contains(&base)
        || kind.chars().count() > MAX_NAME_CHARACTERS
        || !kind.chars().all(is_allowed)
    {
        return refuse(format!(
            "The message attribute '{name}' has an invalid message attribute type, the set of supported type \
             prefixes is Binary, Number, and String."
        ));
    }
    if value.bytes().is_empty() || (base == "Binary") != matches!(value, AttributeValue::Binary(_)) {
        return refuse(format!(
            "Message (user) attribute '{name}' must contain a non-empty value of type '{base}'."
        ));
    }
    match value {
        AttributeValue::Text(text) if base == "Number" && !text.parse().is_ok_and(f64::is_finite) => {
            refuse(format!("Can't cast the value of message (user) attribute '{name}' to a number."))
        }
        AttributeValue::Text(text) if !text.chars().all(is_allowed) => {
            refuse(format!("Message (user) attribute '{name}' contains invalid characters."))
        }
        _ => Ok(()),
    }
}

pub fn md5_of_body(body: &str) -> String {
    hex::encode(Md5::digest(body))
}

/// SDKs compute the same digest, and reject a response with another one.
pub fn md5_of_attributes(attributes: &Attributes) -> Option<String> {
    let mut digest = Md5::new();
    let add = |digest: &mut Md5, bytes: &[u8]| {
        digest.update(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
        digest.update(bytes);
    };
    for (name, (kind, value)) in attributes {
        add(&mut digest, name.as_bytes());
        add(&mut digest, kind.as_bytes());
        digest.update([if matches!(value, AttributeValue::Text(_)) { 1 } else { 2 }]);
        add(&mut digest, value.bytes());
    }
    (!attributes.is_empty()).then(|| hex::encode(digest.finalize()))
}

#[cfg(test)]
mod tests {
    use elastickv_store::record::assert_format;

    use super::*;

    #[test]
    fn a_message_keeps_its_format() {
        let text = ("String".to_owned(), AttributeValue::Text("x".into()));
        let binary = ("Binary".to_owned(), AttributeValue::Binary("y".into()));
        let message = Message {
            id: *b"0123456789abcdef",
            body: "body".into(),
            attributes: [("a".into(), text), ("b".into(), binary)].into(),
            trace_header: Some("trace".into()),
            sender: "sender".into(),
            group_id: Some("group".into()),
            deduplication_id: Some("once".into()),
            source_queue: None,
        };
        assert_format(
            &message,
            b"\x98\xc4\x100123456789abcdef\xa4body\x82\xa1a\x92\xa6String\x81\xa4Text\xa1x\xa1b\
              \x92\xa6Binary\x81\xa6Binary\xc4\x01y\xa5trace\xa6sender\xa5group\xa4once\xc0",
        );
    }

    #[test]
    fn the_digests_are_those_that_aws_returns() {
        let value = ("String".to_owned(), AttributeValue::Text("Bar".to_owned()));
        let digest = md5_of_attributes(&Attributes::from([("Foo".to_owned(), value)]));
        assert_eq!(digest.as_deref(), Some("ae7155c6026991b6d54b11589678bf9c"));
        assert_eq!(md5_of_attributes(&Attributes::new()), None);
        assert_eq!(md5_of_body("msg"), "6e2baaf3b97dbeef01c0043275f9a0e7");
    }
}
