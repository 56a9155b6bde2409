//! Storage that fails, and storage that reports writes it has not done. `src/driver/tests` checks how the driver's
//! threads stop after a failure.

use std::sync::Arc;

use bytes::Bytes;
use harness::fake_disk::{Disk, Fault};
use replication::witness::FORCED_REMOVAL;
use replication::{
    Bootstrap, Config, Entry, EntryKind, Error, InitialMember, LogOpener, MembershipKind, Message,
    SpaceEffect,
};

use crate::member::Member;
use crate::peers::{append, entry};
use crate::support::{Callers, Recorder, fake_disk_config};

/// Cuts the power, and checks that the log has every acknowledged proposal.
fn check_nothing_lost(disk: &Disk, acknowledged: &[Vec<u8>]) -> Result<(), String> {
    let io = Arc::new(Disk::new(disk.durable_image()));
    let restarted = Member::try_open(&fake_disk_config(2), io, Recorder::default());
    let applied = restarted.map_err(|error| error.to_string())?.proposals();
    let lost = acknowledged.iter().filter(|data| !applied.iter().any(|found| found == *data)).count();
    if lost == 0 { Ok(()) } else { Err(format!("{lost} proposals are acknowledged and lost")) }
}

/// Two of three are large enough to be applied early.
fn proposal(number: u8) -> Vec<u8> {
    vec![number; if number.is_multiple_of(3) { 8 } else { 5000 }]
}

#[test]
fn a_storage_failure_at_any_operation_stops_everything_and_loses_nothing() {
    let mut failed_at_start = 0;
    let mut failed_later = 0;
    // The later runs get past the end of the first segment.
    for operation in (0..10).chain((10..130).step_by(harness::test_size::sized(7, 1))) {
        let disk = Disk::default();
        disk.stop_at(operation, Fault::Eio);
        let mut state = Recorder::default();
        state.applies_early = operation % 2 == 0;
        state.is_attached = operation % 3 == 0;
        let Ok(mut member) = Member::try_open(&fake_disk_config(1), Arc::new(disk.clone()), state) else {
            failed_at_start += 1;
            check_nothing_lost(&disk, &[]).unwrap();
            continue;
        };
        let callers = Callers::new();
        let mut acknowledged = Vec::new();
        let error = (0..=u8::MAX).map(proposal).find_map(|data| {
            member.stepper.proposer.propose(&data[..], callers.ticket(0), SpaceEffect::Needs).unwrap();
            let error = member.run_with_early_apply().err();
            if error.is_none() {
                callers.applied();
                acknowledged.push(data);
            }
            error
        });
        failed_later += 1;
        let error = error.expect("the failure is reported").to_string();
        assert!(error.contains("os error 5"), "operation {operation}: {error}");
        drop(member);
        assert!(
            callers.responses.try_recv().is_err(),
            "the proposal whose write has failed gets no response"
        );
        check_nothing_lost(&disk, &acknowledged).unwrap_or_else(|why| panic!("operation {operation}: {why}"));
    }
    assert!(failed_at_start > 2 && failed_later > 10, "{failed_at_start} at start, {failed_later} later");
}

/// The canary for the test above: it must detect acknowledgments of writes that are not durable.
#[test]
fn detects_a_disk_that_acknowledges_before_it_writes() {
    for lies in [false, true] {
        let disk = Disk::default();
        let mut member = Member::open(&fake_disk_config(1), Arc::new(disk.clone()), Recorder::default());
        let proposals: Vec<_> = (0..20).map(proposal).collect();
        for (number, data) in proposals.iter().enumerate() {
            if lies && number == 10 {
                disk.set_hook(|_| Some(Fault::Ignored));
            }
            member.put(data, SpaceEffect::Needs).unwrap();
        }
        let checked = check_nothing_lost(&disk, &proposals);
        assert_eq!(checked.is_err(), lies, "{checked:?}");
    }
}

