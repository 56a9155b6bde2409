//! The validated command line of a load.

use std::fmt::Display;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::arguments::{Files, LoadArguments};
use super::distributions::{Distribution, Lengths};
use super::embedded::{self, EngineArguments};
use super::job::calls::MAX_BATCH;
use super::job::values::{ValueSizes, Values};
use super::job::{Job, ReadOptions, Source};
use super::keys::{KeyFormat, Keys};
use super::kubernetes::Cluster;
use super::lease::LeaseLoad;
use super::part::{Part, time_until};
use super::replay::ReplayLoad;
use super::schedule::{self, End, Pace, RngPurpose};
use super::search;
use super::snapshot::SnapshotLoad;
use super::stm::{Isolation, StmLoad};
use super::watching::WatchOptions;
use crate::client::{Credentials, Target};
use crate::error::{Error, Result};
use crate::measure::units;
use crate::process::Process;
use crate::runner::Schedule;
use crate::runner::counters::memory_bytes;

/// The default limit on requests in flight in an open loop. A server that keeps up never reaches it.
pub(crate) const OPEN_CLIENTS: usize = 10_000;
const DURATION: Duration = Duration::from_secs(10);
const WARM_UP: Duration = Duration::from_secs(1);
const KEY_BYTES: usize = 16;
const KEY_SPACE: u64 = 100_000;
const VALUE_SIZES: ValueSizes = ValueSizes { min: 256, max: 256, are_pods: false };

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Put,
    Range(ReadOptions),
    TxnPut {
        operations: u64,
    },
    TxnMixed {
        operations: u64,
        /// The fraction of reads, from 0 to 1.
        reads: f64,
        options: ReadOptions,
    },
    Mixed {
        /// The fraction of reads, from 0 to 1.
        reads: f64,
        options: ReadOptions,
    },
    Lease(LeaseLoad),
    Login {
        wrong: bool,
    },
    Stm(StmLoad),
    Snapshot(SnapshotLoad),
    Watch(WatchOptions),
    WatchLatency(WatchOptions),
    WatchGet {
        watching: WatchOptions,
        /// The events written to each watched key before the watches start.
        history: u32,
        options: ReadOptions,
    },
    Kubernetes(Cluster),
    /// Lists of the whole key space, with this many keys in a page.
    List {
        page: u32,
    },
    Replay(ReplayLoad),
    Ycsb {
        details: String,
    },
}

