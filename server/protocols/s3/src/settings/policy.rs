//! The policy of a bucket. It can only allow reads for everyone, and require TLS. Users have grants instead.

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::error::{Code, Error, Result};

const MAX_BYTES: usize = 20 << 10;
const ACTIONS: [&str; 5] =
    ["s3:GetObject", "s3:GetObjectVersion", "s3:ListBucket", "s3:ListBucketVersions", "s3:GetBucketLocation"];

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("Policy")]
pub struct Policy {
    pub text: String,
    /// The statements that allow something.
    statements: Vec<Statement>,
    pub requires_tls: bool,
}

/// A request that no grant allows.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("PublicRead({action})")]
pub struct PublicRead<'a> {
    /// The name in a policy.
    pub action: &'static str,
    /// `None` for an action on the bucket itself.
    pub key: Option<&'a str>,
    /// The parameter of a listing.
    pub prefix: Option<&'a str>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Statement {
    actions: Vec<String>,
    /// `None` is the bucket itself. A key that ends with `*` is a prefix.
    resources: Vec<Option<String>>,
    /// If set, only a listing whose prefix matches one of these patterns is allowed.
    prefixes: Option<Vec<String>>,
}

impl<'a> PublicRead<'a> {
    pub fn of_object(key: &'a str, names_version: bool) -> Self {
        Self {
            action: if names_version { "s3:GetObjectVersion" } else { "s3:GetObject" },
            key: Some(key),
            prefix: None,
        }
    }
}

impl Policy {
    pub fn parse(body: &[u8], bucket: &str) -> Result<Self> {
        if body.len() > MAX_BYTES {
            return Err(Code::MalformedPolicy.with("Policy exceeds the maximum allowed document size."));
        }
        let text = str::from_utf8(body).map_err(|_| Code::MalformedPolicy)?;
        let document: Json = serde_json::from_str(text).map_err(|_| Code::MalformedPolicy)?;
        let mut policy = Self { text: text.to_owned(), statements: Vec::new(), requires_tls: false };
        for statement in required(&document, "Statement")? {
            check_members(statement)?;
            match required(statement, "Effect")? {
                [effect] if effect == "Allow" => policy.statements.push(Statement::parse(statement, bucket)?),
                [effect] if effect == "Deny" && matches_plain_http(statement, bucket)? => {
                    policy.requires_tls = true
                }
                _ => return Err(unsupported()),
            }
        }
        Ok(policy)
    }

    pub fn is_public(&self) -> bool {
        !self.statements.is_empty()
    }

    pub fn allows(&self, read: PublicRead<'_>) -> bool {
        self.statements.iter().any(|statement| statement.allows(read))
    }
}

impl Statement {
    fn allows(&self, PublicRead { action, key, prefix }: PublicRead<'_>) -> bool {
        let contains_key = |resource: &Option<String>| match (resource, key) {
            (Some(pattern), Some(key)) => matches(pattern, key),
            (None, None) => true,
            _ => false,
        };
        let contains_prefix = |pattern: &String| prefix.is_some_and(|prefix| matches(pattern, prefix));
        self.actions.iter().any(|allowed| allowed == action)
            && self.resources.iter().any(contains_key)
            && self.prefixes.as_ref().is_none_or(|patterns| patterns.iter().any(contains_prefix))
    }

    fn parse(statement: &Json, bucket: &str) -> Result<Self> {
        let action = |action: &Json| {
            let known = ACTIONS
                .iter()
                .find(|known| action.as_str().is_some_and(|name| name.eq_ignore_ascii_case(known)));
            known.map(|known| (*known).to_owned()).ok_or_else(unsupported)
        };
        Ok(Self {
            actions: required(statement, "Action")?.iter().map(action).collect::<Result<_>>()?,
            resources: parse_resources(statement, bucket)?,
            prefixes: statement.get("Condition").map(parse_prefixes).transpose()?,
        })
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == text, |start| text.starts_with(start))
}

