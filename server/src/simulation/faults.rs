//! Faults strike. Data is lost on one member at a time, and only where the others are a quorum without it.

use std::sync::atomic::Ordering;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::database::DATABASE;
use super::plan::{Fault, Kind};
use super::world::World;

impl World {
    pub(super) fn suffers(&self, member: u64, kind: Kind) -> bool {
        self.lasting.iter().any(|(who, what, until)| (*who, *what) == (member, kind) && *until > self.now)
    }

    pub(super) fn strike(&mut self, fault: Fault) {
        let Fault { kind, lasts, seed, .. } = fault;
        let (mut rng, until) = (ChaCha8Rng::seed_from_u64(seed), self.now + lasts);
        let all: Vec<u64> = self.hosts.keys().copied().collect();
        let anybody = all[rng.random_range(0..all.len())];
        let member = self.leader().filter(|_| rng.random()).unwrap_or(anybody);
        self.tell(format_args!("it strikes {member}"));
        let (runs, can_spare) = (
            self.hosts[&member].process.is_some(),
            self.is_whole() && self.oracle.membership.voters.len() >= 3,
        );
        match kind {
            Kind::Crash => self.crash(member, lasts),
            Kind::PowerCut => {
                all.into_iter().for_each(|member| self.crash(member, rng.random_range(0..=lasts / 4)))
            }
            Kind::FailingDisk => self.host(member).disk.medium().fuse = Some(rng.random_range(0..20)),
            Kind::FailingLater => self.host(member).later_fuse = Some(rng.random_range(0..8)),
            Kind::FullDisk | Kind::SlowDisk | Kind::FastTicks | Kind::BadNetwork => {
                self.lasting.retain(|(.., until)| *until > self.now);
                self.lasting.push((member, kind, until));
            }
            Kind::Damage if can_spare => {
                let ending = if rng.random() { DATABASE } else { ".wal" };
                self.crash(member, lasts / 4);
                self.host(member).disk.damage(ending, &mut rng);
                self.host(member).damaged = Some(ending);
            }
            Kind::LogDistrusted if runs => self.process(member).stepper.state().distrusts_log = true,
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
            Kind::MoveLeader if runs => self.process(member).stepper.proposer.transfer_leader(anybody),
            Kind::Replacement if can_spare => self.replace(member),
            Kind::MemberChange
                if self.hosts.values().all(|host| host.damaged.is_none()) && self.goals.is_empty() =>
            {
                self.change_members(member, &mut rng)
            }
            _ => return,
        }
        self.count(&format!("fault {kind:?}"));
    }
}
