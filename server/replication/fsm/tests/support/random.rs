//! Generates mostly valid random commands. Some commands are duplicates, are delayed or are invalid.

use std::sync::Arc;

use elastickv_fsm::*;
use elastickv_sys::random::SharedRandom;
use elastickv_test_support::random::SeededRandom;
use elastickv_types::*;

use super::invariants::named_membership;
use super::{commitment, key, operation, origin, refused, wrapping};

pub struct CommandGenerator {
    rng: SharedRandom,
    now_ms: u64,
    operations: Vec<OperationId>,
    past: Vec<(EntryForm, Command)>,
}

impl CommandGenerator {
    pub fn new(seed: u64) -> Self {
        Self { rng: SeededRandom::shared(seed), now_ms: 1000, operations: Vec::new(), past: Vec::new() }
    }

    pub fn below(&self, limit: u64) -> u64 {
        self.rng.u64() % limit
    }

    fn one_in(&self, n: u64) -> bool {
        self.below(n) == 0
    }

    fn pick<T: Copy>(&self, from: &[T]) -> Option<T> {
        from.get(self.below(from.len().max(1) as u64) as usize).copied()
    }

    pub fn entry(&mut self, state: &GroupState) -> (EntryForm, Command) {
        self.now_ms += self.below(3000);
        if !self.past.is_empty() && self.one_in(12) {
            let again = self.below(self.past.len() as u64) as usize;
            return self.past[again].clone();
        }
        let control = state.control.as_deref().unwrap();
        let command = self.command(state, control);
        let entry = (self.form(state, control, &command), command);
        self.past.push(entry.clone());
        entry
    }

    fn form(&self, state: &GroupState, control: &ControlState, command: &Command) -> EntryForm {
        let right = match (is_always_clear(command), state.raft.cutover, control.keys.active(Purpose::Raft)) {
            (false, Some(_), Some(key)) => EntryForm::Encrypted(key),
            _ => EntryForm::Clear,
        };
        match self.below(20) {
            0 => EntryForm::Clear,
            1 => self.any_key(control).map_or(right, EntryForm::Encrypted),
            _ => right,
        }
    }

    fn command(&mut self, state: &GroupState, control: &ControlState) -> Command {
        match (self.below(10), &control.running) {
            (0, _) if self.one_in(3) => self.job(state, control),
            (0, _) => self.register(control),
            (1, _) => self.group(state, control),
            (2, None) => self.step(state, control, OperationKind::Rotate),
            (_, None) | (2, Some(_)) => self.begin(state, control),
            (3..=4, Some(running)) => self.end(running.origin.operation),
            (_, Some(running)) if running.kind == OperationKind::EnableRaft => self.group(state, control),
            (_, Some(running)) => self.step(state, control, running.kind),
        }
    }

    fn any_key(&self, control: &ControlState) -> Option<KeyId> {
        self.pick(&control.keys.iter().map(|(key, _)| key).collect::<Vec<_>>())
    }

    fn key_in(&self, control: &ControlState, wanted: impl Fn(KeyState) -> bool) -> KeyId {
        let rows = control.keys.iter().filter(|(_, row)| wanted(row.state));
        let fitting = self.pick(&rows.map(|(key, _)| key).collect::<Vec<_>>());
        let other = key(1 + self.below(30) as u32);
        if self.one_in(10) { other } else { fitting.unwrap_or(other) }
    }

    fn register(&self, control: &ControlState) -> Command {
        let key = self.any_key(control).filter(|_| !self.one_in(20)).unwrap_or(key(99));
        Command::RegisterWriter(WriterRegistryRow { key, writer: self.writer() })
    }

    /// Chooses from few nodes, epochs and tokens, so that registrations conflict. Two nodes have the same short id.
    fn writer(&self) -> EncryptionWriter {
        let node = FullNodeId::from_u64([0x1_0001, 0x2_0001, 0x1_0002, 0x1_0003][self.below(4) as usize]);
        let (epoch, token) = (self.below(5) as u16, self.below(3));
        EncryptionWriter { node: node.unwrap(), epoch: LocalEpoch::new(epoch), token: LoadToken::new(token) }
    }