impl Kind {
    pub(crate) const SNAPSHOT: &'static str = "snapshot";
    pub(crate) const KUBERNETES: &'static str = "kubernetes";
    pub(crate) const REPLAY: &'static str = "replay";

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Kind::Put => "put",
            Kind::Range(_) => "range",
            Kind::TxnPut { .. } => "txn-put",
            Kind::TxnMixed { .. } => "txn-mixed",
            Kind::Mixed { .. } => "mixed",
            Kind::Lease(_) => "lease",
            Kind::Login { .. } => "login",
            Kind::Stm(_) => "stm",
            Kind::Snapshot(_) => Kind::SNAPSHOT,
            Kind::Watch(_) => "watch",
            Kind::WatchLatency(_) => "watch-latency",
            Kind::WatchGet { .. } => "watch-get",
            Kind::Kubernetes(_) => Kind::KUBERNETES,
            Kind::List { .. } => "list",
            Kind::Replay(_) => Kind::REPLAY,
            Kind::Ycsb { .. } => "ycsb",
        }
    }

    /// The unit of throughput.
    pub(crate) fn counted(&self) -> &'static str {
        match self {
            Kind::Login { .. } => "logins",
            Kind::Stm(_) => "transactions",
            Kind::Snapshot(_) => "snapshots",
            Kind::Watch(_) | Kind::WatchLatency(_) => "events",
            _ => "requests",
        }
    }

    /// The parameters specific to this load, as text.
    pub(crate) fn details(&self) -> String {
        let reads = |reads: f64| format!("{} reads", units::percent(reads));
        let operations = |count: u64| format!("{} each", units::counted_plain(count, "operation"));
        let mut parts = match self {
            Kind::Put | Kind::Range(_) => Vec::new(),
            Kind::TxnPut { operations: count } => vec![operations(*count)],
            Kind::TxnMixed { operations: count, reads: share, .. } => vec![operations(*count), reads(*share)],
            Kind::Mixed { reads: share, .. } => vec![reads(*share)],
            Kind::Lease(load) => load.details(),
            Kind::Login { wrong } => wrong.then(|| "wrong passwords".to_owned()).into_iter().collect(),
            Kind::Stm(load) => load.details(),
            Kind::Snapshot(load) => load.details(),
            Kind::Watch(watching) | Kind::WatchLatency(watching) => vec![watching.details()],
            Kind::WatchGet { watching, history, .. } => {
                let behind = (*history > 0).then(|| format!("{history} events behind"));
                [watching.details()].into_iter().chain(behind).collect()
            }
            Kind::Kubernetes(cluster) => vec![cluster.details()],
            Kind::List { page } => vec![format!("pages of {page}")],
            Kind::Replay(load) => vec![load.details()],
            Kind::Ycsb { details } => vec![details.clone()],
        };
        if let Some(options) = self.read_options() {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).escape_debug().to_string();
            match &options.fixed {
                Some((key, end)) if *key == [0] && *end == [0] => parts.push("all keys".to_owned()),
                Some((key, end)) if end.is_empty() => parts.push(format!("key {}", text(key))),
                Some((key, end)) => parts.push(format!("keys from {} to {}", text(key), text(end))),
                None => {}
            }
            if options.limit > 0 {
                parts.push(format!("limit {}", options.limit));
            }
            let flags = [
                (options.serializable, "serializable"),
                (options.count_only, "count only"),
                (options.keys_only, "keys only"),
                (options.newest_first, "newest first"),
            ];
            parts.extend(flags.iter().filter(|(set, _)| *set).map(|(_, word)| (*word).to_owned()));
        }
        parts.join(", ")
    }

    fn read_options(&self) -> Option<&ReadOptions> {
        match self {
            Kind::Range(options)
            | Kind::TxnMixed { options, .. }
            | Kind::Mixed { options, .. }
            | Kind::WatchGet { options, .. } => Some(options),
            _ => None,
        }
    }

    /// The size of the key space, if the load defines it itself.
    fn key_space(&self) -> Option<u64> {
        match self {
            Kind::Watch(watching) | Kind::WatchLatency(watching) => Some(watching.watched_keys.into()),
            _ => None,
        }
    }

    /// Whether the load writes keys of its key space. `watch-get` and `kubernetes` name their keys themselves.
    fn writes_key_space(&self) -> bool {
        match self {
            Kind::Put | Kind::TxnPut { .. } | Kind::Stm(_) | Kind::Watch(_) | Kind::WatchLatency(_) => true,
            Kind::Replay(_) | Kind::Kubernetes(_) | Kind::Ycsb { .. } => true,
            Kind::TxnMixed { reads, .. } | Kind::Mixed { reads, .. } => *reads < 1.0,
            Kind::Lease(load) => load.keys_per_lease > 0,
            Kind::Snapshot(load) => load.puts.is_some(),
            Kind::Range(_) | Kind::List { .. } | Kind::Login { .. } | Kind::WatchGet { .. } => false,
        }
    }

    /// Whether each request is independent of all others, so that the load can be split and repeated.
    fn has_single_calls(&self) -> bool {
        matches!(
            self,
            Kind::Put | Kind::Range(_) | Kind::TxnPut { .. } | Kind::TxnMixed { .. } | Kind::Mixed { .. }
        )
    }

    /// The number of puts in one transaction, each of which needs a distinct key.
    fn operations(&self) -> u64 {
        match self {
            Kind::TxnPut { operations } | Kind::TxnMixed { operations, .. } => *operations,
            Kind::Stm(load) => load.keys_per_txn,
            _ => 1,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) kind: Kind,
    pub(crate) target: Target,
    /// Whether only the leader among the endpoints gets requests.
    pub(crate) targets_leader: bool,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) process: Option<Process>,
    pub(crate) threads: usize,
    pub(crate) connections: usize,
    pub(crate) clients: usize,
    pub(crate) pace: Pace,
    pub(crate) end: End,
    pub(crate) trace: Option<Arc<super::Trace>>,
    /// `pace` and `end` are those of all parts together.
    pub(crate) part: Part,
    pub(crate) start_at: Option<SystemTime>,
    /// The bound of a search for the highest rate.
    pub(crate) max_p99: Option<Duration>,
    pub(crate) warm_up: Duration,
    pub(crate) key_format: KeyFormat,
    pub(crate) key_size: usize,
    pub(crate) key_space: u64,
    pub(crate) distribution: Distribution,
    pub(crate) value_sizes: ValueSizes,
    pub(crate) seed: u64,
    pub(crate) fills: bool,
    /// Whether the load first checks that it does not write among the keys of an application.
    pub(crate) checks_other_keys: bool,
    pub(crate) files: Files,
    /// `None` until the load starts, if it follows from the other fields.
    pub(crate) job: Option<Job>,
    /// It replaces `target`.
    pub(crate) engine: Option<EngineArguments>,
}

