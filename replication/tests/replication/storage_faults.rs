//! Storage that fails, and storage that reports writes it has not done.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use fake_disk::{Hooked, Operation, Outcome};
use replication::{Config, NoPeers, RejectReason, SpaceEffect};

use crate::support::{self, Callers, Recorder, Response, TIMEOUT, config};

/// Real files on which every modification fails after the first `operations`.
fn failing_after(operations: i64) -> Hooked {
    let left = AtomicI64::new(operations);
    Hooked::new(move |operation| match operation {
        Operation::List | Operation::Open(_) | Operation::Read | Operation::Remove => Ok(()),
        _ if left.fetch_sub(1, Ordering::Relaxed) > 0 => Ok(()),
        _ => Err(io::Error::from_raw_os_error(5)),
    })
}

fn quiet_config(dir: &Path, seed: u64) -> Config {
    let mut config = config(dir, seed);
    // No background I/O, so that a fault always hits the same operation.
    config.wal.upkeep = wal::Maintenance::Inline;
    config.tick = Duration::from_secs(3600);
    config
}

/// Reopens the log and checks that it has every acknowledged proposal.
fn check_nothing_lost(dir: &Path, acknowledged: &HashSet<u64>) -> Result<(), String> {
    let (state, journal) = Recorder::new();
    let driver = support::start(quiet_config(dir, 999), state).map_err(|error| error.to_string())?;
    driver.stop().map_err(|error| error.to_string())?;
    let journal = journal.lock().unwrap();
    let applied: HashSet<u64> =
        journal.applied.iter().map(|(_, data)| u64::from_le_bytes(data[..8].try_into().unwrap())).collect();
    let lost: Vec<_> = acknowledged.difference(&applied).collect();
    if lost.is_empty() { Ok(()) } else { Err(format!("acknowledged and lost: {lost:?}")) }
}

#[test]
fn a_storage_failure_at_any_operation_stops_everything_and_loses_nothing() {
    let mut failed_at_start = 0;
    let mut failed_later = 0;
    for operations in 0..30 {
        let dir = tempfile::tempdir().unwrap();
        let io = failing_after(operations);
        let stops = Arc::new(AtomicUsize::new(0));
        let (done, stopped) = channel();
        let mut config = quiet_config(dir.path(), 1);
        config.fail_stop = {
            let (stops, done) = (Arc::clone(&stops), Mutex::new(done));
            Arc::new(move |error| {
                stops.fetch_add(1, Ordering::Relaxed);
                done.lock().unwrap().send(error.to_string()).unwrap();
            })
        };
        let (mut state, journal) = Recorder::new();
        // The failure then occurs after the entries were applied early.
        state.applies_early = operations % 2 == 0;
        state.is_attached = operations % 3 == 0;
        let Ok(driver) = replication::start(config, Arc::new(io), state, Box::new(NoPeers)) else {
            failed_at_start += 1;
            check_nothing_lost(dir.path(), &HashSet::new()).unwrap();
            continue;
        };
        let callers = Callers::new();
        let mut acknowledged = HashSet::new();
        let mut reason = None;
        for caller in 0..100 {
            let ticket = callers.ticket(caller);
            let mut data = caller.to_le_bytes().to_vec();
            // Some are large enough to be applied early.
            data.resize(if caller % 3 == 0 { 8 } else { 5000 }, 0);
            let data = Bytes::from(data);
            // Every second proposal runs inline if the driver is parked.
            let proposed = match caller % 2 {
                0 => driver.proposer().propose(data, ticket, SpaceEffect::Needs),
                _ => driver.proposer().propose_without_wake(data, ticket, SpaceEffect::Needs),
            };
            driver.proposer().run_inline_or_wake(true);
            if let Err(rejected) = proposed {
                reason = Some(rejected.why);
                break;
            }
            // Wait for a response, or for the failure, which drops the ticket.
            loop {
                match callers.responses.recv_timeout(Duration::from_millis(1)) {
                    Ok((caller, Response::Applied(_))) => {
                        acknowledged.insert(caller);
                        break;
                    }
                    Ok((_, Response::Rejected(why))) => panic!("{why}"),
                    Err(_) if stops.load(Ordering::Relaxed) > 0 => break,
                    Err(_) => {}
                }
            }
        }
        failed_later += 1;
        let reported = stopped.recv_timeout(TIMEOUT).unwrap();
        assert!(reported.contains("os error 5"), "{reported}");
        assert_eq!(reason, Some(RejectReason::Stopped), "nothing is accepted after the failure");
        assert!(driver.stop().is_err());
        assert_eq!(stops.load(Ordering::Relaxed), 1);
        {
            let journal = journal.lock().unwrap();
            assert_eq!(journal.failed.as_ref(), Some(&reported));
            assert_eq!(journal.responses_after_failure, 0);
        }
        assert!(callers.responses.try_iter().next().is_none(), "no response follows the failure");
        check_nothing_lost(dir.path(), &acknowledged).unwrap();
    }
    assert!(failed_at_start > 2 && failed_later > 10, "{failed_at_start} at start, {failed_later} later");
}

/// The canary for the test above: it must detect acknowledgments of writes that are not durable.
#[test]
fn detects_a_disk_that_acknowledges_before_it_writes() {
    for lies in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let is_lying = Arc::new(AtomicBool::new(false));
        let skips_writes = Arc::clone(&is_lying);
        let io = Hooked::around(wal::OsIo::new(), move |operation, _| {
            let skip = operation == Operation::WriteDurable && skips_writes.load(Ordering::Relaxed);
            Ok(if skip { Outcome::Skip } else { Outcome::Proceed })
        });
        let (state, _) = Recorder::new();
        let driver =
            replication::start(quiet_config(dir.path(), 1), Arc::new(io), state, Box::new(NoPeers)).unwrap();
        let callers = Callers::new();
        let mut acknowledged = HashSet::new();
        for caller in 0..20u64 {
            if caller == 10 {
                is_lying.store(lies, Ordering::Relaxed);
            }
            callers.propose(&driver, caller, caller.to_le_bytes());
            acknowledged.insert(callers.next().0);
        }
        drop(driver);
        let checked = check_nothing_lost(dir.path(), &acknowledged);
        assert_eq!(checked.is_err(), lies, "{checked:?}");
    }
}
