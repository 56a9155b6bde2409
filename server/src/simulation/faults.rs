//! Injects faults. Only one member at a time loses data, and only if the others have a quorum without it.

use std::sync::atomic::Ordering;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::database::DATABASE;
use super::disk_faults::Disk;
use super::durability::DurableState;
use super::operator::Goal;
use super::plan::{ELECTION, Fault, Kind, Millis};
use super::witness_store::WITNESS;
use super::world::{Event, World};

/// A follower's disk at the time when it started to ignore syncs.
pub(super) struct DiskSnapshot {
    member: u64,
    disk: Disk,
    term: u64,
    changed_at: u64,
}

impl World {
    pub(super) fn has_fault(&self, member: u64, kind: Kind) -> bool {
        self.fault_end(member, kind) > self.now
    }

    /// When the member's faults of this kind end, or have ended.
    pub(super) fn fault_end(&self, member: u64, kind: Kind) -> Millis {
        let own = self.lasting.iter().filter(|(who, what, _)| (*who, *what) == (member, kind));
        own.map(|(.., until)| *until).max().unwrap_or(0)
    }

    pub(super) fn begin_fault(&mut self, member: u64, kind: Kind, until: Millis) {
        self.lasting.retain(|(.., until)| *until > self.now);
        self.lasting.push((member, kind, until));
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        let Fault { kind, lasts, seed, .. } = fault;
        let (mut rng, until) = (ChaCha8Rng::seed_from_u64(seed), self.now + lasts);
        let all: Vec<u64> = self.hosts.keys().copied().collect();
        let random_member = all[rng.random_range(0..all.len())];
        let member = self
            .leader()
            .filter(|_| rng.random() || kind == Kind::StalledAndIsolated)
            .unwrap_or(random_member);
        self.trace_line(format_args!("it strikes {member}"));
        let (runs, can_spare) = (
            self.hosts[&member].process.is_some(),
            self.is_stable()
                && self.oracle.membership.voters.len() >= 3
                && (!self.settings.has_witness || self.has_two_copies()),
        );
        match kind {
            Kind::Crash | Kind::PowerCut => {
                // The crash comes during the member's next log write, if it makes one soon.
                self.host(member).next_crash = Some(fault);
                self.after(if runs { ELECTION / 2 } else { 0 }, Event::Crash(member));
                (0..rng.random_range(1..4)).filter(|_| runs).for_each(|_| _ = self.write(member));
            }
            Kind::KillAfterResponse if runs => {
                // Without a response, the kill comes a little later.
                self.host(member).next_crash = Some(fault);
                self.after(ELECTION, Event::Crash(member));
                self.write(member);
            }
            Kind::FailingDisk => {
                self.host(member).disk.faults().syncs_until_failure = Some(rng.random_range(0..20))
            }
            Kind::FailingLater => self.host(member).later_sync_failure = Some(rng.random_range(0..8)),
            Kind::FailingIo => {
                self.host(member).disk.faults().ios_until_failure = Some(rng.random_range(0..20))
            }
            Kind::LostWrite if runs => self.host(member).disk.faults().loses_write = true,
            Kind::RollBack if can_spare => {
                let (disk, term) = (
                    self.host(random_member).disk.durable_copy(),
                    self.process(random_member).stepper.status.applied_term(),
                );
                let past =
                    DiskSnapshot { member: random_member, disk, term, changed_at: self.oracle.changed_at };
                return self.after(lasts / 4, Event::RollBack(past));
            }
            Kind::FullDisk
            | Kind::SlowDisk
            | Kind::StalledDisk
            | Kind::StuckApply
            | Kind::FastTicks
            | Kind::BadNetwork => self.begin_fault(member, kind, until),
            Kind::StalledAndIsolated if runs => {
                self.begin_fault(member, Kind::StalledDisk, until + rng.random_range(0..2 * ELECTION));
                self.cut_links(until, |from, to| from == member || to == member);
                (0..rng.random_range(1..16)).for_each(|_| _ = self.write(member));
            }
            Kind::BitFlip if can_spare => {
                // A flip at the end of a log can go unnoticed, and only a third member makes up for that.
                let ending = if rng.random() || self.settings.has_witness { DATABASE } else { ".wal" };
                self.crash(member, lasts / 4);
                self.host(member).disk.flip_bit(ending, &mut rng);
                self.host(member).corrupted = Some(ending);
                self.host(member).durable = DurableState::default();
            }
            Kind::LiveBitFlip if can_spare => return self.flip_live_bit(member, lasts, &mut rng),
            Kind::LogCorruptionReported if runs => {
                self.process(member).stepper.state().reports_log_corruption = true
            }
            Kind::Pause => self.host(member).busy_until = until,
            Kind::ClockJump => {
                self.host(member).jumped.fetch_add(lasts, Ordering::Relaxed);
                self.oracle.now += lasts;
            }
            Kind::Isolation => {
                self.cut_links(until, |from, to| from == member || to == member);
                // A firewall that rejects packets makes a living member look gone.
                if rng.random() {
                    self.report_gone(member);
                }
            }
            Kind::Cuts => self.cut_links(until, |_, _| rng.random_ratio(1, 3)),
            Kind::MoveLeader if runs => self.process(member).stepper.proposer.transfer_leader(random_member),
            Kind::Replacement if can_spare => self.replace(member),
            Kind::MemberChange
                if self.hosts.values().all(|host| !host.has_lost_data()) && self.goals.is_empty() =>
            {
                self.change_members(member, &mut rng)
            }
            Kind::PeerCut => self.cut_links(until, |from, to| from != WITNESS && to != WITNESS),
            Kind::BadWitnessLink => self.begin_fault(WITNESS, Kind::BadNetwork, until),
            Kind::WitnessChange if self.is_stable() => {
                self.goals.extend([(WITNESS, Goal::NoWitness), (WITNESS, Goal::Witness)])
            }
            _ => return,
        }
        self.count(&format!("fault {kind:?}"));
    }

