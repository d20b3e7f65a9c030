//! Warnings about the encryption of a cluster.

use elastickv_types::LocalEpoch;

use super::KeyState;
use super::status::{EncryptionMember, EncryptionStatusReport, Incapability, ROTATION_NONCES, SidecarState};
use crate::cluster::reports::different_values;
use crate::error::{Code, Warning};
use crate::report::KekView;

impl EncryptionStatusReport {
    pub fn warnings(&self) -> Vec<Warning> {
        let mut found = Vec::new();
        for member in &self.members {
            let warning = |(code, text): (Code, String)| Warning::new(code, text).about(&member.name);
            found.extend(member_warnings(member).into_iter().map(warning));
        }
        let all = || self.members.iter().filter_map(|member| member.kek.as_ref());
        let keks = all().filter_map(|kek| all().find(|first| first.is_same(kek))).map(KekView::to_string);
        found.extend(different_values(Code::KeksDiffer, "members use different KEKs", keks));
        for standing in self.keys.iter().filter(|standing| standing.key.state == KeyState::Active) {
            let (id, purpose) = (standing.key.key_id, &standing.key.purpose);
            if standing.most_encryptions.0 >= ROTATION_NONCES {
                let text = format!("a node has used most of its nonces under {purpose} DEK {id}");
                found.push(Warning::new(Code::NonceBudgetLow, text).about(format!("key {id}")));
            }
            let created = &standing.key.created_at;
            if let Some(age) = self.age_of(&standing.key).filter(|age| *age > self.max_key_age()) {
                let (days, date) = (age.as_secs() / 86_400, created.get(..10).unwrap_or(created));
                let text = format!("{purpose} DEK {id} has been active for {days} days (since {date})");
                found.push(Warning::new(Code::KeyOld, text).about(format!("key {id}")));
            }
        }
        if self.policy.as_ref().is_some_and(|policy| policy.overdue)
            && found.iter().all(|it| it.code != Code::KeyOld)
        {
            found.push(Warning::new(
                Code::KeyOld,
                "a replaced DEK has exceeded the maximum age, and is not retired",
            ));
        }
        found
    }
}

fn member_warnings(member: &EncryptionMember) -> Vec<(Code, String)> {
    let name = &member.name;
    if !member.answered {
        let error = member.error.as_deref().unwrap_or("no reason given");
        let text = format!("{name} does not answer: {error}{}", member.last_contact_text);
        return vec![(Code::MemberSilent, text)];
    }
    let mut found = Vec::new();
    if let Some(because) = member.incapable_because {
        let reason = match because {
            Incapability::Off => "it was started without encryption",
            Incapability::NoKek => "it has no KEK",
        };
        found.push((Code::NotCapable, format!("{name} cannot take part in encryption: {reason}")));
    }
    if let Some(error) = &member.kek_settings_error {
        found.push((Code::KekSettingsRefused, format!("{name} cannot use its KEK settings: {error}")));
    }
    match member.sidecar {
        Some(SidecarState::Behind) => {
            found.push((Code::SidecarBehind, format!("the sidecar of {name} is outdated")))
        }
        Some(SidecarState::Missing) => found.push((Code::SidecarMissing, format!("{name} has no sidecar"))),
        _ => {}
    }
    for key in member.keys.iter().filter(|key| !key.unwrapped) {
        let because = key.closed_because.as_deref().unwrap_or("it is being unwrapped");
        found
            .push((Code::KeyNotUnwrapped, format!("{name} has not unwrapped DEK {}: {because}", key.key_id)));
    }
    for key in &member.waits_for_keys {
        let text = format!("{name} has stopped applying its log and waits for DEK {key}");
        found.push((Code::KeyNotUnwrapped, text));
    }
    if member.local_epoch.is_some_and(|epoch| epoch > u32::from(LocalEpoch::WARN_ABOVE.get())) {
        found.push((
            Code::EpochNearlyExhausted,
            format!("{name} can restart only a few more times with its DEK"),
        ));
    }
    found
}
