//! The attributes of a queue: their defaults, their limits, and their stored form.
//!
//! In the protocol, every attribute is a string. [`QueueAttributes::parse`] validates the strings of a client, and
//! converts them to a *normal form*, so that `CreateQueue` can compare them. Only normal forms are stored. If a stored
//! value cannot be parsed, the row is damaged.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;

use elastickv_aws::{ACCOUNT, Protection};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::Json;
use crate::error::{Code, Error, Result, quoted};

pub const DELAY: &str = "DelaySeconds";
pub const MAX_SIZE: &str = "MaximumMessageSize";
pub const RETENTION: &str = "MessageRetentionPeriod";
pub const WAIT: &str = "ReceiveMessageWaitTimeSeconds";
pub const VISIBILITY: &str = "VisibilityTimeout";
pub const CONTENT_DEDUPLICATION: &str = "ContentBasedDeduplication";
pub const POLICY: &str = "Policy";
pub const FIFO: &str = "FifoQueue";
const SCOPE: &str = "DeduplicationScope";
const THROUGHPUT: &str = "FifoThroughputLimit";
pub const REDRIVE: &str = "RedrivePolicy";
pub const REDRIVE_ALLOW: &str = "RedriveAllowPolicy";
const KMS_KEY: &str = "KmsMasterKeyId";
const KMS_REUSE: &str = "KmsDataKeyReusePeriodSeconds";
const MANAGED_SSE: &str = "SqsManagedSseEnabled";

pub const MAX_DELAY_SECONDS: u32 = 900;
pub const MAX_WAIT_SECONDS: u32 = 20;
pub const MAX_VISIBILITY_SECONDS: u32 = 43_200;
const MAX_VALUE_BYTES: usize = 20_480;
const MAX_NAME_BYTES: usize = 80;
const DEFAULT_KMS_REUSE: &str = "300";

enum Kind {
    Number(RangeInclusive<u32>),
    Choice(&'static [&'static str]),
    Document,
    Text,
}

const BOOLEAN: Kind = Kind::Choice(&["false", "true"]);

/// The name, the allowed values and the default. An empty value means that the attribute is absent.
type Definition = (&'static str, Kind, &'static str);

const COMMON: [Definition; 11] = [
    (DELAY, Kind::Number(0..=MAX_DELAY_SECONDS), "0"),
    (MAX_SIZE, Kind::Number(1024..=1 << 20), "1048576"),
    (RETENTION, Kind::Number(60..=1_209_600), "345600"),
    (WAIT, Kind::Number(0..=MAX_WAIT_SECONDS), "0"),
    (VISIBILITY, Kind::Number(0..=MAX_VISIBILITY_SECONDS), "30"),
    (POLICY, Kind::Document, ""),
    (REDRIVE, Kind::Document, ""),
    (REDRIVE_ALLOW, Kind::Document, ""),
    (KMS_KEY, Kind::Text, ""),
    (KMS_REUSE, Kind::Number(60..=86_400), ""),
    (MANAGED_SSE, BOOLEAN, "true"),
];
const ONLY_FIFO: [Definition; 4] = [
    (FIFO, BOOLEAN, "true"),
    (CONTENT_DEDUPLICATION, BOOLEAN, "false"),
    (SCOPE, Kind::Choice(&["queue", "messageGroup"]), "queue"),
    (THROUGHPUT, Kind::Choice(&["perQueue", "perMessageGroupId"]), "perQueue"),
];

/// Valid values in their normal form: all attributes of a queue, or a change of some.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("QueueAttributes")]
pub struct QueueAttributes(pub BTreeMap<String, String>);

/// After `max_receives` receives without a deletion, a message moves to the dead-letter queue `queue`.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("RedrivePolicy")]
pub struct RedrivePolicy {
    pub queue: String,
    pub max_receives: u32,
}

pub fn is_fifo(queue: &str) -> bool {
    queue.ends_with(".fifo")
}

/// The form of the names of queues, of permissions, and of the entries of a batch.
pub fn is_simple_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed)
}

pub fn is_queue_name(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES && is_simple_name(name.trim_suffix(".fifo"))
}

pub fn arn(region: &str, queue: &str) -> String {
    format!("arn:aws:sqs:{region}:{ACCOUNT}:{queue}")
}

/// A cluster has one set of queues, so the region and the account are ignored.
pub fn queue_of_arn(arn: &str) -> Option<&str> {
    match Vec::from_iter(arn.splitn(6, ':'))[..] {
        ["arn", _, "sqs", _, _, name] if is_queue_name(name) => Some(name),
        _ => None,
    }
}

pub fn is_known(name: &str) -> bool {
    COMMON.iter().chain(&ONLY_FIFO).any(|(known, ..)| *known == name)
}

pub fn unknown(name: &str) -> Error {
    Code::InvalidAttributeName.with(format!("Unknown Attribute {}.", quoted(name)))
}

fn invalid(name: &str, reason: &str) -> Error {
    Code::InvalidAttributeValue.with(format!("Invalid value for the parameter {name}.{reason}"))
}

