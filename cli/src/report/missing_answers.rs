//! Members and Raft groups that did not answer.

use elastickv_proto::v1::{self, GroupHealth};

use crate::error::{Blocker, CliError, Code};

/// Converts the error of each failed member to a `Blocker`.
pub fn blockers<'a>(members: impl Iterator<Item = (&'a String, &'a Option<String>)>) -> Vec<Blocker> {
    members.filter_map(|(name, error)| Some(Blocker::new(name, error.as_ref()?))).collect()
}

/// The error if some members did not answer. `members` is the total number of members.
pub fn missing_answers_error(members: usize, silent: Vec<Blocker>) -> Option<CliError> {
    let names: Vec<&str> = silent.iter().map(|blocker| blocker.member.as_str()).collect();
    let first = names.first()?;
    let text = format!("{} of {members} members did not answer: {}", silent.len(), names.join(", "));
    let hint = format!("{{cli}} doctor   # says what to do about {first}");
    Some(CliError::new(Code::Partial, text).hint(hint).blocked_by(silent))
}

/// The error if some members failed. `text` builds the message from the number and the list of failed members.
pub fn partial_error(failed: Vec<Blocker>, text: impl FnOnce(usize, &str) -> String) -> Option<CliError> {
    let names: Vec<String> =
        failed.iter().map(|Blocker { member, reason }| format!("{member} ({reason})")).collect();
    let message = text(failed.len(), &names.join(", "));
    (!failed.is_empty()).then(|| CliError::new(Code::Partial, message).blocked_by(failed))
}

/// What the unavailable ones among these groups do not have.
pub fn what_is_lacking<'a>(groups: impl IntoIterator<Item = &'a v1::GroupPlacement>) -> &'static str {
    let mut unavailable = groups.into_iter().filter(|group| group.health() == GroupHealth::Unavailable);
    if unavailable.all(|group| group.leader.is_empty()) { "no leader" } else { "no working majority" }
}
