//! Invariants of the control group. The checks compare each state with the earlier states. They do not use
//! the code under test.

use std::collections::{BTreeMap, BTreeSet};

use elastickv_fsm::*;
use elastickv_types::*;

/// Everything that the checks have observed so far.
#[derive(Default)]
pub struct Invariants {
    milestones: BTreeMap<&'static str, LogIndex>,
    keys: BTreeMap<KeyId, (Purpose, Commitment, LogIndex, u8)>,
    writers: BTreeMap<(KeyId, ShortNodeId), EncryptionWriter>,
    floor: BTreeSet<KeyId>,
    encrypted: BTreeMap<KeyId, LogIndex>,
    recorded: BTreeSet<OperationId>,
    running: Option<OperationId>,
    control_index: Option<LogIndex>,
    fingerprint: Option<Fingerprint>,
}

impl Invariants {
    pub fn check(
        &mut self,
        form: EntryForm,
        command: &Command,
        decision: &Decision,
        state: &GroupState,
    ) -> Result<(), String> {
        let control = state.control.as_deref().unwrap();
        let always_clear = match command {
            Command::RegisterWriter(_) => true,
            Command::Group(command) => matches!(command.change, GroupChange::EnableRaft { .. }),
            _ => false,
        };
        let refused = match &decision.answer {
            CommandAnswer::Registered(Err(_)) | CommandAnswer::Done(Err(_)) => true,
            CommandAnswer::WrongForm(wrong_form) => match (wrong_form, decision.actions.as_slice()) {
                (WrongEntryForm::EncryptedAlthoughExempt, [PlannedAction::NoteEncrypted { .. }]) => true,
                (WrongEntryForm::EncryptedAlthoughExempt, _) => {
                    return Err("the key of a decrypted entry was not recorded".to_owned());
                }
                (_, []) => true,
                (_, _) => return Err("an entry in the wrong form changed the state".to_owned()),
            },
            _ => false,
        };
        let of_record = |action: &PlannedAction| {
            let ended = matches!(action, PlannedAction::SetRunning(None) | PlannedAction::Forget { .. });
            ended || matches!(action, PlannedAction::Remember { .. } | PlannedAction::NoteEncrypted { .. })
        };
        if refused && !decision.actions.iter().all(of_record) {
            return Err("a rejected command changed more than the history".to_owned());
        }
        let cut_over = self.milestones.contains_key("cutover");
        if form == EntryForm::Clear && cut_over && !always_clear && !decision.actions.is_empty() {
            return Err("a clear entry took effect above the cutover".to_owned());
        }
        let checked = named_membership(command);
        if checked.is_some() && checked != state.membership && decision.actions.iter().any(takes_effect) {
            return Err("a command that was checked for another membership took effect".to_owned());
        }
        self.stage(state, control)?;
        self.keys(state, control)?;
        self.writers(control)?;
        self.log(decision, state)?;
        self.operations(decision, control)?;
        self.check_control_index(control)
    }

    fn stage(&mut self, state: &GroupState, control: &ControlState) -> Result<(), String> {
        let stage = control.stage;
        let reached = [
            ("bootstrap", stage.bootstrap()),
            ("storage", stage.storage()),
            ("raft", stage.raft()),
            ("cutover", state.raft.cutover),
        ];
        for (name, at) in reached {
            match (self.milestones.get(name), at) {
                (Some(first), at) if at != Some(*first) => {
                    return Err(format!("{name} moved from {first} to {at:?}"));
                }
                (None, Some(at)) => drop(self.milestones.insert(name, at)),
                _ => {}
            }
        }
        Ok(())
    }

