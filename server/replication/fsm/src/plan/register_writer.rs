//! Registers *writers*: the server processes that may encrypt with a key.

use elastickv_types::KeyId;

use super::checks::{control_group, must_not_be_retired};
use super::{CommandAnswer, Decision, RegistryUpdate};
use crate::command::{Cohort, WriterRegistryRow};
use crate::state::{GroupState, PlannedAction, Rejection, WriterRegistry};

pub fn plan(state: &GroupState, registration: WriterRegistryRow) -> Decision {
    match check(state, &registration) {
        Ok(changed) => {
            let actions = if changed { vec![PlannedAction::PutWriter(registration)] } else { Vec::new() };
            Decision { actions, answer: CommandAnswer::Registered(Ok(RegistryUpdate { changed })) }
        }
        Err(rejection) => Decision::answer_only(CommandAnswer::Registered(Err(rejection))),
    }
}

fn check(state: &GroupState, registration: &WriterRegistryRow) -> Result<bool, Rejection> {
    let control = control_group(state)?;
    must_not_be_retired(control, registration.key)?;
    control.writers.check(registration)
}

/// Registers the first writers (the cohort) of a new key. Checks that these writers do not conflict with each other.
pub(super) fn cohort(key: KeyId, cohort: &Cohort) -> Result<Vec<PlannedAction>, Rejection> {
    let mut rows = WriterRegistry::default();
    let mut actions = Vec::new();
    for writer in cohort.iter() {
        let registration = WriterRegistryRow { key, writer: *writer };
        if rows.check(&registration)? {
            rows.put(key, *writer);
            actions.push(PlannedAction::PutWriter(registration));
        }
    }
    Ok(actions)
}
