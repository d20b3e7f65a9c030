//! Model checking of two procedures: the *cutover* from a plaintext log to an encrypted log, and a key rotation.
//!
//! The model assumes the guarantees of Raft, so there is only one log. A new leader has all committed entries. It may
//! also keep some of the previous leader's uncommitted entries, as a prefix of any length. The real [`plan`] function
//! checks and plans the entries. A leader bases its proposals on its applied state, which may be outdated.
//!
//! The checker explores all interleavings of a few writes, a leader change and the steps of the key lifecycle. These
//! steps enable encryption and rotate the key. Then they close the old key, add it to the *key floor* (the set of
//! rejected keys) and retire it.
//!
//! Each of the other tests disables one rule and checks that the model finds the resulting error.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use elastickv_fsm::*;
use elastickv_types::*;
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::support::{self, key};

const WRITES: usize = 2;
/// Number of leader changes.
const CHANGES: u8 = 1;
const STORAGE: u32 = 10;
const OLD: u32 = 11;
const NEW: u32 = 12;

const NO_FAULT: &str = "no replica fails";
const NO_CLEARTEXT: &str = "no cleartext writes after the cutover";
const AT_MOST_ONCE: &str = "acknowledged writes take effect exactly once";
const OLD_KEY_RETIRES: &str = "the old key can be retired";

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum ModelForm {
    Clear,
    Under(u32),
}