fn definitions(queue: &str) -> impl Iterator<Item = Definition> {
    let only_fifo = is_fifo(queue).then_some(ONLY_FIFO);
    COMMON.into_iter().chain(only_fifo.into_iter().flatten())
}

impl RedrivePolicy {
    fn from_normal_form(policy: &Json) -> Option<Self> {
        Some(Self {
            queue: queue_of_arn(policy.get("deadLetterTargetArn")?.as_str()?)?.to_owned(),
            max_receives: policy.get("maxReceiveCount")?.as_u64()?.try_into().ok()?,
        })
    }
}

impl QueueAttributes {
    pub fn defaults(queue: &str) -> Self {
        let present = definitions(queue).filter(|(.., default)| !default.is_empty());
        Self(present.map(|(name, _, default)| (name.to_owned(), default.to_owned())).collect())
    }

    /// Validates a change for the queue with this name. An empty value removes its attribute.
    pub fn parse(queue: &str, given: BTreeMap<String, String>) -> Result<Self> {
        let mut parsed = Self::default();
        for (name, value) in given {
            let Some((_, kind, _)) = definitions(queue).find(|(known, ..)| *known == name) else {
                if [SCOPE, THROUGHPUT].contains(&&*name) {
                    let message = format!("You can specify the {name} only when FifoQueue is set to true.");
                    return Err(Code::InvalidAttributeName.with(message));
                }
                return Err(unknown(&name));
            };
            let value = normal_form(&kind, &value).ok_or_else(|| invalid(&name, ""))?;
            let value = match &*name {
                REDRIVE if !value.is_empty() => normal_redrive_policy(queue, &value)?,
                REDRIVE_ALLOW if !value.is_empty() => check_allow_policy(&value).map(|()| value)?,
                FIFO if value != "true" => {
                    return Err(invalid(FIFO, " Reason: Modifying queue type is not supported."));
                }
                _ => value,
            };
            parsed.0.insert(name, value);
        }
        if parsed.is_true(MANAGED_SSE) && !parsed.get(KMS_KEY).is_empty() {
            return Err(Code::InvalidAttributeName.with(
                "You can use one type of server-side encryption (SSE) at one time. You can either enable KMS SSE or \
                 SQS SSE.",
            ));
        }
        Ok(parsed)
    }

    /// Refuses the attributes of a change that would promise something false.
    pub fn check_effects(&mut self, protection: &Protection) -> Result<()> {
        let refuse = |name, reason: &dyn Display| invalid(name, &format!(" Reason: {reason}"));
        if let Some(policy) = self.document(POLICY)? {
            protection.check_policy(&policy).map_err(|error| refuse(POLICY, &error))?;
        }
        if protection.is_lenient() {
            return Ok(());
        }
        if !["", DEFAULT_KMS_REUSE].contains(&self.get(KMS_REUSE)) {
            return Err(refuse(
                KMS_REUSE,
                &"elastickv does not have data keys for single queues. Omit the attribute.",
            ));
        }
        match (self.get(KMS_KEY), self.get(MANAGED_SSE)) {
            ("", "true") => protection.check_encryption(None).map_err(|error| refuse(MANAGED_SSE, &error)),
            ("", "false") if protection.may_report_encryption() => {
                Err(refuse(MANAGED_SSE, &"This cluster encrypts all queues. Omit the attribute."))
            }
            ("", _) => {
                // The cluster decides this attribute, so `CreateQueue` must not compare it with the stored one.
                self.0.remove(MANAGED_SSE);
                Ok(())
            }
            (key, _) => protection.check_encryption(Some(key)).map_err(|error| refuse(KMS_KEY, &error)),
        }
    }

    /// Replaces the stored attributes about encryption with what is true now.
    pub fn reported(mut self, protection: &Protection) -> BTreeMap<String, String> {
        if !protection.is_lenient() {
            let is_encrypted = protection.may_report_encryption();
            let has_key = is_encrypted && protection.accepts_key(self.get(KMS_KEY));
            self.0.insert(MANAGED_SSE.to_owned(), (is_encrypted && !has_key).to_string());
            self.0.retain(|name, _| has_key || (name != KMS_KEY && name != KMS_REUSE));
        }
        self.0
    }

    /// Merges a change, and checks the rules that involve several attributes. After an error, `self` must be
    /// discarded.
    pub fn apply(&mut self, change: &Self) -> Result<()> {
        self.0.extend(change.0.clone());
        if change.is_true(MANAGED_SSE) {
            self.0.retain(|name, _| name != KMS_KEY && name != KMS_REUSE);
        }
        if !self.get(KMS_KEY).is_empty() {
            self.0.insert(MANAGED_SSE.to_owned(), "false".to_owned());
            self.0.entry(KMS_REUSE.to_owned()).or_insert_with(|| DEFAULT_KMS_REUSE.to_owned());
        } else if self.get(KMS_REUSE) == DEFAULT_KMS_REUSE {
            self.0.remove(KMS_REUSE);
        }
        self.0.retain(|_, value| !value.is_empty());
        if self.get(THROUGHPUT) == "perMessageGroupId" && !self.deduplicates_per_group() {
            let reason = " Reason: To set FifoThroughputLimit to perMessageGroupId, the DeduplicationScope must be \
                          messageGroup.";
            return Err(invalid(THROUGHPUT, reason));
        }
        Ok(())
    }

