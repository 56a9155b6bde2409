//! The phases of a run: no faults, faults, convergence, and final scenarios with known outcomes.

use bytes::Bytes;
use rand::RngExt as _;
use replication::{Apply as _, Bootstrap, Membership};

use super::clients::Read;
use super::database::DATABASE;
use super::durability::DurableState;
use super::operator::Goal;
use super::plan::{ELECTION, FAULTS_END, FAULTS_START, Kind, Millis, TICK};
use super::request::Request;
use super::world::World;

impl World {
    /// The first part of `simulate`, up to this time.
    pub(super) fn run_faults_until(&mut self, end: Millis) {
        self.trace_line(format_args!("{:?}", self.settings));
        self.run_until(FAULTS_START);
        assert_eq!(self.oracle.rejections, 0, "requests fail without a fault");
        assert!(self.oracle.leaders.len() <= 1, "the leader changes without a fault");
        (0..self.settings.learners).for_each(|_| _ = self.join(Goal::Learner));
        self.run_until(end.max(FAULTS_START));
    }

    pub(super) fn simulate(&mut self) {
        self.run_faults_until(FAULTS_END);
        for host in self.hosts.values_mut() {
            let mut faults = host.disk.faults();
            (
                host.later_sync_failure,
                faults.syncs_until_failure,
                faults.ios_until_failure,
                faults.loses_write,
            ) = (None, None, None, false);
        }
        // Let all delayed messages arrive.
        self.run_until(FAULTS_END + 5 * ELECTION);
        self.within(20 * ELECTION, "a leader", |world| world.leader().is_some());
        self.converge();
        if self.settings.has_witness {
            return (0..2).for_each(|_| self.survive_with_witness());
        }
        self.block_leaders_apply();
        self.stall_leaders_disk();
        self.truncate_stalled_write();
        self.corrupt_a_database();
        self.disturb();
        self.end();
    }

    fn within(&mut self, limit: Millis, what: &str, mut holds: impl FnMut(&mut World) -> bool) {
        let deadline = self.now + limit;
        while !holds(self) {
            assert!(self.now < deadline, "{limit} ms without {what}: {}", self.describe());
            self.run_until(self.now + TICK / 2);
        }
    }

    pub(super) fn describe(&self) -> String {
        let members = self.hosts.values().map(|host| {
            let stands = host
                .status()
                .map(|it| (it.term(), it.leader(), it.applied(), it.last_index(), it.is_recovering()));
            let waiting =
                host.process.as_ref().map(|process| (process.calls.len(), process.read_calls.len()));
            format!(
                "\n{}: term, leader, applied, last, recovering {stands:?}; writes, reads {waiting:?}",
                host.id
            )
        });
        format!("{:?}, goals {:?}{}", self.oracle.membership, self.goals, members.collect::<String>())
    }

    /// All members have applied and delivered everything, and no call is pending.
    fn is_quiescent(&mut self) -> bool {
        let (index, revision) = (self.oracle.last().index, self.oracle.model.revision());
        let Some(leader) = self.leader().filter(|_| self.is_stable()) else { return false };
        self.hosts.values_mut().filter_map(|host| host.process.as_mut()).all(|process| {
            process.shared.watcher.is_stalled = false;
            let status = &process.stepper.status;
            (status.leader(), status.applied(), status.last_index(), status.proposals_pending())
                == (leader, index, index, 0)
                && !status.is_recovering()
                && process.calls.is_empty()
                && process.read_calls.is_empty()
                && process.shared.watcher.due(&self.oracle.model) > revision
                && !process.stepper.state().reports_log_corruption
        })
    }

    /// Waits for the leases to expire, then writes and reads on every member.
    fn converge(&mut self) {
        self.within(60 * ELECTION, "convergence", |world| {
            world.oracle.model.leases.is_empty() && world.is_quiescent() && world.have_tasks_finished()
        });
        self.within(20 * ELECTION, "a write at each member", |world| {
            let rejections = world.oracle.rejections;
            for member in world.running() {
                world.write(member);
                world.read_index(member, Read { key: b'a', floor: world.oracle.acknowledged });
            }
            world.within(20 * ELECTION, "responses", World::is_quiescent);
            world.oracle.rejections == rejections
        });
        for member in self.running() {
            let state = self.process(member).stepper.state();
            assert_eq!(state.view().audit().unwrap(), [""; 0], "the store of member {member}");
            assert_eq!(Membership::decode(&state.stored_conf_state()).unwrap(), self.oracle.membership);
        }
    }

