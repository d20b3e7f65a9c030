//! The rules that delete old objects, old versions and abandoned uploads.
//!
//! A rule has a filter, which selects objects, and up to three actions with a period in days. This module only parses
//! and evaluates rules. `storage::expiry` applies them. Parsing is strict, because a rule with an ignored filter would
//! delete too much.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::parse_tag;
use crate::error::{Code, Error, Result};
use crate::storage::Object;
use crate::xml::{Element, malformed};

pub const DAY_MS: u64 = 24 * 3600 * 1000;
const MAX_RULES: usize = 1000;
const MAX_KEPT_VERSIONS: u32 = 100;
const ACTIONS: [&str; 3] = ["Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload"];
const FILTERS: [&str; 4] = ["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"];

#[derive(Clone, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("LifecycleRule")]
pub struct LifecycleRule {
    id: String,
    prefix: String,
    tags: Vec<(String, String)>,
    larger_than: Option<u64>,
    smaller_than: Option<u64>,
    /// The period for a current version, from its write.
    days: Option<u32>,
    date_ms: Option<u64>,
    removes_markers: bool,
    /// The period for a noncurrent version, from its replacement.
    noncurrent_days: Option<u32>,
    /// This many of the newest noncurrent versions never expire.
    pub kept_versions: u32,
    /// The period for a multipart upload, from its start.
    upload_days: Option<u32>,
}

/// When a rule deletes a current version.
#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("Expiration({at_ms})")]
pub struct Expiration {
    pub at_ms: u64,
    pub rule: String,
}

/// Checks all rules, and adds an id to each rule that has none.
pub fn validate(mut document: Element) -> Result<Element> {
    if !(1..=MAX_RULES).contains(&document.allow_only(&["Rule"])?.children.len()) {
        return Err(malformed());
    }
    let mut ids = BTreeSet::new();
    for (index, rule) in document.children.iter_mut().enumerate() {
        LifecycleRule::parse(rule)?;
        if rule.find("ID").is_none() {
            *rule = std::mem::take(rule).with("ID", format!("rule-{}", index + 1));
        }
        let id = rule.required("ID")?;
        if id.len() > 255 || !ids.insert(id.to_owned()) {
            return Err(Error::argument(
                "ID",
                id,
                "Rule ID must be unique, and must not be longer than 255.",
            ));
        }
    }
    Ok(document)
}

/// As on AWS, a period ends at the next midnight UTC.
fn end_of_period(days: u32, since_ms: u64) -> u64 {
    (since_ms + u64::from(days) * DAY_MS).next_multiple_of(DAY_MS)
}

fn has_passed(days: Option<u32>, since_ms: u64, now_ms: u64) -> bool {
    days.is_some_and(|days| end_of_period(days, since_ms) <= now_ms)
}