    pub(super) fn cut_links(&mut self, until: Millis, mut is_cut: impl FnMut(u64, u64) -> bool) {
        let parties = || self.hosts.keys().copied().chain(self.settings.has_witness.then_some(WITNESS));
        let links = parties().flat_map(|from| parties().map(move |to| (from, to)));
        self.network
            .cut_until
            .extend(links.filter(|(from, to)| is_cut(*from, *to)).map(|link| (link, until)));
    }

    pub(super) fn carry_out_crash(&mut self, member: u64) {
        let Some(fault) = self.hosts.get_mut(&member).and_then(|host| host.next_crash.take()) else { return };
        if fault.kind == Kind::KillAfterResponse {
            self.report_gone(member);
            return self.kill_process(member, fault.lasts);
        }
        if fault.kind == Kind::Crash {
            if fault.seed % 4 != 0 {
                self.report_gone(member);
            }
            return self.crash(member, fault.lasts);
        }
        for member in self.hosts.keys().copied().collect::<Vec<_>>() {
            let down = self.rng.random_range(0..=fault.lasts / 4);
            self.crash(member, down);
        }
    }

    /// Rolls a disk back, unless that would lose a vote or an entry that the quorum needs: raft cannot detect those
    /// losses.
    pub(super) fn try_roll_back(&mut self, DiskSnapshot { member, disk, term, changed_at }: DiskSnapshot) {
        if !self.is_stable()
            || self.oracle.changed_at != changed_at
            || self.leader().is_none_or(|leader| leader == member)
        {
            return;
        }
        let last = self.process(member).stepper.status.last_index();
        let mut statuses = self.hosts.values().filter_map(|host| host.status());
        if statuses.all(|status| status.term() == term && status.applied() >= last) {
            self.restore_disk(member, disk);
            self.count("fault RollBack");
        }
    }

    pub(super) fn restore_disk(&mut self, member: u64, disk: Disk) {
        let last = self.process(member).stepper.status.last_index();
        self.crash(member, 0);
        let host = self.host(member);
        (host.disk, host.missing_index, host.durable) = (disk, Some(last), DurableState::default());
    }
}
