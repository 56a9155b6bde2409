//! A broken safety rule halts the member with an error, before a client sees its effect.

use super::*;
use crate::Error;

/// The rule that halts the leader while its write of a proposal hangs.
fn broken_rule(members: usize, fault: Option<DriverFault>) -> Option<&'static str> {
    let run = move || {
        let mut cluster = Cluster::start(Setup {
            members,
            policy: WritePolicy::ManyCores,
            has_async_writes: false,
            ..IDLE_MEMBER
        });
        scheduler::settle();
        cluster.history.is_network_paused.store(true, Ordering::Relaxed);
        plant_fault(fault.map(Fault::from));
        let gate = cluster.devices[0].lock().unwrap().gate.clone();
        let hung_disk = gate.lock();
        cluster.caller(0).propose(FIRST_ID, 5000, Route::Worker).unwrap();
        scheduler::settle();
        let events = cluster.history.events();
        assert!(events.responses.is_empty() && events.members[0].published.is_empty());
        assert_eq!(events.members[0].fail_stops, u32::from(fault.is_some()));
        drop((events, hung_disk));
        plant_fault(None);
        match cluster.drivers.remove(0).stop().err()? {
            Error::SafetyViolation { rule } => Some(rule),
            error => panic!("{error}"),
        }
    };
    scheduler::run(0, run).unwrap()
}

#[test]
fn an_uncommitted_entry_is_not_published() {
    assert_eq!(broken_rule(1, None), None);
    assert_eq!(
        broken_rule(1, Some(DriverFault::PublishesUncommitted)),
        Some("only committed entries are published")
    );
}

#[test]
fn a_member_with_peers_does_not_apply_early() {
    assert_eq!(broken_rule(3, None), None);
    assert_eq!(
        broken_rule(3, Some(DriverFault::AppliesEarlyWithPeers)),
        Some("only a sole member applies early")
    );
}
