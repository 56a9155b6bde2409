//! One server's turn in a round: probe, start, parity check, loads, stop, probe.

use std::cell::Cell;
use std::path::Path;
use std::process;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::arguments::{Arguments, KEY_BYTES, Workload};
use super::bytes::{Meter, ReplayBytes};
use super::command::{Command, Substitutions};
use super::cores::Affinity;
use super::disks::{Disks, quorum_probe};
use super::document::{KindSample, Placement, RoundResult, Sample};
use super::maintenance::{self, Beside, Task};
use super::parity::{ParitySample, SequentialPuts};
use super::placement::all_except;
use super::{command, failover, sustained};
use crate::activity::ActivityMeter;
use crate::calls::drive;
use crate::client::{Client, Target, tls_config};
use crate::error::{Error, Result};
use crate::load::{self, Distribution, End, Ending, KeyFormat, Kind, Pace, Plan, ReplayLoad};
use crate::measure;
use crate::measure::machine::Counters;
use crate::measure::{Progress, Stop};
use crate::process::{ContextSwitches, usage_of_all};
use crate::server::{Cluster, MemberAddresses, Reaper, Relay, Server};

/// The length of each idle window and each put window of the parity check.
const PARITY_WINDOW: Duration = Duration::from_millis(250);
/// The samples in the first round. A verdict uses those of all rounds, so each later round adds only one.
const PARITY_SAMPLES: usize = 3;
/// A turn in which the host takes more of the CPU time is repeated.
const MAX_STEAL_SHARE: f64 = 0.05;
const FILL_CLIENTS: usize = 256;
const FILL_CONNECTIONS: usize = 32;

pub(super) struct Rounds<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) disks: Disks,
    pub(super) reaper: Rc<Reaper>,
    pub(super) stop: &'a Stop,
    pub(super) progress: Progress,
    pub(super) replay: Option<&'a ReplayLoad>,
    /// The loads so far in this turn, including the fill and the warm-ups.
    pub(super) load_count: Cell<u64>,
    /// The most threads that a load may use in this turn.
    pub(super) client_threads: usize,
}

/// What a server reports about itself.
#[derive(Clone, Default)]
pub(super) struct Version {
    /// The version of etcd in its status.
    pub(super) api: String,
    /// Such as `Graven 0.4.0`, if its metrics could be read.
    pub(super) program: Option<String>,
}