/// The steps of the key lifecycle, in the order in which the leader proposes them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum DriverStep {
    Begin(OperationKind),
    Bootstrap,
    Marker,
    EndCutover,
    Install,
    Activate,
    Close,
    Floor,
    Retire,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Entry {
    Blank,
    /// A user write. If `forced` is set, the proposer has ignored the rules for encrypting entries.
    Write {
        write: usize,
        ts: u64,
        forced: bool,
        form: ModelForm,
    },
    Step(DriverStep, ModelForm),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Progress {
    Waiting,
    InFlight,
    Acknowledged,
    /// The leader changed before the client got an answer.
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ClusterState {
    log: Vec<Entry>,
    /// Uncommitted entries of the leader.
    tail: Vec<Entry>,
    /// The index of the first entry that the current leader has appended.
    first: usize,
    applied: usize,
    /// The lowest applied index of all members. The applied index of the next leader can be this low.
    slowest_applied: usize,
    writes: [Progress; WRITES],
    changes: u8,
    forced: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ModelAction {
    Propose(usize),
    Force(usize, ModelForm),
    Advance,
    Commit,
    Apply,
    CatchUp,
    /// Another node becomes leader. It has applied `applied` entries and keeps `kept` uncommitted entries.
    Lead {
        applied: usize,
        kept: usize,
    },
}

/// The rules of the implementation. Some tests disable one of them.
#[derive(Clone, Copy, Debug)]
struct Rules {
    /// A leader proposes nothing before it has applied an entry of its own term.
    readiness: bool,
    /// After a leader has proposed the cutover marker, it encrypts its later entries. It does not wait until
    /// the marker is committed.
    marker: bool,
    /// A key is retired only after it was added to the key floor.
    floor: bool,
}

const ALL: Rules = Rules { readiness: true, marker: true, floor: true };

fn membership() -> LogId {
    LogId::new(Term::new(1), LogIndex::new(1))
}

fn command(state: &GroupState, driver_step: DriverStep) -> Command {
    let (membership, now) = (membership(), UnixMillis::new(1));
    // The ids are unique, since each kind of operation runs only once.
    let origin = |kind: OperationKind| support::origin(support::operation(1, kind as u64), now.get());
    let phase = |kind, phase| Command::Operation(OperationCommand { origin: origin(kind), phase });
    let group = |kind, change| Command::Group(GroupCommand { origin: origin(kind), change });
    let step = |kind, last, step| Command::Step(StepCommand { origin: origin(kind), last, step });
    let new_key = |raw| support::new_key(key(raw), Cohort::default(), now);
    match driver_step {
        DriverStep::Begin(kind) => {
            let purpose = (kind == OperationKind::Rotate).then_some(Purpose::Raft);
            let deadline = UnixMillis::new(1000);
            phase(kind, OperationPhase::Begin { kind, purpose, since: now, deadline, membership })
        }
        DriverStep::Bootstrap => {
            let bootstrap = BootstrapStep { storage: new_key(STORAGE), raft: new_key(OLD), membership };
            step(OperationKind::Bootstrap, true, OperationStep::Bootstrap(Box::new(bootstrap)))
        }
        DriverStep::Marker => group(OperationKind::EnableRaft, GroupChange::EnableRaft { membership }),
        DriverStep::EndCutover => {
            let ending = OperationEnd::Done { changed: true, first: state.raft.cutover.unwrap_or_default() };
            phase(OperationKind::EnableRaft, OperationPhase::End(ending))
        }
        DriverStep::Install => {
            let install = InstallStep { purpose: Purpose::Raft, key: new_key(NEW), replaces: key(OLD) };
            step(OperationKind::Rotate, false, OperationStep::Install(Box::new(install)))
        }
        DriverStep::Activate => {
            step(OperationKind::Rotate, true, OperationStep::Activate { key: key(NEW), replaces: key(OLD) })
        }
        DriverStep::Close => step(OperationKind::Close, true, OperationStep::Close { key: key(OLD) }),
        DriverStep::Floor => {
            let keys = KeyIdSet::new([key(OLD)].into()).unwrap();
            group(OperationKind::Close, GroupChange::RaiseFloor { keys })
        }
        DriverStep::Retire => {
            let closed = match key_state(state, OLD) {
                Some(KeyState::Closed { at }) => at,
                _ => LogIndex::default(),
            };
            let retire = RetireStep { key: key(OLD), closed, membership };
            step(OperationKind::Retire, true, OperationStep::Retire(retire))
        }
    }
}

fn key_state(state: &GroupState, raw: u32) -> Option<KeyState> {
    state.control.as_ref()?.keys.get(key(raw)).map(|row| row.state)
}

fn next_step(state: &GroupState, rules: Rules) -> Option<DriverStep> {
    let control = state.control.as_ref()?;
    let running = control.running.as_ref().map(|running| running.kind);
    Some(match (running, state.raft.cutover, key_state(state, NEW), key_state(state, OLD)?) {
        (None, None, _, _) => DriverStep::Begin(OperationKind::EnableRaft),
        (Some(OperationKind::EnableRaft), None, _, _) => DriverStep::Marker,
        (Some(OperationKind::EnableRaft), Some(_), _, _) => DriverStep::EndCutover,
        (None, Some(_), None, _) => DriverStep::Begin(OperationKind::Rotate),
        (Some(OperationKind::Rotate), _, None, _) => DriverStep::Install,
        (Some(OperationKind::Rotate), _, Some(KeyState::Installed), _) => DriverStep::Activate,
        (None, _, _, KeyState::Retiring) => DriverStep::Begin(OperationKind::Close),
        (Some(OperationKind::Close), _, _, KeyState::Retiring) => DriverStep::Close,
        (None, _, _, KeyState::Closed { .. }) if rules.floor && !state.raft.floor.contains_key(&key(OLD)) => {
            DriverStep::Floor
        }
        (None, _, _, KeyState::Closed { .. }) => DriverStep::Begin(OperationKind::Retire),
        (Some(OperationKind::Retire), _, _, KeyState::Closed { .. }) => DriverStep::Retire,
        _ => return None,
    })
}

fn write_command(write: usize, ts: u64) -> Command {
    let name = format!("k{write}");
    let mutations = [Mutation::Put { key: name.as_bytes(), value: b"v", expire_at: 0 }];
    let request_id = Some(RequestId::from_bytes([write as u8 + 1; 16]));
    let commit_ts = Timestamp::from_u64(ts);
    let write = Write { commit_ts, request_id, reads: None, mutations: Mutations::of(mutations).unwrap() };
    Command::WriteBatch(WriteBatch { bounds: TimestampBounds::default(), writes: Writes::of(&[write]) })
}

/// The result of applying a log. `effects` counts how many times each write took effect.
#[derive(Clone, Debug)]
struct Outcome {
    state: GroupState,
    /// The answer to the last entry.
    answer: CommandAnswer,
    effects: [u8; WRITES],
    faulty: bool,
}

thread_local! {
    /// Caches the outcome of each log. Each test has its own thread and uses only one set of rules.
    static OUTCOMES: RefCell<HashMap<Vec<Entry>, Rc<Outcome>>> = RefCell::default();
}

fn outcome(log: &[Entry], rules: Rules) -> Rc<Outcome> {
    if let Some(known) = OUTCOMES.with_borrow(|known| known.get(log).cloned()) {
        return known;
    }
    let computed = match log.split_last() {
        None => {
            let state = GroupState { membership: Some(membership()), ..GroupState::new(GroupId::CONTROL) };
            Outcome { state, answer: CommandAnswer::Nothing, effects: [0; WRITES], faulty: false }
        }
        Some((last, before)) => applied(&outcome(before, rules), before.len() as u64, *last, rules),
    };
    let computed = Rc::new(computed);
    OUTCOMES.with_borrow_mut(|known| known.insert(log.to_vec(), computed.clone()));
    computed
}

fn applied(before: &Outcome, at: u64, entry: Entry, rules: Rules) -> Outcome {
    let mut after = Outcome { answer: CommandAnswer::Nothing, ..before.clone() };
    let (command, encrypted) = match entry {
        Entry::Blank => return after,
        Entry::Write { write, ts, form, .. } => (write_command(write, ts), form),
        Entry::Step(driver_step, form) => (command(&after.state, driver_step), form),
    };
    let form = match encrypted {
        ModelForm::Clear => EntryForm::Clear,
        ModelForm::Under(raw) => EntryForm::Encrypted(key(raw)),
    };
    let header = EntryHeader { index: LogIndex::new(at), form };
    if let Err(wrong_form) = check_entry_header(&after.state.raft, PlanningRules::default(), header) {
        after.answer = CommandAnswer::WrongForm(wrong_form);
        return after;
    }
    // The entry has to be decrypted, so every replica must still have its key.
    if let ModelForm::Under(raw) = encrypted
        && key_state(&after.state, raw).is_none_or(KeyState::is_retired)
    {
        after.faulty = true;
        return after;
    }
    let mut state = after.state.clone();
    if !rules.floor && entry == Entry::Step(DriverStep::Retire, encrypted) {
        std::sync::Arc::make_mut(&mut state.raft).floor.insert(key(OLD), LogIndex::new(at));
    }
    let decision = plan(&state, &NoCommittedData, PlanningRules::default(), header, command).unwrap();
    let mut touched = BTreeSet::new();
    for action in &decision.actions {
        after.state.perform(action, &mut touched);
    }
    if let (Entry::Write { write, .. }, CommandAnswer::Writes(answers)) = (entry, &decision.answer)
        && answers.iter().all(Result::is_ok)
    {
        after.effects[write] += 1;
    }
    after.answer = decision.answer;
    after
}

#[derive(Clone, Debug)]
struct Cluster(Rules);

impl Cluster {
    fn leader_outcome(&self, cluster: &ClusterState) -> Rc<Outcome> {
        outcome(&cluster.log[..cluster.applied], self.0)
    }

    /// Decides whether the leader encrypts the command, and with which key.
    fn form(&self, cluster: &ClusterState, command: &Command) -> ModelForm {
        let state = &self.leader_outcome(cluster).state;
        let own_marker = |entry: &Entry| matches!(entry, Entry::Step(DriverStep::Marker, _));
        let marker_pending = self.0.marker && unapplied_own_entries(cluster).any(|entry| own_marker(&entry));
        if is_always_clear(command) || (state.raft.cutover.is_none() && !marker_pending) {
            return ModelForm::Clear;
        }
        let keys = state.control.as_ref().map(|control| &control.keys);
        ModelForm::Under(keys.and_then(|keys| keys.active(Purpose::Raft)).unwrap().get())
    }

    fn next_proposal(&self, cluster: &ClusterState) -> Option<DriverStep> {
        let state = &self.leader_outcome(cluster).state;
        let step = next_step(state, self.0)?;
        let pending = unapplied_own_entries(cluster)
            .any(|entry| matches!(entry, Entry::Step(found, _) if found == step));
        // Before the old key is retired, every member must have applied all entries that use this key.
        let blocked = step == DriverStep::Retire && cluster.slowest_applied <= last_entry_with_old_key(state);
        (!pending && !blocked).then_some(step)
    }
}

/// The entries that the leader has proposed but has not applied yet.
fn unapplied_own_entries(cluster: &ClusterState) -> impl Iterator<Item = Entry> {
    let log = cluster.log.iter().skip(cluster.applied.max(cluster.first));
    let tail = cluster.tail.iter().skip(cluster.first.saturating_sub(cluster.log.len()));
    log.chain(tail).copied()
}

fn last_entry_with_old_key(state: &GroupState) -> usize {
    state.raft.last_encrypted.get(&key(OLD)).map_or(0, |last| last.get() as usize)
}

fn append_write(cluster: &mut ClusterState, write: usize, form: ModelForm, forced: bool) {
    let ts = (cluster.log.len() + cluster.tail.len()) as u64 + 1;
    cluster.tail.push(Entry::Write { write, ts, forced, form });
    cluster.writes[write] = Progress::InFlight;
    cluster.forced |= forced;
}

/// Records the answer that the proposer of a write gets.
fn answer(cluster: &mut ClusterState, entry: Entry, outcome: &Outcome) {
    let Entry::Write { write, .. } = entry else { return };
    let progress = &mut cluster.writes[write];
    if *progress == Progress::InFlight {
        *progress = match &outcome.answer {
            CommandAnswer::Writes(answers) if answers.iter().all(Result::is_ok) => Progress::Acknowledged,
            _ => Progress::Waiting,
        };
    }
}

impl Model for Cluster {
    type State = ClusterState;
    type Action = ModelAction;

    fn init_states(&self) -> Vec<ClusterState> {
        let prelude = [DriverStep::Begin(OperationKind::Bootstrap), DriverStep::Bootstrap]
            .map(|step| Entry::Step(step, ModelForm::Clear));
        let log = [&[Entry::Blank], &prelude[..]].concat();
        vec![ClusterState {
            applied: log.len(),
            slowest_applied: log.len(),
            log,
            tail: Vec::new(),
            first: 0,
            writes: [Progress::Waiting; WRITES],
            changes: 0,
            forced: false,
        }]
    }

    fn actions(&self, cluster: &ClusterState, actions: &mut Vec<ModelAction>) {
        let waiting = (0..WRITES).filter(|write| cluster.writes[*write] == Progress::Waiting);
        if !self.0.readiness || cluster.applied > cluster.first {
            // The writes are interchangeable, so the model proposes only the first waiting write.
            let next = waiting.min().filter(|_| cluster.tail.len() < 3);
            if let Some(write) = next {
                actions.push(ModelAction::Propose(write));
                if !cluster.forced {
                    let forms = [ModelForm::Clear, ModelForm::Under(OLD)];
                    actions.extend(forms.map(|form| ModelAction::Force(write, form)));
                }
            }
            actions.extend(self.next_proposal(cluster).map(|_| ModelAction::Advance));
        }
        if !cluster.tail.is_empty() {
            actions.push(ModelAction::Commit);
        }
        if cluster.applied < cluster.log.len() {
            actions.push(ModelAction::Apply);
        }
        let state = &self.leader_outcome(cluster).state;
        let retires = next_step(state, self.0) == Some(DriverStep::Retire);
        if retires && cluster.slowest_applied <= last_entry_with_old_key(state) {
            actions.push(ModelAction::CatchUp);
        }
        if cluster.changes < CHANGES {
            let changes = (cluster.slowest_applied..=cluster.log.len()).flat_map(|applied| {
                (0..=cluster.tail.len()).map(move |kept| ModelAction::Lead { applied, kept })
            });
            actions.extend(changes);
        }
    }

    fn next_state(&self, before: &ClusterState, act: ModelAction) -> Option<ClusterState> {
        let mut cluster = before.clone();
        match act {
            ModelAction::Propose(write) => {
                let form = self.form(&cluster, &write_command(write, 0));
                append_write(&mut cluster, write, form, false);
            }
            ModelAction::Force(write, form) => append_write(&mut cluster, write, form, true),
            ModelAction::Advance => {
                let step = self.next_proposal(&cluster)?;
                let form = self.form(&cluster, &command(&self.leader_outcome(&cluster).state, step));
                cluster.tail.push(Entry::Step(step, form));
            }
            ModelAction::Commit => cluster.log.push(cluster.tail.remove(0)),
            ModelAction::Apply => {
                let at = cluster.applied;
                cluster.applied += 1;
                answer(&mut cluster, before.log[at], &outcome(&before.log[..=at], self.0));
            }
            ModelAction::CatchUp => {
                cluster.slowest_applied = last_entry_with_old_key(&self.leader_outcome(&cluster).state) + 1;
            }
            ModelAction::Lead { applied, kept } => {
                cluster.tail.truncate(kept);
                // Clients of the old leader get no answer.
                for write in &mut cluster.writes {
                    if *write == Progress::InFlight {
                        *write = Progress::Unknown;
                    }
                }
                cluster.first = cluster.log.len() + cluster.tail.len();
                cluster.tail.push(Entry::Blank);
                cluster.applied = applied;
                cluster.changes += 1;
            }
        }
        Some(cluster)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_FAULT, |model: &Cluster, cluster: &ClusterState| {
                !outcome(&cluster.log, model.0).faulty
            }),
            Property::always(NO_CLEARTEXT, |model: &Cluster, cluster: &ClusterState| {
                let cutover = outcome(&cluster.log, model.0).state.raft.cutover;
                let clear = |entry: &Entry| {
                    matches!(entry, Entry::Write { form: ModelForm::Clear, forced: false, .. })
                };
                cutover.is_none_or(|cutover| !cluster.log[cutover.get() as usize..].iter().any(clear))
            }),
            Property::always(AT_MOST_ONCE, |model: &Cluster, cluster: &ClusterState| {
                let effects = outcome(&cluster.log, model.0).effects;
                cluster.writes.iter().zip(effects).all(|(progress, effects)| match progress {
                    Progress::Acknowledged => effects == 1,
                    Progress::Waiting => effects == 0,
                    Progress::InFlight | Progress::Unknown => effects <= 1,
                })
            }),
            Property::sometimes(OLD_KEY_RETIRES, |model: &Cluster, cluster: &ClusterState| {
                key_state(&outcome(&cluster.log, model.0).state, OLD).is_some_and(KeyState::is_retired)
            }),
        ]
    }
}

fn explore(rules: Rules, until: HasDiscoveries) -> impl Checker<Cluster> {
    let checker = Cluster(rules).checker().threads(2).finish_when(until).spawn_bfs().join();
    println!("{rules:?}: {} states, {} of them unique", checker.state_count(), checker.unique_state_count());
    checker
}

#[test]
#[ignore = "release: slow"]
fn no_interleaving_causes_a_plaintext_leak_a_lost_write_or_a_fault() {
    explore(ALL, HasDiscoveries::AnyFailures).assert_properties();
}

fn assert_violates(rules: Rules, property: &'static str) {
    let found = explore(rules, HasDiscoveries::AnyOf([property].into()));
    let trace = found.discovery(property).unwrap_or_else(|| panic!("no counterexample for: {property}"));
    println!("counterexample for {property:?}: {:?}", trace.into_actions());
}

#[test]
fn control_without_the_readiness_wait_plaintext_is_logged_after_the_cutover() {
    assert_violates(Rules { readiness: false, ..ALL }, NO_CLEARTEXT);
}

#[test]
fn control_without_the_marker_rule_plaintext_is_logged_after_the_cutover() {
    assert_violates(Rules { marker: false, ..ALL }, NO_CLEARTEXT);
}

#[test]
fn control_without_a_key_floor_an_entry_with_an_old_key_stops_replicas() {
    assert_violates(Rules { floor: false, ..ALL }, NO_FAULT);
}