    fn keys(&mut self, state: &GroupState, control: &ControlState) -> Result<(), String> {
        let accepted = |key: &KeyId| !state.raft.floor.contains_key(key);
        let mut raft = control.keys.iter().filter(|(_, row)| row.purpose == Purpose::Raft);
        if let Some((key, _)) = raft.find(|(key, row)| row.state.is_retired() && accepted(key)) {
            return Err(format!("key {key} is retired, and entries under it are accepted"));
        }
        for (key, row) in control.keys.iter() {
            let now = (row.purpose, row.commitment, row.created, row.state.as_u8());
            if let Some((purpose, commitment, created, state)) = self.keys.insert(key, now)
                && ((purpose, commitment, created) != (now.0, now.1, now.2) || now.3 < state)
            {
                return Err(format!("key {key} was replaced, or returned to an earlier state"));
            }
        }
        if let Some(missing) = self.keys.keys().find(|key| control.keys.get(**key).is_none()) {
            return Err(format!("key {missing} was deleted"));
        }
        for purpose in Purpose::ALL {
            let rows = control.keys.iter().filter(|(_, row)| row.purpose == purpose);
            let active = rows.filter(|(_, row)| row.state == KeyState::Active).count();
            if active != usize::from(control.stage.bootstrap().is_some()) {
                return Err(format!("{active} keys of purpose {purpose} are active"));
            }
        }
        Ok(())
    }

    fn writers(&mut self, control: &ControlState) -> Result<(), String> {
        for (key, row) in control.writers.iter() {
            if control.keys.get(key).is_none_or(|found| found.state.is_retired()) {
                return Err(format!("there are writers of key {key}"));
            }
            let Some(before) = self.writers.insert((key, row.node.short()), *row) else { continue };
            let same_load = before.epoch == row.epoch && before.token == row.token;
            if before.node != row.node || (before.epoch >= row.epoch && !same_load) {
                return Err(format!("two processes can use the same nonces with key {key}"));
            }
        }
        Ok(())
    }

    fn log(&mut self, decision: &Decision, state: &GroupState) -> Result<(), String> {
        for action in &decision.actions {
            if let PlannedAction::NoteEncrypted { key, at } = action
                && (self.floor.contains(key)
                    || self.encrypted.insert(*key, *at).is_some_and(|last| last >= *at))
            {
                return Err(format!("an entry under key {key} was accepted at {at}"));
            }
        }
        self.floor.extend(state.raft.floor.keys());
        if self.floor.len() != state.raft.floor.len() || self.encrypted != state.raft.last_encrypted {
            return Err("keys left the floor, or encrypted entries were not recorded".to_owned());
        }
        Ok(())
    }

    fn operations(&mut self, decision: &Decision, control: &ControlState) -> Result<(), String> {
        for action in &decision.actions {
            if let PlannedAction::Remember { record, .. } = action
                && !self.recorded.insert(record.operation)
            {
                return Err(format!("operation {} was recorded twice", record.operation));
            }
        }
        let running = control.running.as_ref().map(|running| running.origin.operation);
        if let Some(before) = std::mem::replace(&mut self.running, running)
            && running != Some(before)
            && !self.recorded.contains(&before)
        {
            return Err(format!("operation {before} ended without a record"));
        }
        Ok(())
    }

    fn check_control_index(&mut self, control: &ControlState) -> Result<(), String> {
        let (index, fingerprint) = (control.control_index, control.fingerprint());
        if index < self.control_index || control.keyring_version > index {
            return Err("the control index went back".to_owned());
        }
        if index == self.control_index && self.fingerprint.is_some_and(|before| before != fingerprint) {
            return Err("two different states have the same control index".to_owned());
        }
        (self.control_index, self.fingerprint) = (index, Some(fingerprint));
        Ok(())
    }
}

/// The membership that was checked before the command was proposed.
pub fn named_membership(command: &Command) -> Option<LogId> {
    match command {
        Command::Step(command) => match &command.step {
            OperationStep::Bootstrap(bootstrap) => Some(bootstrap.membership),
            OperationStep::Retire(retire) => Some(retire.membership),
            OperationStep::EnableStorage { membership } => Some(*membership),
            _ => None,
        },
        Command::Group(GroupCommand { change: GroupChange::EnableRaft { membership }, .. })
        | Command::Operation(OperationCommand { phase: OperationPhase::Begin { membership, .. }, .. })
        | Command::Job(JobCommand { change: JobChange::Finish { membership, .. }, .. }) => Some(*membership),
        _ => None,
    }
}

fn takes_effect(action: &PlannedAction) -> bool {
    matches!(
        action,
        PlannedAction::SetStage(_) | PlannedAction::PutKey { .. } | PlannedAction::CutOver { .. }
    ) || matches!(action, PlannedAction::SetRunning(Some(running)) if running.steps.is_empty())
}