    /// Returns the request's id.
    pub(super) fn write(&mut self, member: u64) -> u64 {
        self.propose(member, Request::Put { key: b'a', value: Bytes::from_static(b"last"), lease: 0 });
        self.oracle.next_id() - 1
    }

    /// The leader, and another voter if the cluster can spare one.
    fn roles(&mut self) -> (u64, Option<u64>) {
        let (leader, voters) = (self.leader().unwrap(), &self.oracle.membership.voters);
        (leader, voters.iter().copied().find(|member| *member != leader && voters.len() >= 3))
    }

    /// One scenario that the cluster survives.
    fn disturb(&mut self) {
        let (leader, Some(follower)) = self.roles() else { return };
        match self.settings.scenario % 4 {
            0 => self.roll_back(follower),
            1 => self.transfer_leadership(leader, follower),
            2 => self.fail_over(leader, follower),
            _ => self.catch_up_under_load(leader, follower),
        }
    }

    /// One scenario after which the cluster is not the same.
    fn end(&mut self) {
        match self.roles().1 {
            Some(follower) if self.settings.hash_check_interval > 0 => self.diverge(follower),
            Some(follower) if self.settings.scenario % 3 == 1 => self.wipe(follower),
            _ => self.force_new_cluster(),
        }
    }

    /// After any faults, the members return to two copies by themselves, and the follower survives the leader.
    fn survive_with_witness(&mut self) {
        self.within(60 * ELECTION, "two copies", |world| world.has_two_copies() && world.is_quiescent());
        let leader = self.leader().unwrap();
        self.report_gone(leader);
        self.crash(leader, 30 * ELECTION);
        let survivor = self.running()[0];
        self.within(5 * ELECTION, "a leader that is alone", |world| {
            world.process(survivor).stepper.status.witness().is_alone
        });
        self.serve(survivor, "the lost member");
        self.host(leader).busy_until = 0;
        self.converge();
    }

    /// The followers serve without the leader's apply, and it stays their leader.
    fn block_leaders_apply(&mut self) {
        let (leader, Some(follower)) = self.roles() else { return };
        self.count("leaders with a stuck apply");
        let (term, end) = (self.process(leader).stepper.status.term(), self.now + 3 * ELECTION);
        self.begin_fault(leader, Kind::StuckApply, end);
        self.serve(follower, "the leader's apply");
        self.run_until(end);
        let terms = self.hosts.values().map(|host| host.status().unwrap().term());
        assert_eq!(
            (self.leader(), terms.max()),
            (Some(leader), Some(term)),
            "a stuck apply costs the leadership"
        );
        self.converge();
    }

    /// The followers commit without the leader's disk, and then one of them takes over.
    fn stall_leaders_disk(&mut self) {
        let (leader, Some(follower)) = self.roles() else { return };
        self.count("leaders with a stalled disk");
        self.begin_fault(leader, Kind::StalledDisk, self.now + 5 * ELECTION);
        self.serve(follower, "the leader's disk");
        self.within(3 * ELECTION, "a hand-over", |world| world.leader().is_some_and(|next| next != leader));
        self.lasting.clear();
        self.converge();
    }

    /// A new leader replaces an entry while its predecessor is still writing it.
    fn truncate_stalled_write(&mut self) {
        // Let the log seal itself, so that the write that stalls is the entry's.
        self.run_until(self.now + 5 * TICK);
        let (leader, Some(_)) = self.roles() else { return };
        let (term, end) = (self.oracle.last().term, self.now + 30 * ELECTION);
        self.begin_fault(leader, Kind::StalledDisk, end);
        self.cut_links(end, |from, to| from == leader || to == leader);
        self.write(leader);
        self.within(20 * ELECTION, "a new leader", |world| world.oracle.last().term > term);
        self.network.cut_until.clear();
        self.run_until(self.now + ELECTION);
        self.lasting.clear();
        self.converge();
    }

    /// A follower replaces its corrupt database. During the faults, a cluster is rarely stable enough for that.
    fn corrupt_a_database(&mut self) {
        let (_, Some(follower)) = self.roles() else { return };
        self.crash(follower, 0);
        let host = self.hosts.get_mut(&follower).unwrap();
        (0..20).for_each(|_| host.disk.flip_bit(DATABASE, &mut self.rng));
        (host.corrupted, host.durable) = (Some(DATABASE), DurableState::default());
        self.converge();
    }

