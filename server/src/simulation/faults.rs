//! Injects faults. Only one member at a time loses data, and only if the others have a quorum without it.

use std::sync::atomic::Ordering;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::database::DATABASE;
use super::disk_faults::Disk;
use super::durability::DurableState;
use super::plan::{Fault, Kind};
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
        self.lasting.iter().any(|(who, what, until)| (*who, *what) == (member, kind) && *until > self.now)
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        let Fault { kind, lasts, seed, .. } = fault;
        let (mut rng, until) = (ChaCha8Rng::seed_from_u64(seed), self.now + lasts);
        let all: Vec<u64> = self.hosts.keys().copied().collect();
        let random_member = all[rng.random_range(0..all.len())];
        let member = self.leader().filter(|_| rng.random()).unwrap_or(random_member);
        self.trace_line(format_args!("it strikes {member}"));
        let (runs, can_spare) = (
            self.hosts[&member].process.is_some(),
            self.is_stable() && self.oracle.membership.voters.len() >= 3,
        );
        match kind {
            Kind::Crash => self.crash(member, lasts),
            Kind::PowerCut => {
                all.into_iter().for_each(|member| self.crash(member, rng.random_range(0..=lasts / 4)))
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
            Kind::FullDisk | Kind::SlowDisk | Kind::FastTicks | Kind::BadNetwork => {
                self.lasting.retain(|(.., until)| *until > self.now);
                self.lasting.push((member, kind, until));
            }
            Kind::BitFlip if can_spare => {
                let ending = if rng.random() { DATABASE } else { ".wal" };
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
            Kind::Isolation | Kind::Cuts => {
                for link in all.iter().flat_map(|from| all.iter().map(|to| (*from, *to))) {
                    if if kind == Kind::Cuts {
                        rng.random_ratio(1, 3)
                    } else {
                        link.0 == member || link.1 == member
                    } {
                        self.network.cut_until.insert(link, until);
                    }
                }
            }
            Kind::MoveLeader if runs => self.process(member).stepper.proposer.transfer_leader(random_member),
            Kind::Replacement if can_spare => self.replace(member),
            Kind::MemberChange
                if self.hosts.values().all(|host| !host.has_lost_data()) && self.goals.is_empty() =>
            {
                self.change_members(member, &mut rng)
            }
            _ => return,
        }
        self.count(&format!("fault {kind:?}"));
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
