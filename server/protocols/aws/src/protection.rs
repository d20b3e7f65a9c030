//! Settings that promise encryption or access. Such a setting has its effect, or is refused (ADR 111).

use elastickv_store::Store;
use elastickv_sys::safety_rules::SafetyRule;
use serde_json::Value as Json;
use wildmatch::WildMatch;

use crate::ACCOUNT;

/// Why the cluster cannot keep the promise of a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IneffectiveSetting {
    #[error("This cluster is not encrypted. An operator can run `elastickv-admin encryption enable`.")]
    NotEncrypted,
    #[error(
        "elastickv does not have keys for single resources. Omit the key, or use alias/aws/{0} or the KEK of the cluster."
    )]
    OtherKey(&'static str),
    #[error("elastickv does not enforce Deny statements. Use `elastickv-admin user revoke`.")]
    Denial,
    #[error("elastickv does not understand the policy. Each statement needs an Effect and a Principal.")]
    IncompleteStatement,
    #[error("elastickv does not give access through policies. Use `elastickv-admin user grant`.")]
    OtherPrincipal,
}

/// Compares the settings of clients with the state of the cluster.
#[derive(Clone, Debug)]
pub struct Protection {
    store: Store,
    /// The name of the protocol in the alias of its default key.
    service: &'static str,
    is_development: bool,
}

impl Protection {
    pub fn new(store: Store, service: &'static str, is_development: bool) -> Self {
        Self { store, service, is_development }
    }

    /// A development node stores and returns settings without effect, because test suites use invented keys.
    pub fn is_lenient(&self) -> bool {
        self.is_development || SafetyRule::EffectiveSettings.is_disabled()
    }

    /// Whether an answer may say that data is encrypted.
    pub fn may_report_encryption(&self) -> bool {
        self.is_lenient() || self.store.encrypts_new_data()
    }

    /// Checks a request for encryption, with the given key or the default key.
    pub fn check_encryption(&self, key: Option<&str>) -> Result<(), IneffectiveSetting> {
        if !self.may_report_encryption() {
            return Err(IneffectiveSetting::NotEncrypted);
        }
        if key.is_some_and(|key| !self.accepts_key(key)) {
            return Err(IneffectiveSetting::OtherKey(self.service));
        }
        Ok(())
    }

    /// A stored key id can become false, for example when the KEK is replaced. So answers check it again.
    pub fn accepts_key(&self, key: &str) -> bool {
        let is_kek = || self.store.kek().is_some_and(|kek| !kek.is_local() && names_key(key, &kek.key));
        self.is_lenient() || is_default_key(key, self.service) || is_kek()
    }

    pub fn default_key_arn(&self, region: &str) -> String {
        format!("arn:aws:kms:{region}:{ACCOUNT}:alias/aws/{}", self.service)
    }

    /// Checks the policy of a table or a queue. Only grants decide about access, so it must not say anything else.
    pub fn check_policy(&self, policy: &Json) -> Result<(), IneffectiveSetting> {
        let statements = one_or_many(policy.get("Statement"));
        if statements.iter().any(|statement| statement.get("Effect").is_some_and(|effect| effect != "Allow"))
        {
            return Err(IneffectiveSetting::Denial);
        }
        if self.is_lenient() {
            return Ok(());
        }
        if statements
            .iter()
            .any(|statement| statement.get("Effect").and(statement.get("Principal")).is_none())
        {
            return Err(IneffectiveSetting::IncompleteStatement);
        }
        let has_effect =
            |statement| allows_own_account(statement) || (self.service == "sqs" && allows_events(statement));
        if statements.iter().all(has_effect) { Ok(()) } else { Err(IneffectiveSetting::OtherPrincipal) }
    }
}

fn is_default_key(key: &str, service: &str) -> bool {
    let alias = match Vec::from_iter(key.splitn(6, ':'))[..] {
        ["arn", _, "kms", _, ACCOUNT, alias] => alias,
        _ => key,
    };
    alias.strip_prefix("alias/aws/") == Some(service)
}

/// AWS accepts the ARN of a key, and the id at its end.
fn names_key(given: &str, kek: &str) -> bool {
    given == kek || kek.split_once(":key/").is_some_and(|(_, id)| id == given)
}

fn one_or_many(json: Option<&Json>) -> &[Json] {
    json.map_or(&[], |json| json.as_array().map_or(std::slice::from_ref(json), Vec::as_slice))
}

/// The names of all kinds of principals.
fn principals(statement: &Json) -> Vec<&Json> {
    match statement.get("Principal") {
        Some(Json::Object(kinds)) => kinds.values().flat_map(|names| one_or_many(Some(names))).collect(),
        other => one_or_many(other).iter().collect(),
    }
}

/// On AWS, such a statement leaves the decision to IAM. Here, it leaves it to the grants.
fn allows_own_account(statement: &Json) -> bool {
    let root = format!("arn:aws:iam::{ACCOUNT}:root");
    principals(statement).into_iter().all(|name| name == ACCOUNT || *name == root)
}