pub(super) fn usage<T>(message: impl Display) -> Result<T> {
    Err(Error::Usage(message.to_string()))
}

impl Plan {
    /// Fails with [`Error::Usage`] if the flags conflict.
    pub(crate) fn new(kind: Kind, arguments: &LoadArguments) -> Result<Plan> {
        let plan = Plan::without_job(kind, arguments)?;
        let flag = match (&plan.engine, arguments.batch) {
            (None, 1) => return Ok(plan),
            (None, _) => "--batch",
            (Some(_), _) => "--engine",
        };
        if !plan.kind.has_single_calls() {
            return usage(format_args!("{flag} cannot be used with {}: leave it out", plan.kind.name()));
        }
        let mut job = plan.job_of_keys();
        if job.is_txn && arguments.batch > 1 {
            return usage("--batch cannot be used with transactions: give --operations");
        }
        job.batch *= arguments.batch as usize;
        let unsupported = [
            (job.options.count_only, "--count-only"),
            (job.options.keys_only, "--keys-only"),
            (job.options.newest_first, "--newest-first"),
            (job.options.serializable && plan.engine.is_none(), "--serializable"),
            (job.has_pods, "--value-size pods"),
            (job.options.fixed.is_some() && job.batch > 1, "KEY and batches"),
        ];
        match unsupported.into_iter().find(|(is_given, _)| *is_given) {
            Some((_, other)) => usage(format_args!("{flag} cannot be used with {other}: leave one out")),
            None => plan.with_job(job),
        }
    }

    /// The reads and puts of the load. Other loads take only its keys and values.
    fn job_of_keys(&self) -> Job {
        let (reads, names): (_, &[_]) = match self.kind {
            Kind::Range(_) | Kind::WatchGet { .. } => (1.0, &["range"]),
            Kind::Mixed { reads, .. } => (reads, &["range", "put"]),
            Kind::TxnPut { .. } => (0.0, &["", "txn put"]),
            Kind::TxnMixed { reads, .. } => (reads, &["txn range", "txn put"]),
            _ => (0.0, &["", "put"]),
        };
        let ValueSizes { min, max, are_pods } = self.value_sizes;
        Job {
            shares: [reads, 1.0 - reads, 0.0, 0.0, 0.0],
            names,
            has_pods: are_pods,
            options: self.kind.read_options().cloned().unwrap_or_default(),
            batch: self.kind.operations() as usize,
            is_txn: matches!(self.kind, Kind::TxnPut { .. } | Kind::TxnMixed { .. }),
            ..self.new_job(self.keys(), Lengths::uniform(min as u64, max as u64))
        }
    }

