//! Tests that the sidecar has room for the largest key table that the cluster accepts.
//!
//! If a table did not fit, all replicas would stop permanently at the same log entry.

use elastickv_fsm::{
    ActorName, BootstrapStep, Cohort, Command, CommandAnswer, CommandOrigin, EntryForm, EntryHeader,
    GroupState, InstallStep, KeyWrapping, MAX_KEY_CREATION_TIME, NewKey, NoCommittedData, OperationCommand,
    OperationKind, OperationPhase, OperationStep, PlanningRules, ReasonText, Rejection, StepCommand,
    UnixMillis, plan,
};
use proptest::prelude::*;

use super::*;

/// The state of a control group, and the next index of its log.
struct Control {
    state: GroupState,
    next: u64,
}

impl Control {
    fn new() -> Self {
        let membership = Some(LogId::new(Term::new(1), index(1)));
        Self { state: GroupState { membership, ..GroupState::new(GroupId::CONTROL) }, next: 2 }
    }

    fn apply(&mut self, command: Command) -> Result<(), Rejection> {
        let header = EntryHeader { index: index(self.next), form: EntryForm::Clear };
        self.next += 1;
        let decision =
            plan(&self.state, &NoCommittedData, PlanningRules::default(), header, command).unwrap();
        decision.actions.iter().for_each(|action| self.state.perform(action, &mut BTreeSet::new()));
        match decision.answer {
            CommandAnswer::Done(done) => done.map(drop),
            other => panic!("{other:?}"),
        }
    }

    /// Runs one operation. Its first step may be rejected.
    fn operation(&mut self, kind: OperationKind, steps: Vec<OperationStep>) -> Result<(), Rejection> {
        let at = UnixMillis::new(self.next * 1000);
        let mut id = [0; 16];
        id[..6].copy_from_slice(&at.get().to_be_bytes()[2..]);
        (id[6], id[8]) = (0x70, 0x80);
        let (actor, reason) = (ActorName::truncated("ops"), ReasonText::truncated("why"));
        let origin = CommandOrigin { operation: OperationId::from_bytes(id), actor, reason, at };
        let (deadline, membership) = (at.saturating_add(60_000), self.state.membership.unwrap());
        let phase = OperationPhase::Begin { kind, purpose: None, since: at, deadline, membership };
        self.apply(Command::Operation(OperationCommand { origin: origin.clone(), phase })).unwrap();
        let count = steps.len();
        steps.into_iter().enumerate().try_for_each(|(position, step)| {
            let last = position + 1 == count;
            self.apply(Command::Step(StepCommand { origin: origin.clone(), last, step }))
        })
    }

    fn bootstrap(&mut self, storage: NewKey, raft: NewKey) -> Result<(), Rejection> {
        let membership = self.state.membership.unwrap();
        let bootstrap = OperationStep::Bootstrap(Box::new(BootstrapStep { storage, raft, membership }));
        self.operation(OperationKind::Bootstrap, vec![bootstrap])
    }

    fn rotate(&mut self, new: NewKey) -> Result<(), Rejection> {
        let purpose = Purpose::Storage;
        let (key, replaces) = (new.id, self.state.control.as_ref().unwrap().keys.active(purpose).unwrap());
        let install = OperationStep::Install(Box::new(InstallStep { purpose, key: new, replaces }));
        self.operation(OperationKind::Rotate, vec![install, OperationStep::Activate { key, replaces }])
    }

    /// The key table that nodes record.
    fn table(&self) -> KeyTable {
        let control = self.state.control.as_deref().unwrap();
        let keys = control.keys.unretired().map(|(id, row)| {
            let wrapping = row.wrapping.as_ref().unwrap();
            let created = i64::try_from(row.created_at.get()).unwrap();
            let entry = KeyTableEntry {
                purpose: row.purpose,
                state: serde_json::from_value(row.state.as_str().into()).unwrap(),
                index: row.created,
                created: jiff::Timestamp::from_millisecond(created).unwrap(),
                wrapped: wrapping.wrapped().clone(),
                commitment: row.commitment,
                kek: wrapping.kek().clone(),
                registered: None,
            };
            (id, entry)
        });
        let last = index(u64::MAX);
        KeyTable { index: last, storage_cutover: Some(last), keys: keys.collect(), ..table(token(1)) }
    }
}

fn new_key(id: u32, wrapping: KeyWrapping, created: UnixMillis) -> NewKey {
    let commitment = Commitment::new([0xdd; 32]);
    NewKey { id: key(id), wrapping, commitment, created, cohort: Cohort::default() }
}

/// Returns a wrapped key of the maximum size. Its labels have the longest possible JSON form.
fn largest_wrapping() -> KeyWrapping {
    let longest = (1..).map_while(|len| WrappedKey::new(Bytes::from(vec![0xff; len]))).last().unwrap();
    let label = || "\"".repeat(KeyWrapping::MAX_LABEL_LEN);
    KeyWrapping::new(longest, KekLabel { provider: label(), key: label(), version: label() }).unwrap()
}

/// Checks that the sidecar can be saved and loaded. Returns the size of the file.
fn save_and_load(sidecar: Sidecar) -> usize {
    let (files, node) = new_node();
    node.file().save(None, sidecar.clone()).unwrap();
    assert_eq!(node.sidecar(), sidecar);
    files.get(&node.sidecar_path()).unwrap().len()
}

#[test]
fn the_largest_allowed_key_table_fits_into_the_sidecar() {
    let wrapping = largest_wrapping();
    let key_of = |id| new_key(id, wrapping.clone(), MAX_KEY_CREATION_TIME);
    let mut control = Control::new();
    control.bootstrap(key_of(u32::MAX), key_of(u32::MAX - 1)).unwrap();
    let refused = (2..10_000).find_map(|id| control.rotate(key_of(u32::MAX - id)).err()).unwrap();
    assert!(matches!(refused, Rejection::TooManyKeys { .. }), "{refused}");
    let load = LoadMark::Starting { token: token(u64::MAX), previous: Some(token(u64::MAX)) };
    let mut sidecar = control.table().to_sidecar(load);
    let groups = (0..MAX_GROUPS as u64).map(|group| GroupId::from_u64(u64::MAX - group).unwrap());
    sidecar.raft_cutovers = groups.map(|group| (group, index(u64::MAX))).collect();
    let bytes = save_and_load(sidecar);
    assert!(bytes < 3 << 20, "{bytes} bytes leave no headroom");
}

proptest! {
    #![proptest_config(cases(200, 20_000))]

    /// For any creation time, either the control group rejects the key, or the key can be written to the sidecar.
    #[test]
    fn every_accepted_creation_time_can_be_recorded(
        created in prop_oneof![
            any::<u64>(),
            (0..1000_u64).prop_map(|off| MAX_KEY_CREATION_TIME.get() - 500 + off),
            (0..(1_u64 << 50)),
        ],
    ) {
        let mut control = Control::new();
        let of = |id| new_key(id, largest_wrapping(), UnixMillis::new(created));
        match control.bootstrap(of(1), of(2)) {
            Err(rejection) => prop_assert!(matches!(rejection, Rejection::CreatedTooLate { .. }), "{rejection}"),
            Ok(()) => {
                save_and_load(control.table().to_sidecar(settled(1)));
            }
        }
    }
}
