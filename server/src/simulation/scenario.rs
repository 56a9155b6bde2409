//! Scenarios: tests of a cluster that run in one thread and in simulated time, and do the same in every run.
//!
//! ```text
//! let mut cluster = cluster(3);
//! let [leader, follower, _] = cluster.leader_first();
//! cluster.put(leader, "key", "old")?;
//!
//! cluster.partition(&[leader]);
//! cluster.run_until_idle();
//! cluster.put(follower, "key", "new")?;
//! assert_eq!(cluster.get_local(leader, "key")?.as_deref(), Some("old"));
//!
//! cluster.heal();
//! cluster.run_until_idle();
//! assert_eq!(cluster.get(leader, "key")?.as_deref(), Some("new"));
//! ```
//!
//! Members have the ids 1, 2 and so on. This file has time, faults and membership; `scenario_clients.rs` has the RPCs,
//! `scenario_witness.rs` the witness, `steady_client.rs` a load, and `tests` the scenarios. The oracle checks its
//! invariants at every step, as in a seeded run.
//!
//! **Time** passes only while a test waits: in `run_until_idle`, `run_until` and `run_for`, and for a response. A fault
//! starts at once, and lasts until the test ends it. So a fault between `send` and `wait` meets a request in flight. No
//! call is retried. A wait that takes two simulated minutes fails, and prints the state of each member.
//!
//! **Seeds** decide the delays of the network and the disks, and so who becomes leader. A scenario must pass with any
//! seed. The default is 0; `GRAVEN_SEED` selects another, and prints a trace:
//!
//! ```text
//! GRAVEN_SEED=7 cargo test -p graven-server --lib simulation::tests::outages
//! ```
//!
//! **Cores**: every other member has spare cores, and the rest have few. The full size of the tests swaps them, and so
//! does the next seed.
//!
//! **Not simulated** are sockets, flags, signals, and `crate::run`, which starts and stops a member. Test those in
//! `tests/system/cluster`. Also:
//!
//! - A member has no connections to its peers, so the strict reconfiguration check rejects a MemberAdd in a cluster of
//!   several voters. Use [`Scenario::add_learner`].
//! - Requests between peers lose their headers, and so the token of a forwarded promotion.
//! - Password hashes, long reads and the Hash RPCs run on real threads, which simulated time does not wait for.
//! - Timers that do not come from the member's `Environment` never expire. So a MoveLeader that succeeds gets no
//!   response, and a lease request or a promotion never times out.

use harness::test_size;
use replication::Status;

use super::capacity::Volume;
use super::database::DATABASE;
use super::disk_faults::Disk;
use super::durability::DurableState;
use super::operator::Goal;
use super::plan::{Case, ELECTION, Millis, ODD_IDS, Settings, TICK, plan};
use super::world::{Event, World};

/// The limit of every wait. The longest timer is the retry of a checkpoint on a full disk, after a minute.
const MAX_WAIT: Millis = 120 * ELECTION;
/// A member's request timeout. Its elections, its poll of versions and its check of a downgrade take less.
const REQUEST_TIMEOUT: Millis = 5000 + 2 * ELECTION;
/// The duration of a fault that only the test ends.
const FOREVER: Millis = 1 << 40;
const PAGE_BYTES: usize = 4096;

/// An idle cluster of this many voters.
pub(super) fn cluster(voters: u64) -> Scenario {
    cluster_with(voters, |_| {})
}

/// Like [`cluster`], after `adjust` has changed the settings.
pub(super) fn cluster_with(voters: u64, adjust: impl FnOnce(&mut Settings)) -> Scenario {
    seeded_cluster(test_size::seed(0), voters, adjust)
}

/// Like [`cluster_with`], for a test that chooses its seeds.
pub(super) fn seeded_cluster(seed: u64, voters: u64, adjust: impl FnOnce(&mut Settings)) -> Scenario {
    let mut settings = Settings {
        voters,
        checkpoint_entries: 30,
        catch_up_entries: 10,
        slow_member: 0,
        retention: None,
        hash_check_interval: 0,
        outdated_member: 0,
        spare_cores: if seed.is_multiple_of(2) == test_size::is_full() { !ODD_IDS } else { ODD_IDS },
        ..plan(Case::of(seed, None)).0
    };
    adjust(&mut settings);
    let mut cluster = Scenario::new(seed, settings);
    cluster.world.is_verbose = test_size::chosen_seed().is_some();
    cluster.run_until_idle();
    cluster
}

pub(super) struct Scenario {
    pub(super) world: World,
}

/// The part of a member's state that does not change in an idle cluster.
#[derive(PartialEq, Eq)]
struct MemberState {
    term: u64,
    leader: u64,
    last_change: Option<usize>,
    is_recovering: bool,
    is_lagging: bool,
    is_out_of_space: bool,
}

