//! A disk that is temporarily full.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replication::{Config, Driver, NoPeers, ReadGate, RejectReason, SpaceEffect};

use fake_disk::{Hooked, Operation};

use crate::support::{self, Callers, Journal, Recorder, Response, TIMEOUT};

/// Only a deadlock waits this long.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(300);
const PROPOSAL: usize = 4 << 10;

/// While `error` is set, growing a file fails with it. While `held` is set, growing a file blocks.
#[derive(Clone, Default)]
struct Disk {
    error: Arc<AtomicI32>,
    held: Arc<(Mutex<bool>, Condvar)>,
    /// A blocked operation timed out.
    stuck: Arc<AtomicBool>,
}

const ENOSPC: i32 = 28;
const EDQUOT: i32 = 122;
const EIO: i32 = 5;

impl Disk {
    fn io(&self) -> Arc<Hooked> {
        let disk = self.clone();
        Arc::new(Hooked::new(
            move |operation| if operation == Operation::Grow { disk.grow() } else { Ok(()) },
        ))
    }

    fn grow(&self) -> io::Result<()> {
        match self.error.load(Ordering::SeqCst) {
            0 => {
                self.hold();
                Ok(())
            }
            error => Err(io::Error::from_raw_os_error(error)),
        }
    }

    fn set_full(&self, full: bool) {
        self.set_error(if full { ENOSPC } else { 0 });
    }

    /// 0 for none.
    fn set_error(&self, error: i32) {
        self.error.store(error, Ordering::SeqCst);
    }

    fn set_held(&self, held: bool) {
        *self.held.0.lock().unwrap() = held;
        self.held.1.notify_all();
    }

    fn hold(&self) {
        let held = self.held.0.lock().unwrap();
        let waited = self.held.1.wait_timeout_while(held, DEADLOCK_TIMEOUT, |held| *held).unwrap().1;
        self.stuck.fetch_or(waited.timed_out(), Ordering::SeqCst);
    }
}

fn small(dir: &Path, seed: u64) -> Config {
    let mut config = support::config(dir, seed);
    config.wal.segment_bytes = 256 << 10;
    config.limits.proposal_bytes = 8 << 10;
    config.limits.batch_bytes = 8 << 10;
    config.tick = Duration::from_millis(5);
    config
}

/// A member whose caller waits for each response.
struct Member {
    driver: Driver<Recorder>,
    journal: Arc<Mutex<Journal>>,
    releases: Arc<AtomicBool>,
    next: u64,
    callers: Callers,
    acknowledged: HashSet<u64>,
}

impl Member {
    fn start(dir: &Path, disk: &Disk) -> Member {
        let (state, journal) = Recorder::new();
        let releases = Arc::clone(&state.releases);
        let driver = replication::start(small(dir, 1), disk.io(), state, Box::new(NoPeers)).unwrap();
        let callers = Callers::new();
        Member { driver, journal, releases, next: 0, callers, acknowledged: HashSet::new() }
    }

    fn propose(&mut self, effect: SpaceEffect) -> Result<(), RejectReason> {
        let caller = self.next;
        self.next += 1;
        let mut data = vec![7; PROPOSAL];
        data[..8].copy_from_slice(&caller.to_le_bytes());
        let ticket = self.callers.ticket(caller);
        self.driver.proposer().propose(Bytes::from(data), ticket, effect).map_err(|rejected| rejected.why)?;
        match self.callers.next() {
            (reported, Response::Applied(_)) => {
                assert_eq!(reported, caller);
                self.acknowledged.insert(caller);
                Ok(())
            }
            (_, Response::Rejected(why)) => Err(why),
        }
    }

    fn propose_until(&mut self, effect: SpaceEffect, wanted: Result<(), RejectReason>) -> usize {
        let started = Instant::now();
        let mut others = 0;
        loop {
            match self.propose(effect) {
                got if got == wanted => return others,
                Ok(()) | Err(RejectReason::NoSpace) => others += 1,
                Err(why) => panic!("{why}"),
            }
            assert!(started.elapsed() < TIMEOUT, "{wanted:?} was never returned");
        }
    }

