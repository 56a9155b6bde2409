//! Proposals applied while their entry is still being written: no response is sent until it is durable.

use std::sync::Arc;

use harness::fake_disk::{Disk, Fault};
use replication::{Error, LogWrite, SpaceEffect};

use crate::member::Member;
use crate::support::{self, Callers, Recorder};

/// Large enough to be applied early.
const LARGE: &[u8] = &[b'h'; 5000];

fn start(disk: &Disk) -> Member {
    let mut state = Recorder::default();
    state.applies_early = true;
    Member::open(&support::fake_disk_config(1), Arc::new(disk.clone()), state)
}

/// Starts the proposal's write, and gives the apply stage a turn. Checks that nothing is published.
fn start_write(member: &mut Member, callers: &Callers, data: &[u8]) -> LogWrite {
    let published = published_batches(member);
    member.stepper.proposer.propose(data, callers.ticket(0), SpaceEffect::Needs).unwrap();
    member.stepper.step_raft().unwrap();
    let write = member.stepper.start_write().unwrap().expect("the entry is written");
    member.stepper.step_apply().unwrap();
    member.stepper.step_raft().unwrap();
    assert_eq!(published_batches(member), published);
    assert!(callers.responses.try_recv().is_err());
    write
}

fn published_batches(member: &mut Member) -> usize {
    member.stepper.state().journal.lock().unwrap().progress.len()
}

#[test]
fn only_a_large_proposal_without_visible_effects_is_applied_early_and_each_waits_for_its_write() {
    let visible = [support::VISIBLE, LARGE].concat();
    for (data, is_early) in [(LARGE, true), (&visible[..], false), (b"small", false)] {
        let mut member = start(&Disk::default());
        let callers = Callers::new();
        let mut write = start_write(&mut member, &callers, data);
        assert_eq!(member.proposals().len(), usize::from(is_early));
        write.run();
        member.stepper.finish_write(write).unwrap();
        member.run_until_idle().unwrap();
        callers.applied();
        assert_eq!(member.proposals(), [data], "it is applied once");
    }
}

#[test]
fn a_write_that_fails_after_its_entry_was_applied_is_an_error() {
    let disk = Disk::default();
    let mut member = start(&disk);
    let callers = Callers::new();
    let mut write = start_write(&mut member, &callers, LARGE);
    assert_eq!(member.proposals(), [LARGE]);
    disk.fail_at(0, Fault::Eio);
    write.run();
    let error = member.stepper.finish_write(write).unwrap_err();
    assert!(matches!(error, Error::Wal(_)), "{error}");
}
