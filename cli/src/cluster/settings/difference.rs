//! Compares the settings before and after the steps, and finds what loses data or access.

use std::collections::{BTreeMap, BTreeSet};

use elastickv_proto::v1;
use elastickv_proto::v1::preview_changes_response::Outcome;
use itertools::Itertools;
use serde_yaml::Value;
use sha2::{Digest, Sha256};

use super::reports::{ChangeAction, SettingChange};
use crate::settings_file::{
    BackupsSection, IssuerEntry, JournalSection, KeyPath, PublicData, SettingsFile, Time, UserEntry,
};

/// Each of their keys is an entry of its own.
const NAMED_SECTIONS: [&str; 3] = ["users", "issuers", "quotas"];

/// The changes of the plan, by the path of their entry.
pub(super) struct Difference(BTreeMap<KeyPath, SettingChange>);

fn one_line(value: &Value) -> String {
    match value {
        Value::String(text) if text.contains(char::is_control) => format!("{text:?}"),
        Value::String(text) => text.clone(),
        Value::Sequence(items) => format!("[{}]", items.iter().map(one_line).join(", ")),
        Value::Mapping(pairs) => {
            format!(
                "{{{}}}",
                pairs.iter().map(|(key, value)| format!("{}: {}", one_line(key), one_line(value))).join(", ")
            )
        }
        other => serde_yaml::to_string(other).unwrap_or_default().trim_end().to_owned(),
    }
}

/// One line for each key, or for each element of its list.
fn lines(entry: &Value) -> Vec<String> {
    let Value::Mapping(fields) = entry else { return vec![one_line(entry)] };
    let mut lines = Vec::new();
    for (key, value) in fields {
        if let Some(pem) = value.as_str().filter(|_| key == "ca") {
            lines
                .push(format!("ca: certificates with the SHA-256 {:.16}…", hex::encode(Sha256::digest(pem))));
            continue;
        }
        let values = value.as_sequence().map_or(std::slice::from_ref(value), Vec::as_slice);
        lines.extend(values.iter().map(|value| format!("{}: {}", one_line(key), one_line(value))));
    }
    lines
}

fn entries(file: &SettingsFile) -> BTreeMap<KeyPath, Vec<String>> {
    let sections = serde_yaml::to_value(file).unwrap_or_default();
    let mut entries = BTreeMap::new();
    for (name, section) in sections.as_mapping().into_iter().flatten() {
        let name = name.as_str().unwrap_or_default();
        match section.as_mapping().filter(|_| NAMED_SECTIONS.contains(&name)) {
            Some(named) => entries.extend(
                named.iter().map(|(key, entry)| (KeyPath::of(name).join(one_line(key)), lines(entry))),
            ),
            None => drop(entries.insert(KeyPath::of(name), lines(section))),
        }
    }
    entries
}

fn user_losses(old: &UserEntry, new: Option<&UserEntry>) -> Vec<String> {
    let Some(new) = new else { return vec!["its connections and secrets stop working".to_owned()] };
    let lost_roles = old.roles.iter().filter(|role| !new.roles.contains(role));
    let mut losses = Vec::from_iter(lost_roles.map(|role| format!("it loses the role {role}")));
    let is_lower = |old: u32, new: u32| new > 0 && (old == 0 || new < old);
    let others = [
        (old.certificate && !new.certificate, "its certificate stops working"),
        (old.access_key && !new.access_key, "its access key stops working"),
        (
            new.valid_for.unwrap_or(Time(u64::MAX)) < old.valid_for.unwrap_or(Time(u64::MAX)),
            "its secrets expire earlier, perhaps at once",
        ),
        (is_lower(old.connections, new.connections) || is_lower(old.rate, new.rate), "it gets a lower limit"),
    ];
    losses.extend(others.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()));
    losses
}

fn issuer_loss(old: &IssuerEntry, new: Option<&IssuerEntry>) -> Option<&'static str> {
    match new.filter(|new| new.url == old.url) {
        None => Some("its tokens and temporary credentials stop working"),
        Some(new) if old.mappings.iter().all(|mapping| new.mappings.contains(mapping)) => None,
        Some(_) => Some("the tokens of a removed or changed mapping lose its user or roles"),
    }
}

fn backups_loss(old: &BackupsSection, new: &BackupsSection) -> Option<String> {
    let target = old.target.0.as_ref()?;
    match (&new.target.0, old.keep.zip(new.keep)) {
        (None, _) => Some("the cluster stops creating backups".to_owned()),
        (Some(other), _) if other != target => Some(format!("{target} gets no further backups")),
        (_, Some((old, new))) if new < old => {
            Some(format!("backups are deleted after {new} instead of {old}"))
        }
        _ => None,
    }
}