    /// After a restart, the log has every acknowledged proposal and no rejected one.
    fn check(self, dir: &Path, disk: &Disk) {
        let rejected: HashSet<u64> = (0..self.next).filter(|id| !self.acknowledged.contains(id)).collect();
        let end = self.driver.stop().unwrap();
        assert!(self.journal.lock().unwrap().failed.is_none());
        let (mut state, journal) = Recorder::new();
        if self.releases.load(Ordering::Relaxed) {
            (state.at, state.conf_state) = (end.at, end.conf_state.clone());
        }
        let again = replication::start(small(dir, 2), disk.io(), state, Box::new(NoPeers)).unwrap();
        again.stop().unwrap();
        let before = self.journal.lock().unwrap();
        let after = journal.lock().unwrap();
        let ids = |journal: &Journal| -> HashSet<u64> {
            let id = |data: &Bytes| u64::from_le_bytes(data[..8].try_into().unwrap());
            journal.applied.iter().map(|(_, data)| id(data)).collect()
        };
        assert_eq!(ids(&before), self.acknowledged, "exactly the acknowledged proposals were applied");
        assert!(ids(&after).is_subset(&self.acknowledged) && ids(&after).is_disjoint(&rejected));
        if !self.releases.load(Ordering::Relaxed) {
            assert_eq!(ids(&after), self.acknowledged, "nothing acknowledged is lost");
        }
    }
}

#[test]
fn a_full_disk_rejects_writes_but_serves_reads_and_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::default();
    let mut member = Member::start(dir.path(), &disk);
    member.propose_until(SpaceEffect::Needs, Ok(()));
    for round in 0..3 {
        disk.set_full(true);
        let taken = member.propose_until(SpaceEffect::Needs, Err(RejectReason::NoSpace));
        assert!(taken > 0, "the preallocated space is used first");
        // Proposals are now rejected before they are queued, also after many ticks and retries.
        assert_eq!(member.propose(SpaceEffect::Needs), Err(RejectReason::NoSpace));
        let ticks = member.journal.lock().unwrap().progress.len();
        for _ in 0..2 {
            member.propose(SpaceEffect::Frees).unwrap_or_else(|why| panic!("round {round}: {why}"));
            assert!(matches!(member.driver.reads().read_index(), ReadGate::Now), "reads still work");
            assert_eq!(member.propose(SpaceEffect::Needs), Err(RejectReason::NoSpace));
        }
        assert!(member.journal.lock().unwrap().progress.len() > ticks);
        // Proposals that free space cannot use raft's own reserve, and nothing fails.
        let taken = member.propose_until(SpaceEffect::Frees, Err(RejectReason::NoSpace));
        assert!(taken >= 2, "{taken} in reserve");
        assert!(matches!(member.driver.reads().read_index(), ReadGate::Now));
        disk.set_full(false);
        member.propose_until(SpaceEffect::Needs, Ok(()));
    }
    member.check(dir.path(), &disk);
}

#[test]
fn a_released_segment_brings_writes_back_while_the_disk_stays_full() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::default();
    let mut member = Member::start(dir.path(), &disk);
    // More than two segments.
    for _ in 0..150 {
        member.propose(SpaceEffect::Needs).unwrap();
    }
    disk.set_full(true);
    member.propose_until(SpaceEffect::Needs, Err(RejectReason::NoSpace));
    member.releases.store(true, Ordering::Relaxed);
    member.propose_until(SpaceEffect::Needs, Ok(()));
    // From now on segments are recycled.
    for _ in 0..300 {
        member.propose_until(SpaceEffect::Needs, Ok(()));
    }
    member.check(dir.path(), &disk);
}

/// Under load the log keeps spare segments, unless the state needs the space.
#[test]
fn the_log_releases_spare_segments_when_the_state_needs_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = small(dir.path(), 1);
    // The log would release them anyway after 100 idle ticks.
    config.tick = Duration::from_secs(3600);
    let kept = config.wal.spares;
    let (state, _) = Recorder::new();
    let (releases, short) = (Arc::clone(&state.releases), Arc::clone(&state.short_of_space));
    let driver = replication::start(config, support::io(), state, Box::new(NoPeers)).unwrap();
    let callers = Callers::new();
    let propose = || {
        callers.propose(&driver, 0, vec![7; PROPOSAL]);
        callers.next();
        let names = std::fs::read_dir(dir.path().join("wal")).unwrap().map(|file| file.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().ends_with(".spare")).count()
    };
    let propose_until = |what: &str, enough: &dyn Fn(usize) -> bool| {
        let started = Instant::now();
        while !enough(propose()) {
            assert!(started.elapsed() < TIMEOUT, "{what}");
        }
    };
    // Ten segments.
    for _ in 0..640 {
        propose();
    }
    releases.store(true, Ordering::Relaxed);
    propose_until("the log keeps no spare segments", &|spares| spares > kept + 1);
    short.store(true, Ordering::Relaxed);
    propose_until("the log does not release its spare segments", &|spares| spares <= kept);
    driver.stop().unwrap();
}