/// Everything that is not enforced is refused. An ignored condition would make private objects public.
fn unsupported() -> Error {
    let actions = ACTIONS.join(", ");
    Error::unsupported(format!(
        "this policy. For the principal *, it can allow {actions}, with a condition on s3:prefix. \
         And it can deny s3:* on the whole bucket if aws:SecureTransport is false"
    ))
}

fn check_members(statement: &Json) -> Result<()> {
    let known = ["Sid", "Effect", "Principal", "Action", "Resource", "Condition"];
    let everyone = [json!("*"), json!({"AWS": "*"}), json!({"AWS": ["*"]})];
    let is_supported =
        statement.as_object().ok_or(Code::MalformedPolicy)?.keys().all(|name| known.contains(&name.as_str()))
            && required(statement, "Principal")?.iter().all(|principal| everyone.contains(principal));
    if is_supported { Ok(()) } else { Err(unsupported()) }
}

fn parse_pattern(text: &str) -> Result<String> {
    let has_inner_wildcard = text.trim_suffix('*').contains(['*', '?', '$']);
    if has_inner_wildcard { Err(unsupported()) } else { Ok(text.to_owned()) }
}

fn parse_resources(statement: &Json, bucket: &str) -> Result<Vec<Option<String>>> {
    let parse = |resource: &Json| {
        let rest = resource.as_str().and_then(|arn| arn.strip_prefix("arn:aws:s3:::")?.strip_prefix(bucket));
        match rest.and_then(|rest| rest.strip_prefix('/')) {
            None if rest == Some("") => Ok(None),
            None => Err(Code::MalformedPolicy.with("Policy has invalid resource")),
            Some(key) => parse_pattern(key).map(Some),
        }
    };
    required(statement, "Resource")?.iter().map(parse).collect()
}

/// The operator and the values of a condition that tests only `key`.
fn parse_condition<'a>(condition: &'a Json, key: &str) -> Result<(&'a str, &'a [Json])> {
    let only_member = |json: &'a Json| json.as_object().filter(|members| members.len() == 1)?.iter().next();
    let (operator, tests) = only_member(condition).ok_or_else(unsupported)?;
    let (name, _) =
        only_member(tests).filter(|(name, _)| name.eq_ignore_ascii_case(key)).ok_or_else(unsupported)?;
    Ok((operator, required(tests, name)?))
}

fn parse_prefixes(condition: &Json) -> Result<Vec<String>> {
    let (operator, values) = parse_condition(condition, "s3:prefix")?;
    let parse = |value: &Json| match (operator, value.as_str()) {
        ("StringLike", Some(text)) => parse_pattern(text),
        ("StringEquals", Some(text)) if !text.ends_with('*') => parse_pattern(text),
        _ => Err(unsupported()),
    };
    values.iter().map(parse).collect()
}

/// Whether a statement matches all requests for objects that come without TLS, and none with TLS.
fn matches_plain_http(statement: &Json, bucket: &str) -> Result<bool> {
    let Some(condition) = statement.get("Condition") else { return Ok(false) };
    let (operator, values) = parse_condition(condition, "aws:SecureTransport")?;
    Ok(operator == "Bool"
        && values.iter().all(|value| [json!(false), json!("false")].contains(value))
        && required(statement, "Action")?.iter().any(|action| action == "s3:*" || action == "*")
        && parse_resources(statement, bucket)?.contains(&Some("*".to_owned())))
}

/// A member of a policy is one value or a list.
fn required<'a>(object: &'a Json, name: &str) -> Result<&'a [Json]> {
    let missing = || Code::MalformedPolicy.with(format!("Missing required field {name}"));
    match object.get(name).ok_or_else(missing)? {
        Json::Array(values) if values.is_empty() => Err(missing()),
        Json::Array(values) => Ok(values),
        value => Ok(std::slice::from_ref(value)),
    }
}