// Time.
impl Scenario {
    /// A cluster whose members have not started yet.
    pub(super) fn new(seed: u64, settings: Settings) -> Scenario {
        let mut world = World::idle(seed, settings);
        world.after(0, Event::Operator);
        Scenario { world }
    }

    /// Runs until nothing is left to do: no request or membership change is in progress, and no member's state has
    /// changed for longer than any of its timers. Leases that expire within that time, about 8 s, are gone afterward.
    #[track_caller]
    pub(super) fn run_until_idle(&mut self) {
        let longest_timer = REQUEST_TIMEOUT.max(self.world.settings.hash_check_interval);
        let mut states = self.states();
        let mut changed_at = self.world.now;
        self.run_in_steps(TICK, "an idle cluster", |cluster| {
            let latest = cluster.states();
            if latest != states || cluster.has_work() {
                states = latest;
                changed_at = cluster.world.now;
            }
            cluster.world.now > changed_at + longest_timer + ELECTION
        });
    }

    /// Runs until `holds`, which is called every millisecond. `what` names the condition in the failure.
    #[track_caller]
    pub(super) fn run_until(&mut self, what: &str, holds: impl FnMut(&mut Scenario) -> bool) {
        self.run_in_steps(1, what, holds);
    }

    /// For a test whose subject is a duration, such as a TTL.
    pub(super) fn run_for(&mut self, time: Millis) {
        self.world.run_until(self.world.now + time);
    }

    #[track_caller]
    fn run_in_steps(&mut self, step: Millis, what: &str, mut holds: impl FnMut(&mut Scenario) -> bool) {
        let deadline = self.world.now + MAX_WAIT;
        while !holds(self) {
            assert!(self.world.now < deadline, "{MAX_WAIT} ms without {what}: {}", self.world.describe());
            self.run_for(step);
        }
    }

    fn states(&self) -> Vec<Option<MemberState>> {
        let state = |status: &Status| MemberState {
            term: status.term(),
            leader: status.leader(),
            last_change: self.world.oracle.last_change(status.applied()),
            is_recovering: status.is_recovering(),
            is_lagging: status.lag().is_some(),
            is_out_of_space: status.is_out_of_space(),
        };
        self.world.hosts.values().map(|host| host.status().map(state)).collect()
    }

    /// Whether something is still to happen, although it may take longer than the members' timers.
    fn has_work(&self) -> bool {
        let world = &self.world;
        let has_space = world.hosts.values().all(|host| !host.disk.faults().capacity.is_limited());
        let mut awake = world.hosts.values().filter(|host| host.busy_until <= world.now);
        !world.goals.is_empty()
            || awake.any(|host| {
                let is_out_of_space = host.status().is_some_and(Status::is_out_of_space);
                !world.rpcs.open_at(host.id).is_empty() || (has_space && is_out_of_space)
            })
    }
}

// Observations.
impl Scenario {
    /// The raft status of a running member.
    #[track_caller]
    pub(super) fn status(&self, member: u64) -> &Status {
        self.world.hosts[&member].status().expect("the member runs")
    }

    /// The leader of the highest term.
    #[track_caller]
    pub(super) fn leader(&self) -> u64 {
        self.world.leader().expect("a member is the leader")
    }

    /// All members: the leader, then the others in the order of their ids.
    #[track_caller]
    pub(super) fn leader_first<const N: usize>(&self) -> [u64; N] {
        let leader = self.leader();
        let mut members: Vec<u64> = self.world.hosts.keys().copied().collect();
        members.sort_by_key(|member| *member != leader);
        members.try_into().expect("the pattern has a place for each member")
    }

    /// How often the simulation has counted this, such as `snapshots installed`.
    pub(super) fn count(&self, what: &str) -> u64 {
        self.world.counts.get(what).copied().unwrap_or(0)
    }
}

// Faults of the network and of processes.
impl Scenario {
    /// Cuts the links between these members and the others, in both directions. Clients still reach every member.
    pub(super) fn partition(&mut self, members: &[u64]) {
        self.world.trace_line(format_args!("partition {members:?}"));
        self.world.cut_links(FOREVER, |from, to| members.contains(&from) != members.contains(&to));
    }

    pub(super) fn heal(&mut self) {
        self.world.trace_line(format_args!("heal"));
        self.world.network.cut_until.clear();
    }

    /// Stops a member as a power cut does: it may also lose what it has not synced.
    pub(super) fn kill(&mut self, member: u64) {
        self.world.trace_line(format_args!("kill {member}"));
        self.world.crash(member, FOREVER);
    }

    /// Stops a member as `kill -9` does: the other members see its connections end, and it must remember what it has shown.
    pub(super) fn kill_process(&mut self, member: u64) {
        self.world.report_gone(member);
        self.world.trace_line(format_args!("kill the process of {member}"));
        self.world.kill_process(member, FOREVER);
    }

