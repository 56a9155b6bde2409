//! Simulated time and its event queue.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use base::thresholds::Draw;
use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;
use replication::{Bootstrap, InitialMember, Message};

use super::database::Sent;
use super::event_loop::Rpcs;
use super::faults::DiskSnapshot;
use super::host::Host;
use super::network::Network;
use super::operator::{Goal, context_of};
use super::oracle::Oracle;
use super::plan::{Case, Fault, Kind, Millis, Settings, plan};
use super::process::Process;
use super::stages::Stage;
use super::steady_client::SteadyClient;
use super::tasks::PeerCall;
use super::witness_store::{StoreRequest, StoreResponse, WITNESS, WitnessStore};
use crate::metrics::Metrics;

thread_local! {
    /// The time of the world that this thread has run last.
    static NOW: Cell<Millis> = const { Cell::new(0) };
}

/// Times the writes of the logs. A sole member with few cores applies on the log's thread only if its writes are fast.
pub(super) fn log_clock() -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    *EPOCH + Duration::from_millis(NOW.get())
}

pub(super) enum Event {
    Tick(u64),
    Turn(u64, Stage),
    /// The next step of this member's log write with this number.
    Write(u64, u64),
    /// The same for a concurrent job.
    Job(u64, u64),
    /// Carries out the member's `next_crash`.
    Crash(u64),
    Message(Message),
    /// The transport of the first member reports the second one as gone.
    Gone(u64, u64),
    Snapshot {
        from: u64,
        to: u64,
        term: u64,
        snapshot: Sent,
    },
    /// With the sender.
    PeerRequest(u64, Box<PeerCall<peers::Request>>),
    PeerResponse(u64, Box<PeerCall<peers::Response>>),
    /// With the member that uses the witness's store.
    StoreRequest(u64, Box<StoreRequest>),
    StoreResponse(u64, Box<StoreResponse>),
    Clients,
    /// The put with this number in a series at a high rate.
    FastPut(u64),
    SteadyClient,
    Operator,
    Fault(Fault),
    RollBack(DiskSnapshot),
    /// Ends the corruption that began on this member at this time.
    EndCorruption(u64, Millis),
}

pub(super) type Counts = BTreeMap<String, u64>;

pub(super) struct World {
    pub(super) settings: Settings,
    pub(super) thresholds: Draw,
    pub(super) rng: ChaCha8Rng,
    pub(super) now: Millis,
    /// `now`, shared with the members' clocks.
    pub(super) time: Arc<AtomicU64>,
    /// Ordered by time, then by creation.
    events: BTreeMap<(Millis, u64), Event>,
    made: u64,
    pub(super) hosts: BTreeMap<u64, Host>,
    pub(super) last_member: u64,
    pub(super) metrics: Arc<Metrics>,
    pub(super) network: Network,
    pub(super) witness: WitnessStore,
    pub(super) rpcs: Rpcs,
    pub(super) steady_client: Option<SteadyClient>,
    /// Until this time, healthy disks and links have no delay.
    pub(super) fast_until: Millis,
    /// (member, fault, end time) for ongoing faults.
    pub(super) lasting: Vec<(u64, Kind, Millis)>,
    pub(super) goals: VecDeque<(u64, Goal)>,
    /// Polls the operator's attempt to add or remove the witness.
    pub(super) is_witness_changing: Option<Box<dyn FnMut() -> bool>>,
    pub(super) oracle: Oracle,
    /// With replicas, samples of the highest acknowledged revision.
    pub(super) acknowledged_at: BTreeMap<Millis, i64>,
    /// The durability of every response is checked, not only of a sample.
    pub(super) audits_all: bool,
    pub(super) counts: Counts,
    /// A hash of each event's time and number, and of the log's length then.
    pub(super) trace: u64,
    pub(super) is_verbose: bool,
}

impl World {
    pub(super) fn new(case: Case) -> World {
        base::mutants::plant_fault(case.mutant.map(Into::into));
        let (settings, faults) = plan(case);
        let thresholds = case.thresholds();
        let mut world = thresholds.run(|| World::idle(case.seed, settings));
        world.thresholds = thresholds;
        world.network.distance = case.seed % 2;
        world.goals.extend(settings.has_witness.then_some((WITNESS, Goal::Witness)));
        faults.iter().for_each(|fault| world.plan_fast_puts(fault));
        faults.into_iter().for_each(|fault| world.after(fault.at, Event::Fault(fault)));
        world.after(0, Event::Clients);
        world.after(0, Event::Operator);
        world
    }

