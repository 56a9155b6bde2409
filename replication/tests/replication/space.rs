//! A disk that is temporarily full. `src/driver/tests` checks an event loop's write and a stop on such a disk.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use bytes::Bytes;
use harness::fake_disk::{Disk, Hooked, Operation, Outcome};
use replication::SpaceEffect::{Frees, Needs};
use replication::{NoPeers, RejectReason, SpaceEffect};

use crate::member::Member;
use crate::support::{Callers, Recorder, Response, fake_disk_config, open_and_start};

/// A segment holds about 60 of these.
const PROPOSAL_BYTES: usize = 4 << 10;

const ENOSPC: i32 = 28;
const EDQUOT: i32 = 122;
const EIO: i32 = 5;

/// A single member, with the proposals that it has acknowledged.
struct Writer {
    member: Member,
    disk: Disk,
    proposed: u64,
    acknowledged: Vec<Bytes>,
}

impl Writer {
    fn start() -> Writer {
        let disk = Disk::default();
        Writer::start_on(Arc::new(disk.clone()), disk)
    }

    fn start_on(io: Arc<dyn wal::Io>, disk: Disk) -> Writer {
        let mut state = Recorder::default();
        state.applies_early = true;
        let member = Member::open(&fake_disk_config(1), io, state);
        Writer { member, disk, proposed: 0, acknowledged: Vec::new() }
    }

    fn set_full(&self, is_full: bool) {
        self.disk.configure(|disk| disk.full = is_full);
    }

    fn put(&mut self, effect: SpaceEffect) -> Result<(), RejectReason> {
        self.proposed += 1;
        let data = Bytes::from(self.proposed.to_le_bytes().repeat(PROPOSAL_BYTES / 8));
        self.member.put(&data, effect)?;
        self.acknowledged.push(data);
        Ok(())
    }

    /// Returns how many proposals succeed before one is rejected for lack of space.
    fn put_until_full(&mut self, effect: SpaceEffect) -> usize {
        let rejection = (0..1000).find_map(|count| Some((count, self.put(effect).err()?)));
        let (count, why) = rejection.expect("the disk becomes full");
        assert_eq!(why, RejectReason::NoSpace);
        count
    }

    fn spare_segments(&self) -> usize {
        self.disk.names().iter().filter(|name| name.ends_with(".spare")).count()
    }

    /// Exactly the acknowledged proposals are applied, and a restart finds them in the log, unless they are released.
    fn check_and_restart(mut self) {
        assert!(self.member.proposals() == self.acknowledged, "the acknowledged proposals are applied");
        let old = self.member.stepper.state();
        let (state, expected) = if old.releases {
            (Recorder::from(old.at, old.conf_state.clone()), Vec::new())
        } else {
            (Recorder::default(), self.acknowledged)
        };
        drop(self.member);
        let mut restarted = Member::open(&fake_disk_config(2), Arc::new(self.disk), state);
        assert!(restarted.proposals() == expected, "the log has the acknowledged proposals and no others");
    }
}

/// Starts and stops a driver, and returns the number of proposals that it has applied.
fn start_and_stop(disk: &Disk, seed: u64) -> usize {
    let (state, journal) = Recorder::new();
    let driver = open_and_start(fake_disk_config(seed), Arc::new(disk.clone()), state, Box::new(NoPeers));
    driver.unwrap().stop().unwrap();
    journal.lock().unwrap().applied.len()
}

#[test]
fn a_full_disk_rejects_writes_but_serves_reads_and_recovers() {
    let mut writer = Writer::start();
    for _ in 0..3 {
        writer.set_full(true);
        assert!(writer.put_until_full(Needs) > 0, "the preallocated space is used first");
        for _ in 0..2 {
            writer.member.run_ticks(5).unwrap();
            assert_eq!(writer.put(Needs), Err(RejectReason::NoSpace));
            assert_eq!(writer.put(Frees), Ok(()));
            assert!(writer.member.can_read_now());
        }
        // Proposals that free space cannot use raft's own reserve, and nothing fails.
        assert!(writer.put_until_full(Frees) >= 2);
        assert!(writer.member.can_read_now());
        writer.set_full(false);
        writer.member.run_ticks(1).unwrap();
        assert_eq!(writer.put(Needs), Ok(()));
    }
    writer.check_and_restart();
}

#[test]
fn a_released_segment_brings_writes_back_while_the_disk_stays_full() {
    let mut writer = Writer::start();
    (0..150).for_each(|_| writer.put(Needs).unwrap());
    writer.set_full(true);
    writer.put_until_full(Needs);
    writer.member.stepper.state().releases = true;
    // The ticks bring the release, the write that records it, and the news that there is space.
    writer.member.run_ticks(3).unwrap();
    (0..300).for_each(|_| writer.put(Needs).unwrap());
    writer.check_and_restart();
}