    fn group(&self, state: &GroupState, control: &ControlState) -> Command {
        let change = if self.one_in(3) {
            GroupChange::EnableRaft { membership: self.membership(state) }
        } else {
            let one = self.key_in(control, |state| matches!(state, KeyState::Closed { .. }));
            GroupChange::RaiseFloor { keys: KeyIdSet::new([one].into()).unwrap() }
        };
        let running = control.running.as_ref().map(|running| running.origin.operation);
        let operation = running.filter(|_| !self.one_in(4)).unwrap_or(operation(self.now_ms, 0));
        Command::Group(GroupCommand { origin: origin(operation, self.now_ms), change })
    }

    fn job(&mut self, state: &GroupState, control: &ControlState) -> Command {
        let rate = ByteRate::from_u64(self.below(3));
        let change = match self.below(8) {
            0..=2 => JobChange::StartRewrite { rate },
            3 => JobChange::Pause,
            4 => JobChange::Resume,
            5 => JobChange::SetRate { rate },
            6 => JobChange::Cancel,
            _ => JobChange::Finish {
                log_encrypted: self.one_in(2),
                membership: self.membership(state),
                under: self.key_in(control, |state| state == KeyState::Active),
            },
        };
        let known = control.job.as_ref().map(RewriteJob::id).filter(|_| !self.one_in(5));
        let id = known.unwrap_or(operation(self.now_ms, self.rng.u64() >> 2));
        Command::Job(JobCommand { origin: origin(id, self.now_ms), change })
    }

    fn begin(&mut self, state: &GroupState, control: &ControlState) -> Command {
        let fresh = operation(self.now_ms, self.rng.u64() >> 2);
        let old = self.pick(&self.operations).filter(|_| self.one_in(8));
        let operation = old.unwrap_or(fresh);
        self.operations.push(operation);
        let kind = match control.stage {
            EncryptionStage::Cleartext => self.pick(&OperationKind::ALL[..2]),
            _ if self.one_in(3) => self.pick(&OperationKind::ALL),
            _ => self.pick(&[OperationKind::Rotate, OperationKind::Close, OperationKind::Retire]),
        };
        let since = UnixMillis::new(self.now_ms);
        let deadline = since.saturating_add(5000);
        let membership = self.membership(state);
        let phase = OperationPhase::Begin { kind: kind.unwrap(), purpose: None, since, deadline, membership };
        Command::Operation(OperationCommand { origin: origin(operation, self.now_ms), phase })
    }

    fn end(&self, operation: OperationId) -> Command {
        let ending = match self.below(3) {
            0 => OperationEnd::Done { changed: true, first: LogIndex::new(1) },
            1 => refused("no"),
            _ => OperationEnd::DeadlinePassed,
        };
        let origin = origin(operation, self.now_ms);
        Command::Operation(OperationCommand { origin, phase: OperationPhase::End(ending) })
    }

    fn step(&self, state: &GroupState, control: &ControlState, kind: OperationKind) -> Command {
        let fitting: Vec<_> = StepKind::ALL.into_iter().filter(|tag| kind.allows(*tag)).collect();
        let tag = self.pick(&fitting).filter(|_| !self.one_in(10)).or(self.pick(&StepKind::ALL)).unwrap();
        let step = self.any_step(state, control, tag);
        let last = match tag {
            StepKind::Install | StepKind::Bootstrap => self.one_in(4),
            _ => !self.one_in(4),
        };
        let running = control.running.as_ref().map(|running| running.origin.operation);
        let operation = running.filter(|_| !self.one_in(10)).or(self.pick(&self.operations));
        let origin = origin(operation.unwrap_or(super::operation(1, 1)), self.now_ms);
        Command::Step(StepCommand { origin, last, step })
    }