#[test]
fn a_member_starts_and_stops_while_the_disk_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::default();
    let mut member = Member::start(dir.path(), &disk);
    disk.set_full(true);
    member.propose_until(SpaceEffect::Needs, Err(RejectReason::NoSpace));
    member.propose_until(SpaceEffect::Frees, Err(RejectReason::NoSpace));
    member.check(dir.path(), &disk);
    for seed in 3..13 {
        let state = Recorder::new().0;
        let driver =
            replication::start(small(dir.path(), seed), disk.io(), state, Box::new(NoPeers)).unwrap();
        driver.stop().unwrap();
    }
}

/// A device error stops the member when it needs the next segment, even after the disk was full.
#[test]
fn waits_for_space_but_stops_on_a_device_error() {
    for first in [None, Some(ENOSPC), Some(EDQUOT)] {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::default();
        let mut member = Member::start(dir.path(), &disk);
        member.propose_until(SpaceEffect::Needs, Ok(()));
        if let Some(error) = first {
            disk.set_error(error);
            member.propose_until(SpaceEffect::Needs, Err(RejectReason::NoSpace));
        }
        disk.set_error(EIO);
        let started = Instant::now();
        let failed = loop {
            // A proposal in flight when the member stops gets no response.
            let ticket = member.callers.ticket(u64::MAX);
            let _ =
                member.driver.proposer().propose(Bytes::from(vec![7; PROPOSAL]), ticket, SpaceEffect::Frees);
            let _ = member.callers.responses.recv_timeout(Duration::from_millis(20));
            if let Some(failed) = member.journal.lock().unwrap().failed.clone() {
                break failed;
            }
            assert!(started.elapsed() < TIMEOUT, "the member keeps running after {first:?}");
        };
        assert!(failed.contains("allocate") && failed.contains("os error 5"), "{failed}");
        member.driver.stop().unwrap_err();
    }
}

/// When preallocation is slow, the driver waits for the segment, but an inline caller does not.
#[test]
fn an_inline_caller_does_not_wait_for_a_segment() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::default();
    // After a restart, the mostly empty last segment is available without preallocation.
    drop(Member::start(dir.path(), &disk));
    disk.set_held(true);
    let member = Member::start(dir.path(), &disk);
    let proposer = member.driver.proposer();
    let mut inline = 0;
    let mut waited = false;
    for caller in 0..400 {
        let ticket = member.callers.ticket(caller);
        proposer.propose_without_wake(Bytes::from(vec![7; PROPOSAL]), ticket, SpaceEffect::Needs).unwrap();
        // The first proposals fit into the last segment, so a slow response only means a busy machine.
        let timeout = if caller < 32 { TIMEOUT } else { Duration::from_millis(300) };
        if proposer.run_inline_or_wake(true) {
            inline += 1;
        } else if member.callers.responses.recv_timeout(timeout).is_ok() {
            if inline == 0 {
                // Back off, so that the driver gets to park.
                std::thread::sleep(Duration::from_millis(caller * caller));
            }
            continue;
        } else {
            // The driver is blocked until the test releases the disk.
            waited = true;
            disk.set_held(false);
        }
        let (reported, response) = member.callers.next();
        assert!(reported == caller && matches!(response, Response::Applied(_)), "{reported}: {response:?}");
        if waited {
            break;
        }
    }
    assert!(!disk.stuck.load(Ordering::SeqCst), "a caller waited for the segment");
    assert!(waited, "the driver waits for the segment");
    assert!(inline > 0, "some proposals run inline");
}

