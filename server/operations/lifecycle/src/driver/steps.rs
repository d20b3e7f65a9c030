//! Chooses the next step of a goal. It follows from the replicated state alone, so a new leader continues the work.

use std::cmp::Reverse;

use elastickv_fsm::{ControlState, Deletion, Erasure, ErasureStage, JobPhase, KekGoal, KeyGoal, KeyRow};
use elastickv_types::{KeyId, LogIndex};

use crate::exposure::fingerprint;
use crate::rewrapped_at;

/// An erasure waits for those that began up to this much later, so that they share one rewrite.
const MAX_SHARING_DELAY_MS: u64 = 3_600_000;

/// In the order of their priority.
#[derive(PartialEq, Debug)]
pub(crate) enum GoalAction<'a> {
    WrapDeks(KekGoal),
    RecordLeak,
    Cancel,
    Delete(&'a Erasure),
    Encrypt,
    /// `Operations::replace_keys` rotates these DEKs, rewrites their data, and retires them.
    ReplaceDeks(Vec<(KeyId, &'a KeyRow)>),
    EraseWrappings(KekGoal),
    /// Waits for a backup with the new keys.
    ContainLeak,
    /// The DEKs of these purged erasures are retired.
    EndErasures(Vec<&'a Erasure>),
    /// The latest deletion comes first, because its garbage is the last to disappear.
    Purge(Vec<(&'a Erasure, &'a Deletion)>),
    Finish,
}

pub(crate) fn next_action<'a>(control: &'a ControlState, goal: &'a KeyGoal) -> GoalAction<'a> {
    if let Some(kek) = goal.kek.filter(|kek| has_other_kek(control, *kek)) {
        return GoalAction::WrapDeks(kek);
    }
    let leaked = goal.kek.filter(|kek| kek.is_leaked);
    let leak = leaked.and_then(|kek| control.upkeep.leak.as_ref().filter(|it| it.successor == kek.successor));
    if leaked.is_some() && leak.is_none() {
        return GoalAction::RecordLeak;
    }
    let until = last_replaced_index(control, goal);
    let old_keys = Vec::from_iter(control.keys.unretired().filter(|(_, row)| Some(row.created) <= until));
    let has_plaintext = goal.encrypts && !control.is_encryption_complete();
    if (has_plaintext || !old_keys.is_empty()) && is_rewrite_cancelled(control, goal) {
        return GoalAction::Cancel;
    }
    // A deletion can take hours, and must not delay the response to a leak.
    let is_urgent = leak.is_some() && !old_keys.is_empty();
    let requested = control.goals.erasures_of(goal).find(|erasure| erasure.stage == ErasureStage::Requested);
    if let Some(erasure) = requested.filter(|_| !is_urgent) {
        return GoalAction::Delete(erasure);
    }
    if has_plaintext {
        return GoalAction::Encrypt;
    }
    if !old_keys.is_empty() {
        return GoalAction::ReplaceDeks(old_keys);
    }
    if let Some(kek) = goal.kek.filter(|kek| !kek.has_erased_wrappings) {
        return GoalAction::EraseWrappings(kek);
    }
    if leak.is_some_and(|leak| leak.contained_at.is_none()) {
        return GoalAction::ContainLeak;
    }
    // `Finish` wraps the keys of the backups. A backup that the nodes cannot reach must not stop the erasures.
    next_erasure_action(control, goal).unwrap_or(GoalAction::Finish)
}

fn next_erasure_action<'a>(control: &'a ControlState, goal: &'a KeyGoal) -> Option<GoalAction<'a>> {
    let mut deleted = Vec::new();
    let mut purged = Vec::new();
    for erasure in control.goals.erasures_of(goal) {
        match &erasure.stage {
            ErasureStage::Deleted(deletion) => deleted.push((erasure, deletion)),
            ErasureStage::Purged(..) => purged.push(erasure),
            _ => {}
        }
    }
    if !purged.is_empty() {
        return Some(GoalAction::EndErasures(purged));
    }
    let first = deleted.iter().map(|(_, deletion)| deletion.at).min()?;
    deleted.retain(|(_, deletion)| deletion.at <= first.saturating_add_ms(MAX_SHARING_DELAY_MS));
    deleted.sort_by_key(|(_, deletion)| Reverse(deletion.at));
    Some(GoalAction::Purge(deleted))
}

fn has_other_kek(control: &ControlState, goal: KekGoal) -> bool {
    let mut wrappings = control.keys.unretired().filter_map(|(_, row)| row.wrapping.as_ref());
    wrappings.any(|wrapping| fingerprint(wrapping.kek().identity()) != goal.successor)
}

/// The goal retires the DEKs that were created up to this index.
fn last_replaced_index(control: &ControlState, goal: &KeyGoal) -> Option<LogIndex> {
    let exposed =
        goal.kek.filter(|kek| kek.replaces_deks).map(|_| rewrapped_at(control).unwrap_or(goal.begun));
    let leaked =
        goal.kek.filter(|kek| kek.is_leaked).and(control.upkeep.leak.as_ref()).map(|leak| leak.index);
    let purged = control.goals.erasures_of(goal).filter_map(|erasure| match &erasure.stage {
        ErasureStage::Purged(_, purge) => Some(purge.index),
        _ => None,
    });
    goal.replaces_deks_until.max(exposed).max(leaked).max(purged.max())
}

/// An operator who cancels the rewrite does not want the goal to start another one.
fn is_rewrite_cancelled(control: &ControlState, goal: &KeyGoal) -> bool {
    let cancelled = control.job.as_ref().filter(|job| job.phase == JobPhase::Cancelled);
    cancelled.is_some_and(|job| job.begun > goal.begun && job.changed > goal.requested)
}