fn journal_losses(old: &JournalSection, new: &JournalSection) -> Vec<String> {
    let unmarked = old.marks.iter().filter(|mark| !new.marks.contains(mark));
    let mut losses = Vec::from_iter(unmarked.map(|mark| format!("the mark for the readers of {mark} ends")));
    if new.keep < old.keep || new.max_size < old.max_size {
        losses.push("the journal deletes its entries earlier".to_owned());
    }
    losses
}

impl Difference {
    pub fn between(before: &SettingsFile, after: &SettingsFile) -> Self {
        let (old, new) = (entries(before), entries(after));
        let only_in = |lines: Option<&Vec<String>>, other: Option<&Vec<String>>| {
            let other = BTreeSet::from_iter(other.into_iter().flatten());
            Vec::from_iter(lines.into_iter().flatten().filter(|line| !other.contains(line)).cloned())
        };
        let mut difference = Self(BTreeMap::new());
        for path in old.keys().chain(new.keys()).filter(|path| old.get(path) != new.get(path)) {
            let (old, new) = (old.get(path), new.get(path));
            let change = difference.entry(path);
            change.action = match (old, new) {
                (None, _) => ChangeAction::Add,
                (_, None) => ChangeAction::Remove,
                _ => ChangeAction::Change,
            };
            change.removed = only_in(old, new);
            change.added = only_in(new, old);
        }
        difference.mark_losses(before, after);
        difference
    }

    fn entry(&mut self, path: &KeyPath) -> &mut SettingChange {
        self.0
            .entry(path.clone())
            .or_insert_with(|| SettingChange { path: path.to_string(), ..SettingChange::default() })
    }

    pub fn note(&mut self, path: &KeyPath, line: String) {
        self.entry(path).added.push(line);
    }

    pub fn mark(&mut self, path: &KeyPath, losses: impl IntoIterator<Item: Into<String>>) {
        for loss in losses {
            self.entry(path).losses.push(loss.into());
        }
    }

    fn mark_losses(&mut self, before: &SettingsFile, after: &SettingsFile) {
        for (name, old) in before.users.iter().flatten() {
            let new = after.users.as_ref().and_then(|users| users.get(name));
            self.mark(&KeyPath::of("users").join(name), user_losses(old, new));
        }
        for (name, old) in before.issuers.iter().flatten() {
            let new = after.issuers.as_ref().and_then(|issuers| issuers.get(name));
            self.mark(&KeyPath::of("issuers").join(name), issuer_loss(old, new));
        }
        let switch = after.public_data.filter(|_| after.public_data != before.public_data);
        let loss = switch.map(|switch| match switch {
            PublicData::Allow => "anyone can read what `s3 list` shows as public or blocked",
            PublicData::Deny => "all reads without a signature are refused",
        });
        self.mark(&KeyPath::of("public-data"), loss);
        let backups = before.backups.as_ref().zip(after.backups.as_ref());
        self.mark(&KeyPath::of("backups"), backups.and_then(|(old, new)| backups_loss(old, new)));
        if let (Some(old), Some(new)) = (&before.journal, &after.journal) {
            self.mark(&KeyPath::of("journal"), journal_losses(old, new));
        }
    }

    /// Adds what only the servers know about a user.
    pub fn add_outcome(&mut self, user: &KeyPath, outcome: &Outcome, keep_old: Option<Time>) {
        self.mark(user, outcome.lost_grants.iter().map(|grant| format!("it loses all or a part of {grant}")));
        for (is_replaced, secret) in
            [(outcome.replaces_token, "token"), (outcome.replaces_access_key, "access key")]
        {
            match keep_old {
                _ if !is_replaced => {}
                Some(time) => self.note(user, format!("a new {secret}; the old one works for {time}")),
                None => {
                    self.note(user, format!("a new {secret}"));
                    self.mark(user, [format!("its old {secret} stops working; --keep-old delays that")]);
                }
            }
        }
    }

    /// Adds what happens to the other secrets of a user that gets a new one.
    pub fn add_replacement(&mut self, user: &KeyPath, before: &v1::User, after: &v1::User) {
        if before.old_secrets_until_ms > 0 {
            self.mark(user, ["the secrets from before its last rotation stop working"]);
        }
        if after.secrets_expire_ms > 0 && after.secrets_created_ms == before.secrets_created_ms {
            self.mark(user, ["its new secret expires with the unchanged one; to renew them, replace both"]);
        }
    }

    pub fn into_changes(self) -> Vec<SettingChange> {
        self.0.into_values().collect()
    }
}