/// Under load the log keeps spare segments, unless the state needs the space.
#[test]
fn the_log_releases_spare_segments_when_the_state_needs_space() {
    let min_spares = fake_disk_config(1).wal.spares;
    let mut writer = Writer::start();
    (0..640).for_each(|_| writer.put(Needs).unwrap());
    writer.member.stepper.state().releases = true;
    (0..2).for_each(|_| writer.put(Needs).unwrap());
    assert!(writer.spare_segments() > min_spares + 1);
    writer.member.stepper.state().is_short_of_space = true;
    writer.put(Needs).unwrap();
    assert!(writer.spare_segments() <= min_spares);
}

#[test]
fn a_member_starts_and_stops_while_the_disk_is_full() {
    let mut writer = Writer::start();
    writer.set_full(true);
    let acknowledged = writer.put_until_full(Needs) + writer.put_until_full(Frees);
    let disk = writer.disk.clone();
    writer.check_and_restart();
    for seed in 3..13 {
        assert_eq!(start_and_stop(&disk, seed), acknowledged);
    }
}

/// A device error stops the member when it needs the next segment, even after the disk was full.
#[test]
fn waits_for_space_but_stops_on_a_device_error() {
    for first_error in [None, Some(ENOSPC), Some(EDQUOT)] {
        let disk = Disk::default();
        let error = Arc::new(AtomicI32::new(0));
        let injected = Arc::clone(&error);
        let io = Hooked::around(disk.clone(), move |operation, _| match injected.load(Ordering::Relaxed) {
            error @ 1.. if operation == Operation::Grow => Err(io::Error::from_raw_os_error(error)),
            _ => Ok(Outcome::Proceed),
        });
        let mut writer = Writer::start_on(Arc::new(io), disk);
        if let Some(first_error) = first_error {
            error.store(first_error, Ordering::Relaxed);
            writer.put_until_full(Needs);
            writer.member.run_ticks(5).unwrap();
        }
        error.store(EIO, Ordering::Relaxed);
        let callers = Callers::new();
        let failure = (0..1000).find_map(|_| {
            writer
                .member
                .stepper
                .proposer
                .propose(&[7; PROPOSAL_BYTES][..], callers.ticket(0), Frees)
                .unwrap();
            writer.member.run_ticks(1).err()
        });
        let failure = failure.expect("the member stops").to_string();
        assert!(failure.contains("allocate") && failure.contains("os error 5"), "{failure}");
    }
}

/// Fills a copy-on-write file system, on which an append to a preallocated segment finds no space, and then proposes.
fn block_append(writer: &mut Writer, callers: &Callers, bytes: usize) {
    writer.disk.configure(|disk| disk.copy_on_write = true);
    writer.set_full(true);
    writer.member.stepper.proposer.propose(&vec![7; bytes][..], callers.ticket(0), Needs).unwrap();
    writer.member.run_with_early_apply().unwrap();
}

#[test]
fn an_append_that_finds_no_space_stays_invisible_and_is_retried() {
    let mut writer = Writer::start();
    let callers = Callers::new();
    for (bytes, is_applied_early) in [(100, false), (6000, true), (100, false), (6000, true)] {
        writer.put(Needs).unwrap();
        let published = writer.member.stepper.status.applied();
        block_append(&mut writer, &callers, bytes);
        writer.member.run_ticks(8).unwrap();
        assert_eq!(
            writer.member.proposals().len(),
            writer.acknowledged.len() + usize::from(is_applied_early)
        );
        assert_eq!(writer.member.stepper.status.applied(), published);
        assert!(callers.responses.try_recv().is_err());
        assert!(writer.member.can_read_now());

        writer.set_full(false);
        writer.member.run_ticks(2).unwrap();
        assert!(matches!(callers.responses.try_recv(), Ok((_, Response::Applied(_)))));
        writer.acknowledged.push(vec![7; bytes].into());
    }
    writer.check_and_restart();
}

#[test]
fn a_member_killed_while_an_append_finds_no_space_restarts_on_the_full_disk() {
    let mut writer = Writer::start();
    (0..7).for_each(|_| writer.put(Needs).unwrap());
    block_append(&mut writer, &Callers::new(), 6000);
    let Writer { mut member, disk, acknowledged, .. } = writer;
    drop(member);
    member = Member::open(&fake_disk_config(2), Arc::new(disk.clone()), Recorder::default());
    member.run_ticks(2).unwrap();
    assert!(!member.can_read_now(), "the first entry of its term is not written");
    assert!(member.stepper.status.has_applied_initial_log());
    assert!(member.proposals().starts_with(&acknowledged));
    drop(member);
    // A driver may stop before it has tried to write.
    assert!(start_and_stop(&disk, 2) >= acknowledged.len() - 1);
    disk.configure(|disk| disk.full = false);
    member = Member::open(&fake_disk_config(3), Arc::new(disk), Recorder::default());
    assert!(member.proposals().starts_with(&acknowledged));
}