/// On a copy-on-write file system, an append to a preallocated segment can still find no space. No response is then
/// sent, entries applied early stay invisible, and the write is retried until there is space or the process stops.
#[test]
fn an_append_that_finds_no_space_is_retried() {
    for stops in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let full = Arc::new(AtomicBool::new(false));
        let rejected = Arc::new(AtomicI32::new(0));
        let (is_full, failures) = (Arc::clone(&full), Arc::clone(&rejected));
        let disk = Arc::new(Hooked::new(move |operation| {
            let takes_space = matches!(operation, Operation::WriteDurable | Operation::Grow);
            if takes_space && is_full.load(Ordering::SeqCst) {
                failures.fetch_add(1, Ordering::SeqCst);
                return Err(io::Error::from_raw_os_error(ENOSPC));
            }
            Ok(())
        }));
        let (state, journal) = Recorder::new();
        let driver =
            replication::start(small(dir.path(), 1), disk.clone(), state, Box::new(NoPeers)).unwrap();
        let callers = Callers::new();
        let propose = |caller: u64, bytes: usize| {
            let ticket = callers.ticket(caller);
            driver.proposer().propose(Bytes::from(vec![7; bytes]), ticket, SpaceEffect::Needs)
        };
        // The first response can precede the end of the iteration in which the leader starts to permit local reads.
        let started = Instant::now();
        while !matches!(driver.reads().read_index(), ReadGate::Now) {
            assert!(started.elapsed() < TIMEOUT, "the member becomes the leader");
            std::thread::yield_now();
        }
        let mut in_log = 0;
        // Small proposals are applied after their write, and large ones during it.
        for (number, bytes) in [100, 6000, 100, 6000].into_iter().enumerate() {
            let (number, started) = (number as u64, Instant::now());
            // If preallocation has failed first, the proposal is rejected and never becomes an entry. Then try again.
            loop {
                assert!(started.elapsed() < TIMEOUT, "an entry is applied after its append has failed");
                full.store(false, Ordering::SeqCst);
                // After a wait, the queue accepts proposals again once the iteration has ended.
                while let Err(rejected) = propose(2 * number, bytes) {
                    assert!(started.elapsed() < TIMEOUT, "{:?}", rejected.why);
                    std::thread::yield_now();
                }
                callers.applied();
                in_log += 1;
                assert_eq!(support::proposals(&journal).len(), in_log, "no rejected proposal is applied");
                full.store(true, Ordering::SeqCst);
                let published = journal.lock().unwrap().progress.last().cloned();
                let before = rejected.load(Ordering::SeqCst);
                if propose(2 * number + 1, bytes).is_err() {
                    continue;
                }
                let mut reported = None;
                while reported.is_none() && rejected.load(Ordering::SeqCst) < before + 8 {
                    assert!(started.elapsed() < TIMEOUT, "the append is retried");
                    std::thread::yield_now();
                    reported = callers.responses.try_recv().ok();
                }
                match reported.or_else(|| callers.responses.try_recv().ok()) {
                    None => {}
                    Some((_, Response::Rejected(_))) => continue,
                    reported => panic!("expected no response, got {reported:?}"),
                }
                let now = journal.lock().unwrap().progress.last().cloned();
                assert_eq!(now.map(|progress| progress.applied), published.map(|progress| progress.applied));
                assert!(matches!(driver.reads().read_index(), ReadGate::Now), "reads still work");
                if stops && number == 3 {
                    break;
                }
                full.store(false, Ordering::SeqCst);
                // The failures include those of preallocation, so the rejection of a delayed driver may still come.
                if let (_, Response::Applied(_)) = callers.next() {
                    in_log += 1;
                    break;
                }
            }
        }
        if stops {
            // Early apply happens only if the kernel supports asynchronous writes.
            let is_ahead = journal.lock().unwrap().applied.len() > in_log;
            assert_eq!(
                driver.stop().is_err(),
                is_ahead,
                "stop must fail if more is applied than is in the log"
            );
            assert!(!matches!(callers.responses.try_recv(), Ok((_, Response::Applied(_)))));
        } else {
            driver.stop().unwrap();
        }
        // Another process starts and stops while the disk is still full.
        let (state, journal) = Recorder::new();
        let again = replication::start(small(dir.path(), 2), disk.clone(), state, Box::new(NoPeers)).unwrap();
        again.stop().unwrap();
        // Without space, the last acknowledged entry may not be committed again. With space, all entries are back.
        assert!(journal.lock().unwrap().applied.len() >= 6);
        full.store(false, Ordering::SeqCst);
        let (state, journal) = Recorder::new();
        let again = replication::start(small(dir.path(), 3), disk, state, Box::new(NoPeers)).unwrap();
        let started = Instant::now();
        while journal.lock().unwrap().applied.len() < 7 {
            assert!(started.elapsed() < TIMEOUT, "every acknowledged entry is applied");
            std::thread::yield_now();
        }
        again.stop().unwrap();
    }
}