/// The ARNs or patterns in the conditions of a statement, of which the source of a message must match one.
fn sources(statement: &Json) -> Vec<&Json> {
    const POSITIVE: [&str; 4] = ["ArnEquals", "ArnLike", "StringEquals", "StringLike"];
    let conditions = statement.get("Condition").and_then(Json::as_object).into_iter().flatten();
    conditions
        .filter(|(operator, _)| POSITIVE.contains(&operator.as_str()))
        .filter_map(|(_, keys)| keys.as_object())
        .flatten()
        .filter(|(key, _)| key.eq_ignore_ascii_case("aws:SourceArn"))
        .flat_map(|(_, arns)| one_or_many(Some(arns)))
        .collect()
}

/// On AWS, a queue needs such a statement to receive the events of S3.
fn allows_events(statement: &Json) -> bool {
    let sources = sources(statement);
    let is_bucket = |arn: &&Json| arn.as_str().is_some_and(|arn| arn.starts_with("arn:aws:s3:"));
    let is_only_buckets = !sources.is_empty() && sources.iter().all(is_bucket);
    principals(statement)
        .into_iter()
        .all(|name| name == "s3.amazonaws.com" || (name == "*" && is_only_buckets))
}

/// Whether the policy of a queue lets a bucket send its events. A policy that says nothing about events leaves the
/// decision to the grants.
pub fn admits_events(policy: &Json, bucket: &str) -> bool {
    let arn = format!("arn:aws:s3:::{bucket}");
    let is_match =
        |pattern: &&Json| pattern.as_str().is_some_and(|pattern| WildMatch::new(pattern).matches(&arn));
    let statements = one_or_many(policy.get("Statement")).iter().filter(|statement| allows_events(statement));
    let allowed = Vec::from_iter(statements.map(sources));
    allowed.is_empty() || allowed.iter().any(|patterns| patterns.is_empty() || patterns.iter().any(is_match))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_are_recognized_in_each_form_of_aws() {
        assert!(is_default_key("alias/aws/sqs", "sqs"));
        assert!(is_default_key("arn:aws:kms:eu-west-1:123456789012:alias/aws/sqs", "sqs"));
        for other in
            ["alias/aws/s3", "alias/my/alias/aws/sqs", "aws/sqs", "arn:aws:kms:eu-west-1:1:alias/aws/sqs", ""]
        {
            assert!(!is_default_key(other, "sqs"), "{other}");
        }
        let kek = "arn:aws:kms:eu-west-1:111122223333:key/1234abcd";
        assert!(names_key(kek, kek) && names_key("1234abcd", kek));
        for other in ["abcd", "", "arn:aws:kms:us-east-1:111122223333:key/1234abcd"] {
            assert!(!names_key(other, kek), "{other}");
        }
    }

    #[test]
    fn a_policy_that_names_buckets_admits_no_other_bucket() {
        let from = |arn| {
            let condition = json!({"ArnLike": {"aws:SourceArn": arn}});
            json!({"Principal": {"Service": "s3.amazonaws.com"}, "Condition": condition})
        };
        for (statements, expected) in [
            (json!([from("arn:aws:s3:::photos")]), true),
            (json!([from("arn:aws:s3:*:*:ph*")]), true),
            (json!([from("arn:aws:s3:::photo")]), false),
            (json!([from("arn:aws:s3:::logs"), {"Principal": {"AWS": ACCOUNT}}]), false),
            (json!([from("arn:aws:s3:::logs"), {"Principal": {"Service": "s3.amazonaws.com"}}]), true),
            (json!([{"Principal": {"AWS": ACCOUNT}}]), true),
        ] {
            assert_eq!(admits_events(&json!({"Statement": statements}), "photos"), expected, "{statements}");
        }
    }

    #[test]
    fn a_statement_may_name_only_the_own_account_and_the_events_of_s3() {
        let from =
            |operator: &str, arn| json!({"Principal": "*", "Condition": {operator: {"aws:SourceArn": arn}}});
        for (statement, expected) in [
            (json!({"Principal": {"AWS": "arn:aws:iam::123456789012:root"}}), true),
            (json!({"Principal": {"Service": ["s3.amazonaws.com"]}}), true),
            (from("ArnLike", "arn:aws:s3:::photos"), true),
            (from("ArnNotLike", "arn:aws:s3:::photos"), false),
            (from("ArnLike", "arn:aws:sns:us-east-1:123456789012:topic"), false),
            (json!({"Principal": "*"}), false),
            (json!({"Principal": {"AWS": ["123456789012", "111122223333"]}}), false),
            (json!({"Principal": {"AWS": "arn:aws:iam::123456789012:role/reader"}}), false),
            (
                json!({"Principal": {"AWS": "1"}, "Condition": {"ArnLike": {"aws:SourceArn": "arn:aws:s3:::a"}}}),
                false,
            ),
        ] {
            assert_eq!(allows_own_account(&statement) || allows_events(&statement), expected, "{statement}");
        }
    }
}