/// `action` must have one of the elements `names`, and no other. Returns the value of the first one.
fn days(action: Option<&Element>, names: &[&'static str]) -> Result<Option<u32>> {
    let Some((action, name)) = action.zip(names.first()) else { return Ok(None) };
    if action.allow_only(names)?.children.is_empty() {
        return Err(malformed());
    }
    match action.value_of::<i32>(name)? {
        Some(days @ ..=0) => {
            let text = format!("'{name}' for {} action must be a positive integer", action.name);
            Err(Error::argument(name, days, text))
        }
        days => Ok(days.map(i32::cast_unsigned)),
    }
}

impl LifecycleRule {
    /// The enabled rules of a valid document.
    pub fn all_of(document: &Element) -> Result<Vec<Self>> {
        document
            .all("Rule")
            .filter(|rule| rule.text_of("Status") == Some("Enabled"))
            .map(Self::parse)
            .collect()
    }

    fn parse(rule: &Element) -> Result<Self> {
        if rule.children.iter().any(|child| child.name.ends_with("Transition")) {
            return Err(Error::unsupported("transitions to other storage classes"));
        }
        rule.allow_only(&[&["ID", "Status", "Prefix", "Filter"][..], &ACTIONS].concat())?;
        let [expiration, noncurrent, abort] = ACTIONS.map(|name| rule.find(name));
        if expiration.or(noncurrent).or(abort).is_none() {
            return Err(Code::InvalidRequest.with("At least one action needs to be specified in a rule"));
        }
        let filter = match (rule.find("Filter"), rule.find("Prefix")) {
            (Some(filter), None) if filter.children.len() <= 1 => {
                filter.find("And").unwrap_or(filter).allow_only(&FILTERS)?
            }
            (None, Some(_)) => rule,
            _ => return Err(malformed()),
        };
        let expiration_value = |name| expiration.and_then(|action| action.text_of(name)).map(str::trim);
        let date = expiration_value("Date")
            .map(|text| text.parse::<Timestamp>().map_err(|_| malformed()))
            .transpose()?;
        let parsed = Self {
            id: rule.text_of("ID").unwrap_or_default().to_owned(),
            prefix: filter.text_of("Prefix").unwrap_or_default().to_owned(),
            tags: filter.all("Tag").map(parse_tag).collect::<Result<_>>()?,
            larger_than: filter.value_of("ObjectSizeGreaterThan")?,
            smaller_than: filter.value_of("ObjectSizeLessThan")?,
            days: days(expiration, &["Days", "Date", "ExpiredObjectDeleteMarker"])?,
            date_ms: date.map(|date| date.as_millisecond().try_into().unwrap_or(0)),
            removes_markers: expiration_value("ExpiredObjectDeleteMarker") == Some("true"),
            noncurrent_days: days(noncurrent, &["NoncurrentDays", "NewerNoncurrentVersions"])?,
            kept_versions: noncurrent
                .map_or(Ok(None), |action| action.value_of("NewerNoncurrentVersions"))?
                .unwrap_or(0),
            upload_days: days(abort, &["DaysAfterInitiation"])?,
        };
        if !["Enabled", "Disabled"].contains(&rule.required("Status")?)
            || expiration.is_some_and(|action| action.children.len() > 1)
            || parsed.kept_versions > MAX_KEPT_VERSIONS
            || noncurrent.is_some() != parsed.noncurrent_days.is_some()
        {
            return Err(malformed());
        }
        if parsed.date_ms.is_some_and(|date| !date.is_multiple_of(DAY_MS)) {
            return Err(Code::InvalidArgument.with("'Date' must be at midnight GMT"));
        }
        if (abort.is_some() || parsed.removes_markers) && !parsed.tags.is_empty() {
            let text =
                "AbortIncompleteMultipartUpload and ExpiredObjectDeleteMarker cannot be specified with Tags.";
            return Err(Code::InvalidRequest.with(text));
        }
        Ok(parsed)
    }

    pub fn expires_versions(&self) -> bool {
        self.days.or(self.noncurrent_days).is_some() || self.date_ms.is_some() || self.removes_markers
    }

    /// `object` is `None` for a delete marker.
    pub fn selects(&self, key: &str, object: Option<&Object>) -> bool {
        let size = object.map_or(0, |object| object.size);
        key.starts_with(&self.prefix)
            && self.tags.iter().all(|tag| object.is_some_and(|object| object.attributes.tags.contains(tag)))
            && self.larger_than.is_none_or(|limit| size > limit)
            && self.smaller_than.is_none_or(|limit| size < limit)
    }

    /// When the rule deletes a current version that it selects.
    pub fn expiry_ms(&self, modified_ms: u64) -> Option<u64> {
        self.days.map(|days| end_of_period(days, modified_ms)).or(self.date_ms)
    }

    pub fn first_expiration(
        rules: &[Self],
        key: &str,
        object: &Object,
        modified_ms: u64,
    ) -> Option<Expiration> {
        let selecting = rules.iter().filter(|rule| rule.selects(key, Some(object)));
        let (at_ms, rule) =
            selecting.filter_map(|rule| Some((rule.expiry_ms(modified_ms)?, &rule.id))).min()?;
        Some(Expiration { at_ms, rule: rule.clone() })
    }

    /// Applies only to a delete marker that is the last version of its key.
    pub fn expires_marker(&self, modified_ms: u64, now_ms: u64) -> bool {
        self.removes_markers || has_passed(self.days, modified_ms, now_ms)
    }

    /// `newer` counts the newer noncurrent versions of the key.
    pub fn expires_noncurrent(&self, replaced_ms: u64, newer: u32, now_ms: u64) -> bool {
        newer >= self.kept_versions && has_passed(self.noncurrent_days, replaced_ms, now_ms)
    }

    pub fn aborts(&self, key: &str, initiated_ms: u64, now_ms: u64) -> bool {
        key.starts_with(&self.prefix) && has_passed(self.upload_days, initiated_ms, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_ends_at_the_midnight_after_its_last_day() {
        let noon = 10 * DAY_MS + DAY_MS / 2;
        assert!(!has_passed(Some(3), noon, 14 * DAY_MS - 1) && has_passed(Some(3), noon, 14 * DAY_MS));
    }

    #[test]
    fn a_filter_that_is_not_understood_never_selects_everything() {
        let parse = |filter: &str| {
            let rule = format!(
                "<Rule><Status>Enabled</Status>{filter}<Expiration><Days>1</Days></Expiration></Rule>"
            );
            LifecycleRule::parse(&Element::parse(rule.as_bytes(), "Rule").unwrap())
        };
        assert!(parse("<Filter/>").is_ok_and(|rule| rule.selects("a", None)));
        assert!(
            parse("<Filter><And><Prefix>b</Prefix></And></Filter>")
                .is_ok_and(|rule| !rule.selects("a", None))
        );
        for filter in [
            "",
            "<Filter><Suffix>b</Suffix></Filter>",
            "<Filter/><Prefix>b</Prefix>",
            "<Filter><And/><Prefix/></Filter>",
        ] {
            assert!(parse(filter).is_err(), "{filter}");
        }
    }
}