    pub(super) fn new_job(&self, keys: Keys, field_bytes: Lengths) -> Job {
        Job::new(keys, field_bytes, if self.engine.is_some() { self.seed } else { Values::OF_CLUSTERS.salt })
    }

    /// All threads of the returned plan share the job's sequence of keys, and what it knows about them.
    pub(super) fn started(&self) -> Plan {
        Plan { job: Some(self.job()), ..self.clone() }
    }

    pub(super) fn job(&self) -> Job {
        self.job.clone().unwrap_or_else(|| self.job_of_keys().among_others())
    }

    pub(super) fn source(&self, thread: usize) -> Source {
        Source::new(
            &self.job(),
            schedule::random(self.seed, self.thread_position(thread), RngPurpose::Requests),
        )
    }

    /// The share of one of so many threads.
    pub(super) fn schedule(&self, thread: usize, threads: usize) -> Schedule {
        let mut schedule = Schedule { warm_up: self.warm_up, ..self.end.schedule() };
        if let End::Total(total) = self.end {
            schedule.calls =
                Part { number: thread as u64 + 1, count: threads as u64 }.share(self.part.share(total));
            schedule.time = self.max_time().unwrap_or(schedule.time);
        }
        let all_threads = threads * self.part.count as usize;
        schedule.arrivals =
            schedule::arrivals(self.pace, self.seed, all_threads, self.thread_position(thread));
        schedule
    }

    /// The time after which the load ends, even before its total.
    pub(super) fn max_time(&self) -> Option<Duration> {
        match self.end {
            End::Total(_) => self.job.as_ref()?.max_time,
            End::After(duration) => Some(duration),
        }
    }

    /// For a job that is the only writer of its keys, and first writes those that it reads.
    pub(super) fn with_job(mut self, job: Job) -> Result<Plan> {
        let copies = if self.engine.is_some() { embedded::VALUE_COPIES } else { 2 };
        let in_flight = (self.clients as u64 * copies).saturating_mul(job.batch as u64 * job.record_bytes());
        if self.engine.is_some() {
            embedded::check(&self, &job)?;
        } else if self.part != Part::WHOLE {
            return usage("--part cannot be used with --batch: use txn-put or txn-mixed");
        } else if job.batch > MAX_BATCH {
            return usage(format_args!(
                "--batch {} is more than the {MAX_BATCH} of etcd's transactions",
                job.batch
            ));
        }
        if in_flight > memory_bytes() / 2 {
            return usage(
                "--clients times --batch times --value-size would take over half of the memory: lower one",
            );
        }
        self.fills |= job.reads() || matches!(self.kind, Kind::Ycsb { .. });
        Ok(Plan { job: Some(job), ..self })
    }

    pub(super) fn keys(&self) -> Keys {
        Keys::new(self.key_format, self.key_size, self.key_space, self.distribution).of_part(self.part)
    }