    /// Starts a member that is down, and waits until its process runs. It may not have a leader yet.
    #[track_caller]
    pub(super) fn start(&mut self, member: u64) {
        assert!(!self.world.running().contains(&member), "member {member} is running");
        self.world.host(member).busy_until = 0;
        self.run_until("a start", |cluster| cluster.world.running().contains(&member));
    }

    /// Kills these members at the same time, and starts them again.
    #[track_caller]
    pub(super) fn restart(&mut self, members: &[u64]) {
        members.iter().for_each(|member| self.kill(*member));
        members.iter().for_each(|member| self.start(*member));
    }

    /// Suspends a member, as SIGSTOP does. Its clock goes on, and messages and requests wait for it.
    pub(super) fn freeze(&mut self, member: u64) {
        self.world.trace_line(format_args!("freeze {member}"));
        self.world.host(member).busy_until = FOREVER;
    }

    pub(super) fn resume(&mut self, member: u64) {
        self.world.trace_line(format_args!("resume {member}"));
        self.world.host(member).busy_until = 0;
    }
}

// Faults of disks.
impl Scenario {
    /// The member's files cannot grow, and another program takes the space that it frees. The member can still use what
    /// its files have preallocated.
    pub(super) fn fill_disk(&mut self, member: u64) {
        self.limit_disk(member, Volume::Shared, i64::MIN);
    }

    /// See [`Capacity::limit`](super::capacity::Capacity::limit).
    pub(super) fn limit_disk(&mut self, member: u64, volume: Volume, free_bytes: i64) {
        self.world.trace_line(format_args!("{member} has {free_bytes} bytes free on {volume:?}"));
        self.world.host(member).disk.faults().capacity.limit(volume, free_bytes);
    }

    pub(super) fn free_disk(&mut self, member: u64) {
        self.world.host(member).disk.faults().capacity.remove_limit();
    }

    /// A copy of the member's durable files.
    pub(super) fn copy_disk(&self, member: u64) -> Disk {
        self.world.hosts[&member].disk.durable_copy()
    }

    /// Kills a member and gives it other files. The oracle accepts that it has lost entries.
    pub(super) fn replace_disk(&mut self, member: u64, disk: Disk) {
        self.kill(member);
        let last_index = self.world.oracle.last().index;
        let host = self.world.host(member);
        host.disk = disk;
        host.missing_index = Some(last_index);
        host.durable = DurableState::default();
    }

    /// Kills a member and corrupts both meta pages of its database. It starts again without files, to recover from its
    /// peers.
    pub(super) fn corrupt_database(&mut self, member: u64) {
        self.kill(member);
        let host = self.world.host(member);
        for offset in (0..64).chain(PAGE_BYTES..PAGE_BYTES + 64) {
            host.disk.fake.flip_bits(DATABASE, offset, 0xff);
        }
        host.corrupted = Some(DATABASE);
        host.durable = DurableState::default();
    }

    /// The member reports wrong hashes to its peers: all of them, or only the one at this revision.
    pub(super) fn falsify_hashes(&mut self, member: u64, revision: Option<i64>) {
        self.world.oracle.diverged = Some(member);
        self.world.oracle.diverged_revision = revision;
    }
}

// Membership. Each change is proposed until it is committed, without the checks of the Cluster service.
impl Scenario {
    /// Returns the id of the learner, which is not started yet.
    #[track_caller]
    pub(super) fn add_learner(&mut self) -> u64 {
        let learner = self.begin_adding_learner();
        self.finish_membership_change();
        learner
    }

    /// Like [`Scenario::add_learner`], but no time passes.
    pub(super) fn begin_adding_learner(&mut self) -> u64 {
        let learner = self.world.join(Goal::Learner);
        self.world.host(learner).busy_until = FOREVER;
        learner
    }

    #[track_caller]
    pub(super) fn promote(&mut self, learner: u64) {
        self.world.goals.push_back((learner, Goal::Promoted));
        self.finish_membership_change();
    }

    /// Removes a member, and then its host.
    #[track_caller]
    pub(super) fn remove(&mut self, member: u64) {
        self.world.goals.push_back((member, Goal::Removed));
        self.finish_membership_change();
        self.world.close_connections(member);
    }

    #[track_caller]
    pub(super) fn move_leader(&mut self, to: u64) {
        let leader = self.leader();
        self.world.process(leader).stepper.proposer.transfer_leader(to);
        self.run_until("a leader transfer", |cluster| cluster.world.leader() == Some(to));
    }

    #[track_caller]
    fn finish_membership_change(&mut self) {
        self.run_until("a membership change", |cluster| cluster.world.goals.is_empty());
    }
}
