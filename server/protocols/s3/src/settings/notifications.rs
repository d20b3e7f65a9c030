//! The rules that send the events of a bucket to queues. No two rules match the same event.

use elastickv_sqs::{is_fifo, queue_of_arn};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use crate::error::{Code, Error, Result};
use crate::xml::{Element, malformed};

const MAX_RULES: usize = 100;
const MAX_ID_BYTES: usize = 255;
const OTHER_DESTINATIONS: [&str; 3] =
    ["TopicConfiguration", "CloudFunctionConfiguration", "EventBridgeConfiguration"];
/// AWS also has events whose names begin with these.
const OTHER_EVENTS: [&str; 7] = [
    "s3:IntelligentTiering",
    "s3:LifecycleTransition",
    "s3:ObjectAcl:",
    "s3:ObjectRestore:",
    "s3:ObjectTagging:",
    "s3:ReducedRedundancyLostObject",
    "s3:Replication:",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
pub enum EventKind {
    #[display("ObjectCreated:Put")]
    Put,
    #[display("ObjectCreated:Post")]
    Post,
    #[display("ObjectCreated:Copy")]
    Copy,
    #[display("ObjectCreated:CompleteMultipartUpload")]
    Multipart,
    #[display("ObjectRemoved:Delete")]
    Delete,
    #[display("ObjectRemoved:DeleteMarkerCreated")]
    DeleteMarker,
    #[display("LifecycleExpiration:Delete")]
    Expiry,
    #[display("LifecycleExpiration:DeleteMarkerCreated")]
    ExpiryMarker,
}

#[derive(Clone, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("NotificationRule")]
pub struct NotificationRule {
    pub id: String,
    pub queue: String,
    kinds: Vec<EventKind>,
    prefix: String,
    suffix: String,
}

impl EventKind {
    const ALL: [Self; 8] = [
        Self::Put,
        Self::Post,
        Self::Copy,
        Self::Multipart,
        Self::Delete,
        Self::DeleteMarker,
        Self::Expiry,
        Self::ExpiryMarker,
    ];

    /// `pattern` is a name such as `s3:ObjectCreated:Put` or `s3:ObjectCreated:*`.
    fn matches(self, pattern: &str) -> bool {
        let name = format!("s3:{self}");
        name == pattern || name.rsplit_once(':').is_some_and(|(family, _)| pattern == format!("{family}:*"))
    }
}

/// Checks all rules, and adds an id to each rule that has none.
pub fn validate(mut document: Element) -> Result<Element> {
    if OTHER_DESTINATIONS.iter().any(|name| document.find(name).is_some()) {
        return Err(Error::unsupported("other destinations than its own SQS queues"));
    }
    if document.allow_only(&["QueueConfiguration"])?.children.len() > MAX_RULES {
        return Err(malformed());
    }
    let mut earlier = Vec::<NotificationRule>::new();
    for (index, element) in document.children.iter_mut().enumerate() {
        element.children.retain(|child| child.name != "Id" || !child.text.is_empty());
        if element.find("Id").is_none() {
            *element = std::mem::take(element).with("Id", format!("notification-{}", index + 1));
        }
        let rule = NotificationRule::parse(element)?;
        if rule.id.len() > MAX_ID_BYTES || earlier.iter().any(|other| other.id == rule.id) {
            return Err(Error::argument(
                "Id",
                &rule.id,
                "An Id must be unique, and must not be longer than 255.",
            ));
        }
        if earlier.iter().any(|other| other.overlaps(&rule)) {
            return Err(Code::InvalidArgument.with(
                "Configuration is ambiguously defined. Cannot have overlapping suffixes in two rules if the \
                 prefixes are overlapping for the same event type.",
            ));
        }
        earlier.push(rule);
    }
    Ok(document)
}

fn parse_kinds(rule: &Element) -> Result<Vec<EventKind>> {
    rule.required("Event")?;
    for Element { text, .. } in rule.all("Event") {
        if OTHER_EVENTS.iter().any(|start| text.starts_with(start)) {
            return Err(Error::unsupported(format!("the event {text}")));
        }
        if !EventKind::ALL.iter().any(|kind| kind.matches(text)) {
            return Err(Error::argument("Event", text, "The event is not supported for notifications"));
        }
    }
    let is_wanted = |kind: &EventKind| rule.all("Event").any(|event| kind.matches(&event.text));
    Ok(EventKind::ALL.into_iter().filter(is_wanted).collect())
}

/// Returns the prefix and the suffix. As on AWS, their values are encoded like the keys in events.
fn parse_filter(rule: &Element) -> Result<(String, String)> {
    let mut conditions = Vec::new();
    for filter in rule.all("Filter") {
        for key in &filter.allow_only(&["S3Key"])?.children {
            conditions.extend(&key.allow_only(&["FilterRule"])?.children);
        }
    }
    let mut prefix = None;
    let mut suffix = None;
    for condition in conditions {
        let name = condition.required("Name")?;
        let invalid = |text| Error::argument("FilterRule.Name", name, text);
        let place = match name.to_ascii_lowercase().as_str() {
            "prefix" => &mut prefix,
            "suffix" => &mut suffix,
            _ => return Err(invalid("filter rule name must be either prefix or suffix")),
        };
        let value = condition.required("Value")?.replace('+', " ");
        if place.replace(percent_decode_str(&value).decode_utf8_lossy().into_owned()).is_some() {
            return Err(invalid("Cannot specify more than one prefix or suffix rule in a filter."));
        }
    }
    Ok((prefix.unwrap_or_default(), suffix.unwrap_or_default()))
}

impl NotificationRule {
    /// The rules of a valid document.
    pub fn all_of(document: &Element) -> Result<Vec<Self>> {
        document.children.iter().map(Self::parse).collect()
    }

    fn parse(rule: &Element) -> Result<Self> {
        let arn = rule.allow_only(&["Id", "Queue", "Event", "Filter"])?.required("Queue")?;
        let queue =
            queue_of_arn(arn).ok_or_else(|| Error::argument("Queue", arn, "The ARN is not well formed"))?;
        if is_fifo(queue) {
            return Err(Error::argument("Queue", arn, "FIFO SQS queues are not supported."));
        }
        let (prefix, suffix) = parse_filter(rule)?;
        Ok(Self {
            id: rule.required("Id")?.to_owned(),
            queue: queue.to_owned(),
            kinds: parse_kinds(rule)?,
            prefix,
            suffix,
        })
    }

    pub fn matches(&self, kind: EventKind, key: &str) -> bool {
        self.kinds.contains(&kind) && key.starts_with(&self.prefix) && key.ends_with(&self.suffix)
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.kinds.iter().any(|kind| other.kinds.contains(kind))
            && (self.prefix.starts_with(&other.prefix) || other.prefix.starts_with(&self.prefix))
            && (self.suffix.ends_with(&other.suffix) || other.suffix.ends_with(&self.suffix))
    }
}

#[cfg(test)]
mod tests {
    use elastickv_store::record::assert_format;

    use super::*;

    fn rule(event: &str, name: &str, value: &str) -> String {
        let filter =
            format!("<S3Key><FilterRule><Name>{name}</Name><Value>{value}</Value></FilterRule></S3Key>");
        let content =
            format!("<Queue>arn:aws:sqs:r:1:q</Queue><Event>s3:{event}</Event><Filter>{filter}</Filter>");
        format!("<QueueConfiguration>{content}</QueueConfiguration>")
    }

    fn parse(rules: &str) -> Result<Vec<NotificationRule>, Code> {
        let document = Element::parse(format!("<A>{rules}</A>").as_bytes(), "A").unwrap();
        Ok(NotificationRule::all_of(&validate(document).map_err(|error| error.code)?).unwrap())
    }

    #[test]
    fn a_rule_keeps_its_format() {
        let rule = parse(&rule("ObjectRemoved:*", "Prefix", "a+%2B")).unwrap().remove(0);
        assert_format(&rule, b"\x95\xaenotification-1\xa1q\x92\xa6Delete\xacDeleteMarker\xa3a +\xa0");
    }

    #[test]
    fn a_second_rule_must_be_valid_and_must_match_other_events() {
        let first = rule("ObjectCreated:*", "prefix", "a/");
        let valid = rule("ObjectCreated:Put", "prefix", "b/");
        for (second, error) in [
            (valid.clone(), None),
            (rule("ObjectRemoved:*", "prefix", "a/"), None),
            (rule("ObjectCreated:Put", "prefix", "a/b"), Some(Code::InvalidArgument)),
            (rule("ObjectCreated:Put", "suffix", ".jpg"), Some(Code::InvalidArgument)),
            (rule("ObjectRemoved:*", "infix", "a"), Some(Code::InvalidArgument)),
            (rule("*", "prefix", "b/"), Some(Code::InvalidArgument)),
            (rule("ObjectTagging:*", "prefix", "b/"), Some(Code::NotImplemented)),
            (valid.replace(":q<", ":q.fifo<"), Some(Code::InvalidArgument)),
            (valid.replace("S3Key", "S3Tags"), Some(Code::MalformedXML)),
            (valid.replace("Queue", "Topic"), Some(Code::NotImplemented)),
        ] {
            assert_eq!(parse(&format!("{first}{second}")).err(), error, "{second}");
        }
    }
}