    /// Returns an empty string if the attribute is absent.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> Result<u32> {
        self.get(name).parse().map_err(|_| Error::damaged())
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.get(name) == "true"
    }

    pub fn deduplicates_per_group(&self) -> bool {
        self.get(SCOPE) == "messageGroup"
    }

    /// Returns `None` if the attribute is absent.
    pub fn document(&self, name: &str) -> Result<Option<Json>> {
        match self.get(name) {
            "" => Ok(None),
            text => serde_json::from_str(text).map(Some).map_err(|_| Error::damaged()),
        }
    }

    pub fn redrive_policy(&self) -> Result<Option<RedrivePolicy>> {
        let Some(policy) = self.document(REDRIVE)? else { return Ok(None) };
        RedrivePolicy::from_normal_form(&policy).map(Some).ok_or_else(Error::damaged)
    }

    pub fn refuse_redrive_policy(&self, reason: &str) -> Error {
        Error::invalid(REDRIVE, self.get(REDRIVE), reason)
    }

    /// Whether another queue may use this one as its dead-letter queue.
    pub fn accepts_dead_letters_of(&self, source: &str) -> Result<bool> {
        let Some(policy) = self.document(REDRIVE_ALLOW)? else { return Ok(true) };
        let mut sources = policy.get("sourceQueueArns").and_then(Json::as_array).into_iter().flatten();
        match policy.get("redrivePermission").and_then(Json::as_str) {
            Some("allowAll") => Ok(true),
            Some("denyAll") => Ok(false),
            Some("byQueue") => Ok(sources.any(|arn| arn.as_str().and_then(queue_of_arn) == Some(source))),
            _ => Err(Error::damaged()),
        }
    }

    pub fn set_policy(&mut self, policy: &Json) -> Result<()> {
        let text = normal_form(&Kind::Document, &policy.to_string());
        let text = text.ok_or_else(|| Code::OverLimit.with("The policy is too long."))?;
        self.apply(&Self([(POLICY.to_owned(), text)].into()))
    }
}

/// Returns `None` for an invalid value.
fn normal_form(kind: &Kind, value: &str) -> Option<String> {
    if value.len() > MAX_VALUE_BYTES || !value.chars().all(crate::message::is_allowed) {
        return None;
    }
    match kind {
        Kind::Number(range) => {
            let number: u32 = value.parse().ok()?;
            range.contains(&number).then(|| number.to_string())
        }
        Kind::Choice(choices) => {
            choices.iter().copied().find(|choice| choice.eq_ignore_ascii_case(value)).map(str::to_owned)
        }
        Kind::Document if !value.is_empty() => {
            let document = serde_json::from_str::<Json>(value).ok().filter(Json::is_object)?;
            let has_no_statement = document.get("Statement") == Some(&json!([]));
            Some(if has_no_statement { String::new() } else { value.to_owned() })
        }
        Kind::Document | Kind::Text => Some(value.to_owned()),
    }
}

fn normal_redrive_policy(source: &str, text: &str) -> Result<String> {
    let refuse = |reason: &str| Error::invalid(REDRIVE, text, reason);
    let policy: Json = serde_json::from_str(text).map_err(|_| invalid(REDRIVE, ""))?;
    let member = |name| {
        policy
            .get(name)
            .ok_or_else(|| refuse(&format!("Redrive policy does not contain mandatory attribute: {name}.")))
    };
    let arn = member("deadLetterTargetArn")?;
    let count = member("maxReceiveCount")?;
    let count = count.as_u64().or_else(|| count.as_str()?.parse().ok());
    let count = count
        .filter(|count| (1..=1000).contains(count))
        .ok_or_else(|| refuse("Invalid value for maxReceiveCount: valid values are from 1 to 1000."))?;
    match arn.as_str().and_then(queue_of_arn) {
        None => Err(refuse("Invalid value for deadLetterTargetArn.")),
        Some(target) if is_fifo(target) != is_fifo(source) => {
            Err(refuse("Dead-letter queue must be same type of queue as the source."))
        }
        Some(_) => Ok(json!({"deadLetterTargetArn": arn, "maxReceiveCount": count}).to_string()),
    }
}

fn check_allow_policy(text: &str) -> Result<()> {
    let policy: Json = serde_json::from_str(text).map_err(|_| invalid(REDRIVE_ALLOW, ""))?;
    let sources = policy.get("sourceQueueArns").and_then(Json::as_array).map_or(0, Vec::len);
    match (policy.get("redrivePermission").and_then(Json::as_str), sources) {
        (Some("allowAll" | "denyAll"), 0) | (Some("byQueue"), 1..=10) => Ok(()),
        _ => Err(Error::invalid(
            REDRIVE_ALLOW,
            text,
            "Use allowAll, denyAll, or byQueue with 1 to 10 sourceQueueArns.",
        )),
    }
}
