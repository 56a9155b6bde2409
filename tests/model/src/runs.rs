//! Single runs that show that the instances with a witness reach the states for which they exist.

use stateright::Model;

use crate::instances::{A, B, C, W, follower_replacement, pair};
use crate::replication::{Delivery, Operation, Replication, State, Step, WitnessStep};

const GO_ALONE: Step = Step::Witness(WitnessStep::Request(Operation::GoAlone, Delivery::Immediate));
const RETURN: Step = Step::Witness(WitnessStep::Request(Operation::Return, Delivery::Immediate));

fn elect(votes: u8) -> Step {
    Step::Elect { after_fence: false, votes }
}

fn run(model: &Replication, mut state: State, id: usize, steps: &[Step]) -> State {
    for step in steps {
        let mut actions = Vec::new();
        model.actions(&state, &mut actions);
        assert!(actions.contains(&(id, *step)), "member {id} is not offered {step:?}");
        state =
            model.next_state(&state, (id, *step)).unwrap_or_else(|| panic!("member {id} cannot {step:?}"));
    }
    state
}

#[test]
fn a_leader_that_is_alone_transfers_its_leadership() {
    let model = pair();
    let state = run(&model, model.init_states()[0], 0, &[GO_ALONE, Step::Append, Step::Commit(2)]);
    let state = run(&model, state, 1, &[Step::Receive { slot: 0, len: 2 }]);
    assert_eq!(model.next_state(&state, (1, elect(B | W))), None);
    let state = run(&model, state, 1, &[elect(A | B), GO_ALONE, Step::Commit(3)]);
    assert_eq!((state.is_follower(0), state.applied_entries()), (true, 3));
}

#[test]
fn the_replacement_of_a_member_takes_over() {
    let model = follower_replacement();
    let mut state = run(&model, model.init_states()[0], 0, &[GO_ALONE]);
    for index in [2, 3] {
        state = run(&model, state, 0, &[Step::AppendChange, Step::Commit(index), Step::ApplyChange]);
    }
    state = run(&model, state, 2, &[Step::Receive { slot: 0, len: 3 }, Step::Commit(3)]);
    state = run(&model, state, 2, &[Step::ApplyChange, Step::ApplyChange]);
    state = run(&model, state, 0, &[Step::Witness(WitnessStep::StopAcknowledging), RETURN]);
    state = run(&model, state, 2, &[elect(C | W), GO_ALONE, Step::Commit(4)]);
    assert_eq!(state.applied_entries(), 4);
}