    /// A write and a read at this member succeed before anything can time out.
    fn serve(&mut self, member: u64, despite: &str) {
        let (id, rejections) = (self.write(member), self.oracle.rejections);
        self.read_index(member, Read { key: b'a', floor: self.oracle.acknowledged });
        self.within(ELECTION, &format!("responses that need not wait for {despite}"), |world| {
            world.oracle.outcomes.contains_key(&id) && world.process(member).read_calls.is_empty()
        });
        assert_eq!(self.oracle.rejections, rejections, "requests fail because of {despite}");
    }

    fn wipe(&mut self, member: u64) {
        self.count("end: wiped");
        self.crash(member, 0);
        let host = self.host(member);
        host.disk.fake.remove_files(|_| true);
        host.durable = DurableState::default();
        (host.bootstrap, host.wiped_rejections) = (Bootstrap::Join, Some(0));
        self.within(10 * ELECTION, "a rejection at each start", |world| {
            world.host(member).wiped_rejections > Some(1)
        });
    }

    /// Simulates a disk that ignored its last syncs.
    fn roll_back(&mut self, member: u64) {
        self.count("end: rolled back");
        let copy = self.host(member).disk.durable_copy();
        self.converge();
        self.run_until(self.now + ELECTION);
        self.restore_disk(member, copy);
        self.converge();
    }

    fn transfer_leadership(&mut self, leader: u64, follower: u64) {
        self.count("end: handed over");
        let rejections = self.oracle.rejections;
        self.process(leader).stepper.proposer.transfer_leader(follower);
        for _ in 0..20 {
            self.running().into_iter().for_each(|member| _ = self.write(member));
            self.run_until(self.now + self.settings.latency / 2);
        }
        self.converge();
        assert_eq!(
            (self.leader(), self.oracle.rejections),
            (Some(follower), rejections),
            "no write fails for a hand-over"
        );
    }

    fn fail_over(&mut self, leader: u64, follower: u64) {
        self.count("end: failed over");
        self.crash(leader, 30 * ELECTION);
        self.write(follower);
        let term = self.oracle.last().term;
        self.within(20 * ELECTION, "a new leader", |world| world.oracle.last().term > term);
        self.within(ELECTION / 2, "word of a forwarded write", |world| {
            world.process(follower).calls.is_empty()
        });
        self.host(leader).busy_until = 0;
        self.converge();
    }

    /// More entries are written during the snapshot transfer than the leader normally keeps.
    fn catch_up_under_load(&mut self, leader: u64, follower: u64) {
        self.count("end: caught up");
        // One that the leader sends while the follower is down does not arrive.
        let received = |world: &World| world.counts.get("snapshots received").copied().unwrap_or(0);
        let before = received(self);
        self.crash(follower, ELECTION);
        for _ in 0..60 {
            (0..2).for_each(|_| _ = self.write(leader));
            self.run_until(self.now + TICK);
        }
        self.converge();
        assert!(received(self) <= before + 1, "one snapshot is not enough");
    }

    fn diverge(&mut self, member: u64) {
        self.count("end: diverged");
        self.oracle.diverged = Some(member);
        self.within(4 * self.settings.hash_check_interval, "the alarm CORRUPT", |world| {
            world.oracle.has_corrupt_alarm()
        });
    }

    fn force_new_cluster(&mut self) {
        self.count("end: forced");
        if self.oracle.membership.learners.is_empty() {
            self.join(Goal::Learner);
            self.converge();
        }
        let Membership { voters, learners } = &self.oracle.membership;
        let candidates = if self.settings.scenario % 4 == 3 { learners } else { voters };
        let survivor = candidates[self.rng.random_range(0..candidates.len())];
        // The new cluster has only what the survivor has written, which may be less than it has applied.
        self.within(20 * ELECTION, "an idle survivor", |world| {
            world.is_quiescent() && world.process(survivor).stepper.is_idle()
        });
        self.hosts.retain(|member, _| *member == survivor);
        self.crash(survivor, 0);
        self.host(survivor).is_forced = true;
        self.converge();
        assert_eq!(self.oracle.membership, Membership { voters: vec![survivor], learners: Vec::new() });
    }
}