    /// A new cluster without clients, operator or faults.
    pub(super) fn idle(seed: u64, settings: Settings) -> World {
        let mut world = World {
            settings,
            thresholds: Draw::real(),
            rng: ChaCha8Rng::seed_from_u64(!seed),
            now: 0,
            time: Arc::default(),
            events: BTreeMap::new(),
            made: 0,
            hosts: BTreeMap::new(),
            last_member: 0,
            metrics: Arc::new(Metrics::new(1, crate::version::ETCD_VERSION)),
            network: Network::default(),
            witness: WitnessStore::default(),
            rpcs: Rpcs::default(),
            steady_client: None,
            fast_until: 0,
            lasting: Vec::new(),
            goals: VecDeque::new(),
            is_witness_changing: None,
            oracle: Oracle::new(&settings),
            acknowledged_at: BTreeMap::new(),
            audits_all: false,
            counts: Counts::new(),
            trace: 0,
            is_verbose: false,
        };
        let initial = || (1..=settings.voters).map(|id| InitialMember { id, context: context_of(id, false) });
        initial().for_each(|_| _ = world.add_host(Bootstrap::New(initial().collect())));
        world
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.made += 1;
        self.made
    }

    pub(super) fn after(&mut self, wait: Millis, event: Event) {
        let number = self.next_number();
        self.events.insert((self.now + wait, number), event);
    }

    pub(super) fn run_until(&mut self, end: Millis) {
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 < end) {
            let ((now, number), event) = next.remove_entry();
            self.set_time(now);
            self.trace = (self.trace ^ now ^ number << 20 ^ self.oracle.last().index << 44)
                .wrapping_mul(0x100_0000_01b3);
            match event {
                Event::Tick(member) => self.tick(member),
                Event::Turn(member, stage) => self.turn(member, stage),
                Event::Write(member, number) => self.advance_write(member, number),
                Event::Job(member, number) => self.advance_job(member, number),
                Event::Crash(member) => self.carry_out_crash(member),
                Event::Message(message) => {
                    let Message { from, to, kind, term, index, commit, reject, ref entries, .. } = message;
                    let count = entries.len();
                    self.trace_line(format_args!("{from} > {to}: {kind:?} term {term} index {index}+{count} commit {commit} reject {reject}"));
                    self.deliver(message);
                }
                Event::Gone(at, member) => self.deliver_gone(at, member),
                Event::Snapshot { from, to, term, snapshot } => {
                    self.deliver_snapshot(from, to, term, &snapshot)
                }
                Event::PeerRequest(from, call) => self.deliver_request(from, *call),
                Event::PeerResponse(from, call) => self.deliver_response(from, *call),
                Event::StoreRequest(from, request) => self.deliver_to_witness(from, *request),
                Event::StoreResponse(to, response) => self.deliver_from_witness(to, *response),
                Event::Clients => self.run_clients(),
                Event::FastPut(number) => self.put_fast(number),
                Event::SteadyClient => self.run_steady_client(),
                Event::Operator => self.operate(),
                Event::Fault(fault) => self.inject(fault),
                Event::RollBack(past) => self.try_roll_back(past),
                Event::EndCorruption(member, since) => self.end_corruption(member, since),
            }
        }
        self.set_time(end);
    }

    fn set_time(&mut self, now: Millis) {
        self.oracle.now += now - self.now;
        self.now = now;
        NOW.set(now);
        self.time.store(now, Ordering::Relaxed);
    }

    pub(super) fn host(&mut self, member: u64) -> &mut Host {
        self.hosts.get_mut(&member).unwrap()
    }

    pub(super) fn process(&mut self, member: u64) -> &mut Process {
        self.host(member).process.as_mut().expect("the member runs")
    }

    pub(super) fn running(&self) -> Vec<u64> {
        self.hosts.values().filter(|host| host.process.is_some()).map(|host| host.id).collect()
    }

    /// The leader of the highest term that has one.
    pub(super) fn leader(&self) -> Option<u64> {
        let leaders = self.hosts.values().filter_map(Host::status).filter(|status| status.is_leader());
        leaders.max_by_key(|status| status.term()).map(replication::Status::member_id)
    }

    pub(super) fn count(&mut self, what: &str) {
        self.trace_line(format_args!("{what}"));
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    pub(super) fn trace_line(&self, what: fmt::Arguments<'_>) {
        if self.is_verbose {
            println!("{:>6} {what}", self.now);
        }
    }
}