    pub(super) fn without_job(kind: Kind, arguments: &LoadArguments) -> Result<Plan> {
        let engine = Some(arguments.engine.clone()).filter(|it| it.engine.is_some());
        let connections = arguments.connections as usize;
        let part = arguments.part.unwrap_or(Part::WHOLE);
        let is_ycsb = matches!(kind, Kind::Ycsb { .. });
        if (arguments.find_rate && !is_ycsb || arguments.part.is_some()) && !kind.has_single_calls() {
            return usage(
                "--part and --find-rate need one of the loads put, range, mixed, txn-put and txn-mixed",
            );
        }
        let options = kind.read_options();
        if arguments.fill && !(is_ycsb || kind.has_single_calls() || options.is_some()) {
            return usage(format_args!("--fill cannot be used with {}: leave it out", kind.name()));
        }
        if arguments.fill
            && engine.is_none()
            && options.is_some_and(|it| it.fixed.as_ref().is_some_and(|it| it.0 != [0]))
        {
            return usage("--fill writes the key space, but KEY selects other keys; leave one out");
        }
        if arguments.total.is_some_and(|total| total < part.count) {
            return usage(format_args!("--part {part} needs a --total of at least {}", part.count));
        }
        arguments.start_at.map(time_until).transpose()?;
        let pace = match (&kind, arguments.rate.or(arguments.find_rate.then_some(search::FIRST_RATE))) {
            (Kind::Kubernetes(cluster), _) => cluster.pace(),
            (_, Some(per_second)) => Pace::Open { per_second, is_fixed: arguments.fixed },
            (_, None) => Pace::Closed,
        };
        let clients = match (arguments.clients, pace) {
            (Some(clients), _) => clients as usize,
            (None, Pace::Closed) if engine.is_some() => arguments.threads as usize,
            (None, Pace::Open { .. }) if engine.is_some() => {
                embedded::OPEN_CLIENTS.max(arguments.threads as usize)
            }
            (None, Pace::Closed) => connections,
            (None, Pace::Open { .. }) => OPEN_CLIENTS.max(connections),
        };
        if clients < connections {
            return usage(format_args!(
                "--connections {connections} is more than --clients {clients}: some would never be used; give at least \
                 as many clients"
            ));
        }
        let threads = arguments.threads as usize;
        if threads > connections && engine.is_none() {
            return usage(format_args!(
                "--threads {threads} is more than --connections {connections}: each thread needs its own connection"
            ));
        }
        if kind.key_space().is_some() && arguments.key_space.is_some() {
            return usage("--key-space cannot be used with watches: give --watched-keys");
        }
        let key_space = kind.key_space().or(arguments.key_space).unwrap_or(KEY_SPACE);
        let operations = kind.operations();
        if operations > key_space {
            return usage(format_args!(
                "--operations {operations} needs as many different keys: raise --key-space {key_space}"
            ));
        }
        if arguments.keys == KeyFormat::Kubernetes && arguments.key_size.is_some() {
            return usage("--key-size cannot be used with --keys kubernetes, which determines the key size");
        }
        let key_size = arguments.key_size.map_or(KEY_BYTES, |size| size as usize);
        let min = KeyFormat::min_bytes(key_space);
        if key_size < min {
            return usage(format_args!(
                "--key-size {key_size} is too small for {key_space} different keys: give at least {min}, or a \
                 smaller --key-space"
            ));
        }
        let end = match (arguments.total, arguments.duration) {
            (Some(total), _) => End::Total(total),
            (None, None) if arguments.find_rate => End::After(search::STEP_DURATION),
            (None, duration) => End::After(duration.unwrap_or(DURATION)),
        };
        arguments.files.check_beside([])?;
        let fills = arguments.fill;
        let writes = fills || arguments.batch > 1 || kind.writes_key_space();
        let checks_other_keys = writes && !arguments.allow_other_keys;
        let plan = Plan {
            kind,
            target: arguments.servers.target()?,
            targets_leader: arguments.target_leader,
            credentials: arguments.servers.credentials()?,
            process: arguments.pid.map(Process::find).transpose()?,
            threads,
            connections,
            clients,
            pace,
            end,
            part,
            start_at: arguments.start_at,
            max_p99: arguments.p99,
            warm_up: arguments.warm_up.unwrap_or(WARM_UP),
            key_format: arguments.keys,
            key_size,
            key_space,
            distribution: arguments.distribution.unwrap_or(Distribution::Uniform),
            value_sizes: arguments.value_size.unwrap_or(VALUE_SIZES),
            // Short enough to type, and exact in every reader of JSON.
            seed: arguments.seed.unwrap_or_else(|| RandomState::new().hash_one(0) >> 32),
            fills,
            checks_other_keys,
            trace: None,
            files: arguments.files.clone(),
            job: None,
            engine,
        };
        if let Some(process) = plan.process {
            let ports: Vec<u16> = plan.target.endpoints.iter().map(|endpoint| endpoint.port).collect();
            process.check_listens(&ports)?;
        }
        match &plan.kind {
            Kind::Login { .. } if plan.credentials.is_none() => {
                return usage("login needs a user: give --user NAME:PASSWORD");
            }
            Kind::Watch(watching) | Kind::WatchLatency(watching) | Kind::WatchGet { watching, .. } => {
                watching.check(&plan)?;
            }
            Kind::Kubernetes(cluster) => cluster.check(&plan, arguments)?,
            _ => {}
        }
        Ok(plan)
    }

