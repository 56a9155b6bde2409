//! The log or database disks of a cluster fill up one after the other, in any order, with puts alone.
//!
//! - While a quorum has room, a client that uses all members in turn never waits three election timeouts for a write.
//! - Without such a quorum, puts are rejected, and a deletion and a compaction succeed.
//! - A member that passes its probes has applied what was committed three election timeouts ago.
//! - Once there is space again, all members serve.
//!
//! With `GRAVEN_SEEDS=1`, the test prints a trace.

use std::collections::VecDeque;

use bytes::Bytes;
use harness::test_size;
use harness::test_size::sized;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use replication::{RejectReason, Status};

use super::capacity::Volume;
use super::plan::{Case, ELECTION, Millis, Settings, TICK, plan};
use super::request::{KEYS, Request};
use super::scenario::Scenario;

const SEEDS: u64 = 8;
const MAX_OUTAGE: Millis = 3 * ELECTION;
/// The dirty bytes at which a member's memory is full.
const MEMORY_BYTES: usize = 512 << 10;
const MAX_VALUE_BYTES: usize = 3800;
/// Puts after each new limit: enough to fill the volume, and then the memory.
const PUTS: u64 = 350;

struct Workload {
    cluster: Scenario,
    /// The member that gets the client's next request.
    endpoint: u64,
    /// The last committed index at recent times.
    commits: VecDeque<(Millis, u64)>,
}

/// What `/readyz` requires of a member, apart from a read.
fn is_ready(status: &Status) -> bool {
    status.leader() != 0 && status.lag().is_none()
}

impl Workload {
    fn new(seed: u64) -> Workload {
        let settings = Settings {
            voters: [3, 3, 5][(seed % 3) as usize],
            segment_bytes: 256 << 10,
            applied_bytes_per_turn: 4 << 20,
            memory_bytes: Some(MEMORY_BYTES),
            retention: None,
            ..plan(Case::of(seed, None)).0
        };
        Workload { cluster: Scenario::new(seed, settings), endpoint: 1, commits: VecDeque::new() }
    }

    fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.cluster.world.hosts.values().map(|host| host.status().expect("a full disk stops no member"))
    }

    fn pass(&mut self, time: Millis) {
        self.cluster.run_for(time);
        let now = self.cluster.world.now;
        self.commits.push_back((now, self.cluster.world.oracle.last().index));
        while let Some((_, index)) = self.commits.pop_front_if(|(at, _)| *at + MAX_OUTAGE <= now) {
            let stale = self.statuses().find(|status| is_ready(status) && status.applied() < index);
            assert_eq!(stale.map(Status::member_id), None, "a member is ready without entry {index}");
        }
    }

    fn wait_for(&mut self, limit: Millis, what: &str, holds: impl Fn(&Workload) -> bool) {
        let deadline = self.cluster.world.now + limit;
        while !holds(self) {
            assert!(self.cluster.world.now < deadline, "{limit} ms without {what}");
            self.pass(TICK / 4);
        }
    }

    /// Sends a request to the next member, and waits for its outcome.
    fn call(&mut self, request: Request) -> Result<(), RejectReason> {
        self.endpoint = self.endpoint % self.cluster.world.settings.voters + 1;
        let id = self.cluster.world.oracle.next_id();
        self.cluster.world.propose(self.endpoint, request);
        self.wait_for(MAX_OUTAGE, "a response", |it| it.cluster.world.oracle.outcomes.contains_key(&id));
        self.cluster.world.oracle.outcomes[&id]
    }

    fn random_put(&mut self, min_bytes: usize) -> Request {
        let mut contents = ChaCha8Rng::seed_from_u64(self.cluster.world.oracle.next_id());
        let rng = &mut self.cluster.world.rng;
        // Values that compress would not fill the disks.
        let mut value = vec![0; rng.random_range(min_bytes..=MAX_VALUE_BYTES)];
        contents.fill(&mut value[..]);
        let value = Bytes::from(value);
        Request::Put { key: rng.random_range(KEYS), value, lease: 0 }
    }

    /// Other clients write in bursts, so that entries are in flight when a disk fills up.
    fn write_burst(&mut self) {
        let member = self.cluster.world.rng.random_range(1..=self.cluster.world.settings.voters);
        for _ in 0..[0, 2, 6, 20][self.cluster.world.rng.random_range(0..4)] {
            let put = self.random_put(MAX_VALUE_BYTES / 2);
            self.cluster.world.propose(member, put);
        }
    }

    /// Retries on the other members. `request` is called for each attempt.
    fn succeed_within(&mut self, limit: Millis, what: &str, request: impl Fn(&mut Workload) -> Request) {
        let deadline = self.cluster.world.now + limit;
        loop {
            let request = request(self);
            let outcome = self.call(request);
            assert!(self.cluster.world.now <= deadline, "{limit} ms without {what}: {outcome:?}");
            if outcome.is_ok() {
                return;
            }
        }
    }

    /// Limits a volume of a member that has no limit yet, preferably the leader.
    fn limit_one_more(&mut self) {
        let hosts =
            self.cluster.world.hosts.values().filter(|host| !host.disk.faults().capacity.is_limited());
        let unlimited: Vec<u64> = hosts.map(|host| host.id).collect();
        let leader = self.cluster.world.leader().filter(|leader| unlimited.contains(leader));
        let rng = &mut self.cluster.world.rng;
        let member = leader.filter(|_| rng.random()).unwrap_or(*unlimited.choose(rng).unwrap());
        let volume = *[Volume::Log, Volume::Database, Volume::Shared].choose(rng).unwrap();
        let free_bytes = *[-(1 << 20), 0, 300 << 10].choose(rng).unwrap();
        self.cluster.limit_disk(member, volume, free_bytes);
    }

    fn write_with_a_quorum(&mut self, puts: u64) {
        let end = self.cluster.world.oracle.next_id() + puts;
        while self.cluster.world.oracle.next_id() < end {
            self.write_burst();
            self.succeed_within(MAX_OUTAGE, "a put, although a quorum has room", |it| it.random_put(1));
        }
    }

    /// Writes until each member has rejected a put, and one of them for lack of space. Returns false if that does not
    /// happen, as when the limited logs recycle their segments.
    fn write_until_full(&mut self) -> bool {
        let (end, mut rejections) = (self.cluster.world.oracle.next_id() + PUTS, Vec::new());
        while self.cluster.world.oracle.next_id() < end {
            self.write_burst();
            let put = self.random_put(MAX_VALUE_BYTES);
            match self.call(put) {
                Ok(()) => rejections.clear(),
                Err(why) => rejections.push(why),
            }
            if rejections.len() as u64 > self.cluster.world.settings.voters
                && rejections.contains(&RejectReason::NoSpace)
            {
                return true;
            }
        }
        false
    }

    fn check_without_a_quorum(&mut self) {
        // A log may regain room at any checkpoint.
        self.wait_for(MAX_OUTAGE, "one state on all ready members", |it| {
            let mut ready = it.statuses().filter(|status| is_ready(status));
            ready.next().is_some_and(|first| ready.all(|it| it.is_out_of_space() == first.is_out_of_space()))
        });
        for key in KEYS.skip(1) {
            self.succeed_within(MAX_OUTAGE, "a deletion", |_| Request::Delete(key));
        }
        self.succeed_within(MAX_OUTAGE, "a compaction", |it| {
            Request::Compact(it.cluster.world.oracle.model.revision())
        });
        assert_eq!(self.cluster.world.oracle.model.compacted, self.cluster.world.oracle.model.revision());
    }

    fn run(&mut self) {
        self.cluster.run_for(2 * ELECTION);
        self.wait_for(10 * ELECTION, "a leader", |it| it.statuses().all(is_ready));
        let voters = self.cluster.world.settings.voters;
        let puts = self.cluster.world.rng.random_range(1..100);
        self.write_with_a_quorum(puts);
        for _ in 0..voters / 2 {
            self.limit_one_more();
            self.write_with_a_quorum(PUTS);
            let lagging = self.statuses().filter(|status| status.lag().is_some()).count();
            (0..lagging).for_each(|_| self.cluster.world.count("lagging members"));
        }
        let is_full = (voters / 2..voters).any(|_| {
            self.limit_one_more();
            self.write_until_full()
        });
        if is_full {
            self.cluster.world.count("full clusters");
            self.check_without_a_quorum();
        }
        (1..=voters).for_each(|member| self.cluster.free_disk(member));
        // A checkpoint is retried at least once a minute.
        self.wait_for(70 * ELECTION, "all members serving", |it| {
            it.statuses().all(|status| is_ready(status) && !status.is_out_of_space())
        });
        self.write_with_a_quorum(10);
        assert_eq!(self.cluster.world.counts.get("stops"), None);
    }
}

#[test]
fn a_cluster_serves_while_its_disks_fill_up() {
    let seeds = test_size::seeds(0..sized(1, SEEDS));
    let count = seeds.end - seeds.start;
    let (mut lagging_members, mut full_clusters) = (0, 0);
    for seed in seeds {
        let mut workload = Workload::new(seed);
        println!("GRAVEN_SEED={seed} GRAVEN_SEEDS=1: {:?}", workload.cluster.world.settings);
        workload.cluster.world.is_verbose = test_size::chosen_seed_count() == Some(1);
        workload.run();
        lagging_members += workload.cluster.world.counts.get("lagging members").unwrap_or(&0);
        full_clusters += workload.cluster.world.counts.get("full clusters").unwrap_or(&0);
    }
    println!("{lagging_members} lagging members, {full_clusters} full clusters");
    assert!(count < SEEDS || (lagging_members > 0 && full_clusters >= count / 2), "the disks do not fill up");
}
