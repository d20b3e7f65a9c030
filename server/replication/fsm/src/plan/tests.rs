use elastickv_types::{GroupId, Purpose};

use crate::state::CompletedSteps;
use crate::tests::fixtures::*;
use crate::*;

/// If a replica stored an operation with too many steps, it would fail to load the operation later.
#[test]
fn an_operation_ends_when_it_has_too_many_steps() {
    let kind = OperationKind::Close;
    let close_after = |steps: usize| {
        let tag = |id| StepId { kind: StepKind::Close, purpose: None, key: Some(key(id as u32)) };
        let steps = CompletedSteps::new((2..steps + 2).map(|id| (tag(id), unchanged())).collect()).unwrap();
        let (since, deadline) = (origin(7).at, origin(7).at.saturating_add(1));
        let running =
            RunningOperation { origin: origin(7), purpose: None, kind, since, deadline, begun: at(1), steps };
        let row = key_row(Purpose::Storage, KeyState::Closed { at: at(3) }, 1);
        let (mut state, mut touched) = (GroupState::new(GroupId::CONTROL), Default::default());
        state.perform(&PlannedAction::SetRunning(Some(Box::new(running))), &mut touched);
        state.perform(&PlannedAction::PutKey { key: key(1), row }, &mut touched);
        let step = StepCommand { origin: origin(7), last: false, step: OperationStep::Close { key: key(1) } };
        let header = EntryHeader { index: at(9), form: EntryForm::Clear };
        plan(&state, &NoCommittedData, PlanningRules::default(), header, Command::Step(step)).unwrap().answer
    };
    let known = ChangeResult { changed: false, first: at(3), key: Some(key(1)) };
    assert_eq!(close_after(CompletedSteps::MAX_LEN - 1), CommandAnswer::Done(Ok(known)));
    let rejection = Rejection::StepNotOfOperation { kind };
    assert_eq!(close_after(CompletedSteps::MAX_LEN), CommandAnswer::Done(Err(rejection)));
}