    /// The plan of `stm`, which has its own, smaller key space. Fails with [`Error::Usage`] if the flags conflict.
    pub(crate) fn stm(own: &StmLoad, arguments: &LoadArguments) -> Result<Plan> {
        let StmLoad { isolation, keys_per_txn: keys, txn_keyspace, verify } = *own;
        if arguments.key_space.is_some() {
            return usage("--key-space cannot be used with stm: give --txn-keyspace");
        }
        if keys > txn_keyspace {
            return usage(format_args!(
                "--keys-per-txn {keys} needs as many different keys: raise --txn-keyspace {txn_keyspace}"
            ));
        }
        if verify && isolation == Isolation::ReadCommitted {
            return usage(
                "--verify cannot be used with --isolation read-committed, which loses updates by design",
            );
        }
        let arguments = LoadArguments { key_space: Some(txn_keyspace), ..arguments.clone() };
        Plan::new(Kind::Stm(*own), &arguments)
    }

    /// The plan of `snapshot`. Its connections, clients and rate apply to the concurrent puts. Fails with
    /// [`Error::Usage`] if the flags conflict.
    pub(crate) fn snapshot(own: &SnapshotLoad, arguments: &LoadArguments) -> Result<Plan> {
        if arguments.rate.is_some() {
            return usage("--rate cannot be used with snapshot: give --puts for the rate of concurrent puts");
        }
        if arguments.threads > 1 {
            return usage("--threads cannot be used with snapshot, which reads on one thread: leave it out");
        }
        let arguments = LoadArguments { rate: own.puts, ..arguments.clone() };
        let alone = if own.puts.is_some() { own.alone } else { Duration::ZERO };
        let plan = Plan::new(Kind::Snapshot(SnapshotLoad { alone, ..own.clone() }), &arguments)?;
        match plan.end {
            End::Total(_) if own.puts.is_some() => {
                usage("--total cannot be used with --puts: give --duration")
            }
            End::After(duration) if own.puts.is_some() && own.alone >= duration => {
                usage("--alone leaves no time for snapshots: give a longer --duration")
            }
            // One thread for the snapshots, and one for the puts.
            _ => Ok(Plan { threads: 1 + usize::from(own.puts.is_some()), ..plan }),
        }
    }

    pub(crate) fn share(&self, thread: usize, all: usize) -> usize {
        all / self.threads + usize::from(thread < all % self.threads)
    }

    /// The number of a thread among those of all parts.
    fn thread_position(&self, thread: usize) -> usize {
        self.part.position(thread as u64) as usize
    }

    /// The number of connections, including those for snapshots.
    pub(crate) fn all_connections(&self) -> usize {
        match &self.kind {
            Kind::Snapshot(SnapshotLoad { streams, puts: None, .. }) => *streams as usize,
            Kind::Snapshot(SnapshotLoad { streams, .. }) => *streams as usize + self.connections,
            _ => self.connections,
        }
    }

    /// The options specific to the load, as text.
    pub(super) fn details(&self) -> String {
        let job = self.job.as_ref().filter(|job| job.batch > 1 && !job.is_txn);
        let parts = [Some(self.kind.details()), job.map(|job| format!("batches of {}", job.batch))];
        Vec::from_iter(parts.into_iter().flatten().filter(|part| !part.is_empty())).join(", ")
    }

    /// The actual size of a key.
    pub(crate) fn key_bytes(&self) -> usize {
        self.keys().key(0).len()
    }
}