/// A forced cluster writes the entries after the member's own removal again. Here they exceed a segment.
#[test]
fn a_power_cut_during_a_forced_start_keeps_the_entries_after_the_own_removal() {
    let mut config = fake_disk_config(1);
    config.identity.member_id = 1;
    config.bootstrap =
        Bootstrap::New((1..=3).map(|id| InitialMember { id, context: Bytes::new() }).collect());
    let forced = Config { force_new_cluster: Some(Bytes::new()), ..config.clone() };
    let open = |config, disk: &Disk| Member::try_open(config, Arc::new(disk.clone()), Recorder::default());

    let before = Disk::default();
    let mut member = open(&config, &before).unwrap();
    // etcd's `ConfChange` with the ID 9, which removes member 1.
    let data = Bytes::from_static(&[8, 9, 16, 1, 24, 1]);
    let removal = Entry { index: 4, term: 2, kind: EntryKind::Membership, data };
    member.step_with([Message { entries: vec![removal], ..append(4) }]);
    let proposals: Vec<_> = (0..5).map(|number| Bytes::from(vec![number + 1; 70 << 10])).collect();
    for (index, data) in (5..).zip(&proposals) {
        member.step_with([Message { entries: entry(index, 2, data.clone()), ..append(index) }]);
    }
    drop(member);

    for operation in 0.. {
        let disk = Disk::new(before.durable_image());
        disk.stop_at(operation, Fault::Eio);
        let error = open(&forced, &disk).err();
        let applied = open(&forced, &disk.power_cut(operation)).unwrap().proposals();
        assert!(applied == proposals, "operation {operation}: {} proposals are left", applied.len());
        if disk.failed().is_none() {
            assert!(error.is_none() && operation > 2, "operation {operation}: {error:?}");
            break;
        }
    }
}

/// Cuts the power at each operation of a learner's forced start, and forces it again. Returns how often each run has
/// recorded the loss.
fn force_a_learner_with_power_cuts() -> Vec<usize> {
    let mut config = fake_disk_config(1);
    config.identity.member_id = 1;
    config.bootstrap =
        Bootstrap::New((2..=4).map(|id| InitialMember { id, context: Bytes::new() }).collect());
    let before = Disk::default();
    // etcd's `ConfChange` with the ID 9, which adds member 1 as a learner.
    let data = Bytes::from_static(&[8, 9, 16, 3, 24, 1]);
    let entries = vec![Entry { index: 4, term: 2, kind: EntryKind::Membership, data }];
    Member::open(&config, Arc::new(before.clone()), Recorder::default())
        .step_with([Message { entries, ..append(4) }]);

    config.force_new_cluster = Some(Bytes::new());
    let force = |disk: &Disk| -> Result<usize, Error> {
        let (mut state, journal) = Recorder::new();
        let log = LogOpener::begin(&config, Arc::new(disk.clone()), state.at)?.replay(&mut state)?;
        let mut committed = log.membership_changes(0)?.into_iter().filter(|logged| logged.is_committed);
        let is_promoted = committed
            .any(|logged| (logged.change.kind, logged.change.member_id) == (MembershipKind::AddVoter, 1));
        let config = Config { revision_after_forcing: (!is_promoted).then_some(100), ..config.clone() };
        Member::with_log(&config, log, state, None)?;
        Ok(journal
            .lock()
            .unwrap()
            .changes
            .iter()
            .filter(|(_, change)| change.context == FORCED_REMOVAL)
            .count())
    };
    let mut counts = Vec::new();
    loop {
        let disk = Disk::new(before.durable_image());
        let operation = counts.len() as u64;
        disk.stop_at(operation, Fault::Eio);
        let _ = force(&disk);
        counts.push(force(&disk.power_cut(operation)).unwrap());
        if disk.failed().is_none() {
            return counts;
        }
    }
}

#[test]
fn a_forced_learner_records_the_loss_once_after_any_power_cut() {
    let counts = force_a_learner_with_power_cuts();
    assert!(counts.len() > 2 && counts.iter().all(|count| *count == 1), "{counts:?}");
}