impl Rounds<'_> {
    /// Measures one server in a new directory. Also returns the version that it reports.
    pub(super) fn turn(&mut self, round: u32, command: &Command) -> Result<(RoundResult, Version)> {
        self.client_threads = command.cores.as_ref().map_or(1, |cores| cores.client_threads);
        let stage =
            |what: &str| format!("round {round} of {}, {}: {what}", self.arguments.rounds, command.name);
        self.progress.stage(&stage("durability check and fill"));
        self.load_count.set(0);
        let probes = self.disks.probe(self.arguments.probe, self.stop)?;
        let certificates = self.disks.scratch_dir(0, "certificates")?;
        // The ports stay reserved for members that restart.
        let mut addresses = MemberAddresses::reserve(self.arguments.members)?;
        let relays = self.arguments.round_trip.map(|time| MemberAddresses::add_relays(&mut addresses, time));
        let relays = relays.transpose()?.unwrap_or_default();
        let cores = command.cores.as_ref();
        let affinity = cores.map(|cores| Affinity::set(&cores.server)).transpose()?;
        let mut server = self.start(command, &addresses, certificates.path())?;
        drop(affinity);
        let affinity = cores.map(|cores| Affinity::set(&cores.client)).transpose()?;
        let leader = self.leader(&mut server)?;
        let program = ActivityMeter::start(&server.target(&[leader])).and_then(|meter| meter.server_name());
        let parity = self.parity(&mut server, leader, if round == 1 { PARITY_SAMPLES } else { 1 })?;
        let steal_share = measure::steal_meter();
        let (mut samples, mut failovers, mut bytes) = (Vec::new(), Vec::new(), None);
        let loads = if let Some(replay) = self.replay {
            self.progress.stage(&stage(Kind::REPLAY));
            let (sample, counted) = self.replay(&mut server, replay, &relays)?;
            samples.push(sample);
            bytes = Some(counted);
            &[][..]
        } else {
            if !self.arguments.is_sustained() {
                self.fill(&mut server, leader)?;
            }
            &self.arguments.loads
        };
        for workload in loads {
            if workload.is_failover() {
                self.progress.stage(&stage(&workload.name()));
                for _ in 0..self.arguments.failures {
                    failovers.push(failover::run(&mut server, *workload, self.arguments, self.stop)?);
                }
                continue;
            }
            for clients in self.arguments.client_counts() {
                let pace =
                    self.arguments.rate.map_or(format!("clients: {clients}"), |rate| format!("rate: {rate}"));
                self.progress.stage(&stage(&format!("{}, {pace}", workload.name())));
                samples.push(self.load(&mut server, *workload, *clients)?);
            }
        }
        let steal_share = Some(steal_share()).filter(|share| *share > MAX_STEAL_SHARE);
        server.check()?;
        let version = Version { api: server.first().version.clone(), program };
        drop(server);
        drop(affinity);
        self.disks.cool_down(self.stop)?;
        let before = quorum_probe(&probes);
        let after = quorum_probe(&self.disks.probe(self.arguments.probe, self.stop)?);
        let member_probes = if self.arguments.has_member_disks() { probes } else { Vec::new() };
        let moved = before.differs_from(&after) || steal_share.is_some();
        let server = command.name.clone();
        let result = RoundResult {
            round,
            server,
            before,
            after,
            member_probes,
            moved,
            steal_share,
            dropped: false,
            parity,
            samples,
            failovers,
            bytes,
        };
        Ok((result, version))
    }

    fn start(&self, command: &Command, reserved: &[MemberAddresses], certificates: &Path) -> Result<Cluster> {
        let files = command.uses_tls().then(|| command::make_certificates(certificates)).transpose()?;
        let tls = files.as_ref().map(tls_config).transpose()?;
        let has_task = self.arguments.loads.iter().any(|load| load.task().is_some());
        let quota_bytes = (self.arguments.is_sustained() || has_task).then_some(sustained::QUOTA_BYTES);
        let mut members = Vec::new();
        for (member, addresses) in reserved.iter().cloned().enumerate() {
            let dir = self.disks.scratch_dir(member, &addresses.name)?;
            let target = Target::local(addresses.client, tls.clone());
            let mut shell = process::Command::new("/bin/sh");
            shell.arg("-c").arg(command.expand(&Substitutions {
                dir: dir.path(),
                certificates,
                addresses,
                quota_bytes,
            }));
            members.push(Server::spawn(shell, &command.flag, &command.name, target, dir, &self.reaper)?);
        }
        Cluster::form(members, self.stop)
    }

    /// Alternates idle windows and put windows, and reads the device's counters between them.
    fn parity(&self, server: &mut Cluster, leader: usize, samples: usize) -> Result<Vec<ParitySample>> {
        let counters = || self.disks.counters();
        let between = |before: Option<Counters>, after: Option<Counters>| Some(after?.since(before?));
        let mut turns = Vec::new();
        for _ in 0..samples {
            let first = counters();
            self.stop.sleep(PARITY_WINDOW)?;
            let second = counters();
            let mut client = Client::connect(&server.target(&[leader]), 1)?;
            let mut puts = SequentialPuts::new(Instant::now() + PARITY_WINDOW);
            drive(&mut client, 1, self.stop, None, &mut puts)?;
            let third = counters();
            if let Some(why) = puts.failed {
                server.check_after_failure()?;
                return Err(Error::Wrong(format!("{}: a put failed: {why}", server.first().name)));
            }
            turns.push(ParitySample {
                puts: puts.latencies.count(),
                p50_us: puts.latencies.micros(0.5),
                during: between(second, third),
                rest: between(first, second),
            });
        }
        Ok(turns)
    }

    /// Puts every key once.
    fn fill(&self, server: &mut Cluster, leader: usize) -> Result<()> {
        let plan = Plan {
            distribution: Distribution::Sequential,
            end: End::Total(self.arguments.key_space),
            clients: FILL_CLIENTS,
            connections: FILL_CONNECTIONS,
            ..self.plan(server.target(&[leader]), Kind::Put)
        };
        self.measure(server, &plan).map(drop)
    }

    /// The index of the leader, after the leadership was moved if the flags require it.
    fn leader(&self, server: &mut Cluster) -> Result<usize> {
        match self.arguments.leader() {
            Some(leader) => server.move_leader(leader, self.stop).map(|()| leader),
            None => server.leader(self.stop),
        }
    }

    /// Sets up the leader and the disks for a load, and measures it.
    fn load(&self, server: &mut Cluster, workload: Workload, clients: u32) -> Result<Sample> {
        self.disks.check_space()?;
        let (leader, count) = (self.leader(server)?, server.members.len());
        let slow = match workload {
            Workload::MixedSlowLeader => Some(leader),
            Workload::MixedSlowFollower => all_except(leader, count).pop(),
            _ => None,
        };
        let members = match (workload, slow) {
            (_, Some(slow)) => all_except(slow, count),
            (Workload::RangeFollowers, _) => all_except(leader, count),
            _ => self.arguments.clients_at.members(leader, count),
        };
        let set_latency = |latency| slow.map_or(Ok(()), |slow| self.disks.set_sync_latency(slow, latency));
        set_latency(Some(self.arguments.slow_sync_latency))?;
        let plan = self.paced_plan(server, workload.kind(self.arguments.key_space), clients, &members);
        if let Some(task) = workload.task() {
            self.prepare(server, task, leader)?;
        }
        if !self.arguments.warm_up.is_zero() {
            // The warm-up is a separate load, so that the server's resource usage can be read after it.
            self.measure(server, &Plan { end: End::After(self.arguments.warm_up), ..plan.clone() })?;
        }
        let mut sample = match workload {
            Workload::Sustained => self.sustained(server, &plan)?,
            _ if let Some(task) = workload.task() => self.beside(server, &workload.name(), task, &plan)?,
            _ => self.sample(server, &workload.name(), &plan)?.0,
        };
        sample.placement = self.placement(server, &members, leader, slow)?;
        set_latency(None)?;
        Ok(sample)
    }

    /// Gives a task its work.
    fn prepare(&self, server: &mut Cluster, task: Task, leader: usize) -> Result<()> {
        let follows_compaction = self
            .arguments
            .loads
            .windows(2)
            .any(|pair| pair == [Workload::BesideCompaction, Workload::BesideDefrag]);
        match task {
            Task::Compaction => self.fill(server, leader)?,
            Task::Defrag if !follows_compaction => {
                self.fill(server, leader)?;
                maintenance::compact(&server.target(&[leader]), self.stop)?;
            }
            _ => {}
        }
        maintenance::wait_until_idle(server, self.stop)
    }

    fn beside(&self, server: &mut Cluster, name: &str, task: Task, plan: &Plan) -> Result<Sample> {
        let (mut sample, alone) = self.sample(server, &name.replace("beside", "before"), plan)?;
        let leader = server.leader(self.stop)?;
        let one_client = self.plan(server.target(&[leader]), Kind::Put);
        let plan = Plan {
            warm_up: self.arguments.warm_up,
            end: End::After(Task::TIMEOUT),
            ..self.with_new_seed(plan)
        };
        let (trace, mut finished) = (Arc::<load::Trace>::default(), Ok(None));
        let measured = load::measure_during(&plan, &trace, self.stop, &mut || {
            finished = task.run(server, leader, one_client.clone(), self.stop);
        });
        self.stop.check()?;
        let during = match measured {
            // A short task can end before a request is due.
            Ok(found) if found.ending == Ending::Complete && found.results.requests == 0 => found.results,
            measured => self.checked(server, &plan, measured)?.results,
        };
        let finished =
            finished.map_err(|error| Error::Wrong(format!("{}, {name}: {error}", server.first().name)))?;
        if finished.is_none() {
            let hint = if task == Task::Backup { "; Graven needs --backup-url" } else { "" };
            measure::note(format_args!(
                "{}: {name} is left out, because this server has no such task{hint}",
                server.first().name
            ));
        }
        sample.beside = finished.map(|task| Beside::new(name, &alone, &trace, &task));
        sample.failures.extend(during.failures);
        Ok(sample)
    }

    fn sustained(&self, server: &mut Cluster, plan: &Plan) -> Result<Sample> {
        let load = || self.sample(server, &Workload::Sustained.name(), plan);
        let (measured, compactions) =
            sustained::with_compactions(&plan.target, self.arguments.compact_every, load);
        let (sample, results) = measured?;
        let compactions =
            compactions.map_err(|error| Error::Wrong(format!("{}: {error}", server.first().name)))?;
        let puts = results.kinds.first().map(|kind| &kind.timeline);
        let (worst_fraction, worst_of_median) =
            puts.and_then(|puts| sustained::worst_fractions(puts, self.arguments.duration)).unzip();
        Ok(Sample { compactions: Some(compactions), worst_fraction, worst_of_median, ..sample })
    }

    fn replay(
        &self,
        server: &mut Cluster,
        replay: &ReplayLoad,
        relays: &[Relay],
    ) -> Result<(Sample, ReplayBytes)> {
        self.disks.check_space()?;
        let leader = self.leader(server)?;
        let members = self.arguments.clients_at.members(leader, server.members.len());
        let plan = self.paced_plan(
            server,
            Kind::Replay(replay.clone()),
            self.arguments.client_counts()[0],
            &members,
        );
        let plan = Plan { end: replay.end().unwrap_or(plan.end), ..plan };
        let meter = Meter::start(server, leader, &self.disks, relays);
        let (mut sample, results) = self.sample(server, Kind::REPLAY, &plan)?;
        sample.placement = self.placement(server, &members, leader, None)?;
        Ok((sample, meter.finish(server, &results, self.stop)?))
    }

    /// The roles of the members during a load that has just ended. `None` with one member.
    fn placement(
        &self,
        server: &mut Cluster,
        members: &[usize],
        leader: usize,
        slow: Option<usize>,
    ) -> Result<Option<Placement>> {
        let placement = Placement {
            clients_at: members.iter().map(|member| member + 1).collect(),
            slow_member: slow.map(|member| member + 1),
            leader: leader + 1,
            leader_after: server.leader(self.stop)? + 1,
        };
        Ok((server.members.len() > 1).then_some(placement))
    }

    fn paced_plan(&self, server: &Cluster, kind: Kind, clients: u32, members: &[usize]) -> Plan {
        let rate = self.arguments.rate;
        let connections = self.arguments.connections(clients, members.len());
        let is_divisible = matches!(kind, Kind::Put | Kind::Range(_) | Kind::Mixed { .. });
        Plan {
            clients: clients as usize,
            connections,
            threads: if is_divisible { self.client_threads.min(connections) } else { 1 },
            pace: rate.map_or(Pace::Closed, |per_second| Pace::Open { per_second, is_fixed: false }),
            ..self.plan(server.target(members), kind)
        }
    }

    fn sample(&self, server: &mut Cluster, name: &str, plan: &Plan) -> Result<(Sample, load::Results)> {
        let leader = server.leader(self.stop)?;
        let meter = ActivityMeter::start(&server.target(&[leader]));
        let processes = server.processes();
        let (before, switches_before) = (usage_of_all(&processes), ContextSwitches::of_all(&processes));
        let mut found = self.measure(server, plan)?;
        let (after, switches) = (usage_of_all(&processes), ContextSwitches::of_all(&processes));
        found.explain(meter);
        let results = found.results;
        let puts = results.kinds.iter().find(|kind| kind.name == "put");
        let sample = Sample {
            name: name.to_owned(),
            clients: plan.clients as u32,
            connections: plan.connections,
            rate: self.arguments.rate,
            per_second: results.per_second,
            requests: results.requests,
            puts: puts.map_or(0, |kind| kind.timeline.total().count()),
            kinds: KindSample::all_of(&results),
            latency: results.latency.clone(),
            failures: results.failures.clone(),
            stages: results.stages.clone(),
            limit: results.limit.clone(),
            member: results.member,
            cpu_seconds: (after.cpu_seconds - before.cpu_seconds).max(0.0),
            context_switches: Some(switches.since(&switches_before)),
            client_cpu_us: results.client_cpu_us,
            written_bytes: after
                .written_bytes
                .zip(before.written_bytes)
                .map(|(after, before)| after.saturating_sub(before)),
            rss_anon_bytes: after.rss_anon_bytes,
            rss_file_bytes: after.rss_file_bytes,
            ..Sample::default()
        };
        Ok((sample, results))
    }

    fn measure(&self, server: &mut Cluster, plan: &Plan) -> Result<load::Document> {
        let measured = load::measure(&self.with_new_seed(plan), self.stop, &mut Progress::silent());
        self.checked(server, plan, measured)
    }

    /// No load repeats the values of an earlier one, because a server that compresses would gain from it.
    fn with_new_seed(&self, plan: &Plan) -> Plan {
        let count = self.load_count.replace(self.load_count.get() + 1);
        Plan { seed: plan.seed.wrapping_add(count << 32), ..plan.clone() }
    }

    fn checked(
        &self,
        server: &mut Cluster,
        plan: &Plan,
        measured: Result<load::Document>,
    ) -> Result<load::Document> {
        self.stop.check()?;
        // If the server has exited, report that instead of the error it caused.
        let error_text = match &measured {
            Ok(document) => document.error_text(),
            Err(error) => Some(error.to_string()),
        };
        if let Some(error_text) = error_text {
            server.check_after_failure()?;
            return Err(Error::Wrong(format!("{}: {error_text}", server.first().name)));
        }
        if let Some(warning) = measured.as_ref().ok().and_then(load::Document::pause_warning) {
            measure::note(format_args!("{}, {}: {warning}", server.first().name, plan.kind.name()));
        }
        measured
    }

    fn plan(&self, target: Target, kind: Kind) -> Plan {
        Plan {
            kind,
            target,
            targets_leader: false,
            credentials: None,
            process: None,
            threads: 1,
            connections: 1,
            clients: 1,
            pace: Pace::Closed,
            end: End::After(self.arguments.duration),
            trace: None,
            part: load::Part::WHOLE,
            start_at: None,
            max_p99: None,
            warm_up: Duration::ZERO,
            key_format: if self.arguments.value_size.are_pods {
                KeyFormat::Kubernetes
            } else {
                KeyFormat::Plain
            },
            key_size: KEY_BYTES,
            key_space: self.arguments.key_space,
            distribution: Distribution::Uniform,
            value_sizes: self.arguments.value_size,
            seed: self.arguments.seed,
            fills: false,
            checks_other_keys: false,
            files: load::Files::default(),
        }
    }
}
