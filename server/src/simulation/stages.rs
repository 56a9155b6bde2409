//! Schedules the stages of a member independently.
//!
//! ```text
//!  raft    steps when an input arrives, and at each tick
//!  log     starts a write ... the disk runs it ... raft learns of it       several at a time, each with its own delays
//!  apply   takes a batch ... applies and publishes it ... raft learns of it
//!  jobs    with spare cores, other workers prepare entries: `concurrent_jobs.rs`
//! ```
//!
//! A sync outside a log write, such as a checkpoint's, blocks only the stage that waits for it.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use replication::LogWrite;

use super::plan::{Kind, Millis, TICK};
use super::world::{Event, World};

/// How much slower than the others the disk of a slow member is.
const SLOW_MEMBER_FACTOR: Millis = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Raft,
    Log,
    Apply,
    Jobs,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ApplyPhase {
    #[default]
    Idle,
    /// With `has_ticked`, the batch includes the maintenance of a tick.
    Started { has_ticked: bool },
    /// Raft does not know yet.
    Applied,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Schedule {
    has_turn: bool,
    pub(super) busy_until: Millis,
}

/// The writes that the log stage has started and raft has not learned of, by their number in the world.
#[derive(Default)]
pub(super) struct Writes(BTreeMap<u64, StartedWrite>);

struct StartedWrite {
    write: LogWrite,
    /// The member's term at the start.
    term: u64,
    /// It is asynchronous, so a power cut can tear it before it has run.
    is_submitted: bool,
    has_run: bool,
    is_truncated: bool,
}

impl World {
    /// Schedules a step of raft and the tasks. Events that arrive before it share that step.
    pub(super) fn wake(&mut self, id: u64) {
        self.schedule(id, Stage::Raft, 1);
    }

    fn schedule(&mut self, id: u64, stage: Stage, wait: Millis) {
        if !mem::replace(&mut self.host(id).schedules[stage as usize].has_turn, true) {
            self.after(wait, Event::Turn(id, stage));
        }
    }

    /// The time for which a stage cannot step.
    pub(super) fn blocked_for(&self, id: u64, stage: Stage) -> Millis {
        let host = &self.hosts[&id];
        let stuck_until = match stage {
            Stage::Raft | Stage::Log | Stage::Jobs => 0,
            Stage::Apply => self.fault_end(id, Kind::StuckApply),
        };
        host.busy_until
            .max(host.schedules[stage as usize].busy_until)
            .max(stuck_until)
            .saturating_sub(self.now)
    }

    pub(super) fn turn(&mut self, id: u64, stage: Stage) {
        let Some(host) = self.hosts.get_mut(&id) else { return };
        host.schedules[stage as usize].has_turn = false;
        if host.process.is_none() {
            return;
        }
        match (self.blocked_for(id, stage), stage) {
            (0, Stage::Raft) => self.step_raft(id, false),
            (0, Stage::Log) => self.step_log(id),
            (0, Stage::Apply) => self.step_apply(id),
            (0, Stage::Jobs) => self.start_jobs(id),
            // A restart may end the wait.
            (wait, _) => self.schedule(id, stage, wait.min(TICK)),
        }
    }

    pub(super) fn step_raft(&mut self, id: u64, ticked: bool) {
        let host = self.hosts.get_mut(&id).unwrap();
        let process = host.process.as_mut().unwrap();
        if ticked {
            process.tasks.tick();
        }
        if self.network.distance > 0 {
            process.stepper.advance_clock(Duration::from_millis(self.now));
        }
        process.tasks.run(&process.member);
        let (operations, was_recovering) =
            (host.disk.fake.operations(), process.stepper.status.is_recovering());
        let more = if ticked { process.stepper.tick_raft() } else { process.stepper.step_raft() };
        // Raft itself writes the markers of lost data, and deletes a snapshot that a newer one replaces. A tick does the
        // work of the log's maintenance thread.
        let has_lost_data = was_recovering || process.stepper.status.is_recovering() || more.is_err();
        let may_use_disk = mem::take(&mut process.has_new_snapshot) || has_lost_data || ticked;
        assert!(
            may_use_disk || host.disk.fake.operations() == operations,
            "raft uses the disk of member {id}"
        );
        let status = &process.stepper.status;
        for started in process.writes.0.values_mut() {
            let is_replaced =
                |index| index <= status.commit() && self.oracle.term_at(index) > Some(started.term);
            let is_gone = |index| index > status.last_index() || is_replaced(index);
            started.is_truncated |= started.write.last_index().is_some_and(is_gone);
        }
        process.has_ticked |= ticked;
        let Some(more) = self.end_step(id, more) else { return };
        if more {
            self.wake(id);
        }
        let stepper = &self.process(id).stepper;
        for (has_job, stage) in [
            (stepper.has_log_job(), Stage::Log),
            (stepper.has_apply_job(), Stage::Apply),
            (stepper.has_concurrent_job(), Stage::Jobs),
        ] {
            if has_job {
                let wait = self.delay(match stage {
                    Stage::Log if self.now < self.fast_until => 0,
                    Stage::Log => self.settings.log_delay,
                    _ => self.settings.apply_delay,
                });
                self.schedule(id, stage, wait);
            }
        }
    }

    /// Mostly none or a short one.
    pub(super) fn delay(&mut self, longest: Millis) -> Millis {
        let longest = [0, 0, longest / 10, longest][self.rng.random_range(0..4)];
        self.rng.random_range(0..=longest)
    }

    /// How long the member's disk takes for its next sync.
    fn sync_time(&mut self, id: u64) -> Millis {
        let longest = match self.settings.sync_time {
            _ if self.has_fault(id, Kind::SlowDisk) => 6 * TICK,
            _ if self.now < self.fast_until => 0,
            usual if id == self.settings.slow_member => SLOW_MEMBER_FACTOR * usual,
            usual => usual,
        };
        self.rng.random_range(0..=longest)
    }

    /// Blocks a stage for the syncs that it has made since the disk had counted `before`.
    fn wait_for_syncs(&mut self, id: u64, stage: Stage, before: u64) {
        let syncs = self.host(id).disk.faults().syncs - before;
        let stalled_until =
            if syncs > 0 && stage == Stage::Log { self.fault_end(id, Kind::StalledDisk) } else { 0 };
        let end = self.now.max(stalled_until) + (0..syncs).map(|_| self.sync_time(id)).sum::<Millis>();
        self.host(id).schedules[stage as usize].busy_until = end;
    }

    fn step_log(&mut self, id: u64) {
        let disk = self.host(id).disk.clone();
        let (syncs, operations) = (disk.faults().syncs, disk.fake.operations());
        let started = self.process(id).stepper.start_write();
        self.wait_for_syncs(id, Stage::Log, syncs);
        let Some(started) = self.end_step(id, started) else { return };
        if disk.fake.operations() != operations {
            self.wake(id);
        }
        if let Some(mut write) = started {
            let (is_submitted, term) = (write.start(), self.process(id).stepper.status.term());
            let (number, wait) = (self.next_number(), self.sync_time(id));
            self.process(id).writes.0.insert(
                number,
                StartedWrite { write, term, is_submitted, has_run: false, is_truncated: false },
            );
            if self.host(id).next_crash.is_some_and(|fault| fault.kind != Kind::KillAfterResponse) {
                let wait = self.rng.random_range(0..=wait + wait / 8);
                self.after(wait, Event::Crash(id));
            }
            self.after(wait, Event::Write(id, number));
            if self.process(id).stepper.has_log_job() {
                self.schedule(id, Stage::Log, 0);
            }
        }
    }

    /// Runs a write on the disk, or completes one that has run.
    pub(super) fn advance_write(&mut self, id: u64, number: u64) {
        let stalled_for = self.fault_end(id, Kind::StalledDisk).saturating_sub(self.now);
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let Some(Writes(writes)) = host.process.as_mut().map(|process| &mut process.writes) else { return };
        let Some(has_run) = writes.get(&number).map(|started| started.has_run) else { return };
        let blocked_for = if has_run { host.busy_until.saturating_sub(self.now) } else { stalled_for };
        if blocked_for > 0 {
            // The writes that waited together continue in any order.
            let wait = blocked_for.min(TICK) + self.sync_time(id);
            return self.after(wait, Event::Write(id, number));
        }
        let overtakes = writes.range(..number).any(|(_, earlier)| has_run || !earlier.has_run);
        if overtakes {
            self.count(if has_run { "writes completed out of order" } else { "writes run out of order" });
        }
        if has_run {
            return self.complete_write(id, number);
        }
        let started = self.process(id).writes.0.get_mut(&number).unwrap();
        started.write.run();
        started.has_run = true;
        let wait = self.sync_time(id) / 4;
        self.after(wait, Event::Write(id, number));
    }

    fn complete_write(&mut self, id: u64, number: u64) {
        let process = self.process(id);
        let StartedWrite { write, is_truncated, .. } = process.writes.0.remove(&number).unwrap();
        let result = process.stepper.finish_write(write);
        if is_truncated {
            self.count("writes truncated before they complete");
        }
        if self.end_step(id, result).is_some() {
            self.wake(id);
        }
    }

    /// Before a crash: each write that has not run is lost, is stored, or reaches the disk without its sync. The power
    /// cut then tears those of the last kind.
    pub(super) fn interrupt_writes(&mut self, id: u64) {
        let host = self.host(id);
        let (disk, Some(process)) = (host.disk.clone(), &mut host.process) else { return };
        let mut writes = mem::take(&mut process.writes);
        let mut in_any_order: Vec<_> = writes.0.values_mut().collect();
        in_any_order.shuffle(&mut self.rng);
        for StartedWrite { write, is_submitted, has_run, .. } in in_any_order {
            let syncs_fail = disk.faults().syncs_until_failure == Some(0);
            let outcome = match self.rng.random_range(0..4) {
                _ if *has_run => "crashes with a write that has run",
                0 if !syncs_fail => {
                    write.run();
                    "crashes with a write that has run"
                }
                _ if *is_submitted => "crashes that tear a write",
                1 => "crashes that lose a write",
                _ => {
                    disk.faults().syncs_until_failure = Some(0);
                    write.run();
                    "crashes that tear a write"
                }
            };
            self.count(outcome);
        }
        // Dropping a submitted write before the power cut would complete it.
        self.process(id).writes = writes;
    }

    /// Takes a batch, runs it, or reports it to raft.
    fn step_apply(&mut self, id: u64) {
        let (now, host) = (self.now, self.host(id));
        let (syncs, process) = (host.disk.faults().syncs, host.process.as_mut().unwrap());
        let (phase, given_index) = (mem::take(&mut process.apply_phase), process.stepper.state().given_index);
        let more = match phase {
            ApplyPhase::Idle => process.stepper.start_apply().inspect(|has_batch| {
                if *has_batch {
                    process.apply_phase =
                        ApplyPhase::Started { has_ticked: mem::take(&mut process.has_ticked) };
                }
            }),
            ApplyPhase::Started { has_ticked } => {
                process.stepper.run_apply();
                process.apply_phase = ApplyPhase::Applied;
                host.disk
                    .faults()
                    .flipped
                    .iter_mut()
                    .filter(|_| has_ticked)
                    .for_each(|flipped| flipped.ticked(now));
                Ok(true)
            }
            ApplyPhase::Applied => process.stepper.finish_apply(),
        };
        let has_installed = process.stepper.state().given_index != given_index;
        self.wait_for_syncs(id, Stage::Apply, syncs);
        let Some(more) = self.end_step(id, more) else { return };
        self.check_stored_state(id);
        if phase == ApplyPhase::Applied || has_installed || self.host(id).disk.faults().syncs != syncs {
            self.wake(id);
        }
        if more {
            let wait = self.delay(self.settings.apply_delay);
            self.schedule(id, Stage::Apply, wait);
        }
    }
}