    fn any_step(&self, state: &GroupState, control: &ControlState, tag: StepKind) -> OperationStep {
        let active = |purpose| control.keys.active(purpose).filter(|_| !self.one_in(10)).unwrap_or(key(7));
        let purpose = Purpose::ALL[self.below(2) as usize];
        let membership = self.membership(state);
        match tag {
            StepKind::Bootstrap => {
                let (storage, raft) = (self.new_key(), self.new_key());
                OperationStep::Bootstrap(Box::new(BootstrapStep { storage, raft, membership }))
            }
            StepKind::Install => {
                let (key, replaces) = (self.new_key(), active(purpose));
                OperationStep::Install(Box::new(InstallStep { purpose, key, replaces }))
            }
            StepKind::Rewrap => {
                let keys = control.keys.unretired().map(|(key, row)| RewrappedKey {
                    key,
                    commitment: row.commitment,
                    wrapping: wrapping("new"),
                });
                let left_out = usize::from(self.one_in(5));
                OperationStep::Rewrap(BoundedList::new(keys.skip(left_out).collect()).unwrap())
            }
            StepKind::Retire => {
                let key = self.key_in(control, |state| matches!(state, KeyState::Closed { .. }));
                let closed = match control.keys.get(key).map(|row| row.state) {
                    Some(KeyState::Closed { at }) if !self.one_in(10) => at,
                    _ => LogIndex::new(self.below(100)),
                };
                OperationStep::Retire(RetireStep { key, closed, membership })
            }
            StepKind::EnableStorage => OperationStep::EnableStorage { membership },
            StepKind::Activate => {
                let key = control.keys.installed(purpose).filter(|_| !self.one_in(10)).unwrap_or(key(5));
                OperationStep::Activate { key, replaces: active(purpose) }
            }
            StepKind::Close => {
                OperationStep::Close { key: self.key_in(control, |state| state == KeyState::Retiring) }
            }
        }
    }

    /// Chooses from few key ids, so that some ids are already in use.
    fn new_key(&self) -> NewKey {
        let id = key(1 + self.below(25) as u32);
        let commitment =
            if self.one_in(2) { commitment(id) } else { Commitment::new([self.below(250) as u8; 32]) };
        let cohort = Cohort::new((0..self.below(3)).map(|_| self.writer()).collect()).unwrap();
        NewKey { id, wrapping: wrapping("old"), commitment, created: UnixMillis::new(self.now_ms), cohort }
    }

    fn membership(&self, state: &GroupState) -> LogId {
        let effective = state.membership.unwrap();
        if self.one_in(15) { LogId::new(effective.term, LogIndex::new(self.below(9))) } else { effective }
    }
}

/// A part of the state that a test hides from the planner, in order to disable one rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HiddenState {
    Nothing,
    Registry,
    Membership,
    Running,
    History,
    Cutover,
    Floor,
    Stage,
    UsedKeys,
}

impl HiddenState {
    pub fn apply_to(self, state: &GroupState, command: &Command) -> GroupState {
        if self == HiddenState::Nothing {
            return state.clone();
        }
        let mut visible = state.clone();
        let control = Arc::make_mut(visible.control.as_mut().unwrap());
        match self {
            HiddenState::Nothing => {}
            HiddenState::Registry => control.writers = WriterRegistry::default(),
            HiddenState::History => control.history = OperationHistory::default(),
            HiddenState::Membership => visible.membership = named_membership(command).or(visible.membership),
            HiddenState::Running => control.running = None,
            HiddenState::Cutover => Arc::make_mut(&mut visible.raft).cutover = None,
            HiddenState::Floor => Arc::make_mut(&mut visible.raft).floor.clear(),
            HiddenState::Stage => {
                control.stage = control.stage.bootstrap().map_or(EncryptionStage::Cleartext, |bootstrap| {
                    EncryptionStage::Bootstrapped { bootstrap }
                });
            }
            HiddenState::UsedKeys => {
                let held = state.control.as_ref().unwrap().keys.unretired();
                control.keys = held.map(|(key, row)| (key, row.clone())).collect();
            }
        }
        visible
    }
}
