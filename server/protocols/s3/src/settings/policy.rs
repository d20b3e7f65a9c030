//! The policy of a bucket. It can only allow reads for everyone. Users have grants instead.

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
    statements: Vec<Statement>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Statement {
    actions: Vec<String>,
    /// `None` is the bucket itself. A key that ends with `*` is a prefix.
    resources: Vec<Option<String>>,
}

impl Policy {
    pub fn parse(body: &[u8], bucket: &str) -> Result<Self> {
        if body.len() > MAX_BYTES {
            return Err(Code::MalformedPolicy.with("Policy exceeds the maximum allowed document size."));
        }
        let text = str::from_utf8(body).map_err(|_| Code::MalformedPolicy)?;
        let document: Json = serde_json::from_str(text).map_err(|_| Code::MalformedPolicy)?;
        let statements = required(&document, "Statement")?.iter().map(|json| Statement::parse(json, bucket));
        Ok(Self { text: text.to_owned(), statements: statements.collect::<Result<_>>()? })
    }

    pub fn allows(&self, action: &str, key: Option<&str>) -> bool {
        self.statements.iter().any(|statement| statement.allows(action, key))
    }
}

impl Statement {
    fn allows(&self, action: &str, key: Option<&str>) -> bool {
        let contains_key = |resource: &Option<String>| match (resource, key) {
            (Some(pattern), Some(key)) => match pattern.strip_suffix('*') {
                Some(prefix) => key.starts_with(prefix),
                None => pattern == key,
            },
            (None, None) => true,
            _ => false,
        };
        self.actions.iter().any(|allowed| allowed == action) && self.resources.iter().any(contains_key)
    }

    /// Refuses everything that is not enforced. An ignored condition would make private objects public.
    fn parse(statement: &Json, bucket: &str) -> Result<Self> {
        let unsupported = || {
            let actions = ACTIONS.join(", ");
            Error::unsupported(format!(
                "this policy. It can only allow {actions} for the principal *, without conditions"
            ))
        };
        let is_known =
            |name: &String| ["Sid", "Effect", "Principal", "Action", "Resource"].contains(&name.as_str());
        if !statement.as_object().ok_or(Code::MalformedPolicy)?.keys().all(is_known) {
            return Err(unsupported());
        }
        let everyone = [json!("*"), json!({"AWS": "*"}), json!({"AWS": ["*"]})];
        if required(statement, "Effect")? != ["Allow"]
            || !required(statement, "Principal")?.iter().all(|principal| everyone.contains(principal))
        {
            return Err(unsupported());
        }
        let action = |action: &Json| {
            let known = ACTIONS
                .iter()
                .find(|known| action.as_str().is_some_and(|name| name.eq_ignore_ascii_case(known)));
            known.map(|known| (*known).to_owned()).ok_or_else(unsupported)
        };
        let resource = |resource: &Json| {
            let rest =
                resource.as_str().and_then(|arn| arn.strip_prefix("arn:aws:s3:::")?.strip_prefix(bucket));
            match rest.and_then(|rest| rest.strip_prefix('/')) {
                None if rest == Some("") => Ok(None),
                None => Err(Code::MalformedPolicy.with("Policy has invalid resource")),
                Some(key) if key.strip_suffix('*').unwrap_or(key).contains(['*', '?', '$']) => {
                    Err(unsupported())
                }
                Some(key) => Ok(Some(key.to_owned())),
            }
        };
        Ok(Self {
            actions: required(statement, "Action")?.iter().map(action).collect::<Result<_>>()?,
            resources: required(statement, "Resource")?.iter().map(resource).collect::<Result<_>>()?,
        })
    }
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
