//! One server's turn in a round: probe, start, parity check, loads, stop, probe.

use std::cell::Cell;
use std::fmt::Display;
use std::path::Path;
use std::process;
use std::sync::Arc;
use std::time::Duration;

use super::arguments::{Arguments, KEY_BYTES, Workload, all_except};
use super::bytes::Meter;
use super::command::{Command, Substitutions};
use super::cores::Affinity;
use super::disks::{Disks, quorum_probe};
use super::{certificates, failover, maintenance, parity, sustained};
use crate::activity::ActivityMeter;
use crate::client::{Target, tls_config};
use crate::compare::{self, Placement, ReplayBytes, RoundResult, Sample};
use crate::error::{Error, Result};
use crate::load::{self, Distribution, End, Ending, KeyFormat, Kind, Pace, Plan, ReplayLoad};
use crate::measure::{self, Progress, Stop, units};
use crate::process::{ContextSwitches, usage_of_all};
use crate::put_load;
use crate::server::{Cluster, MemberAddresses, Relay, Server};

/// Enough for the keys and for the history between two compactions at a million puts a second.
const QUOTA_BYTES: u64 = 64 << 30;
/// The samples of the parity check in the first round. Each later round adds one.
const PARITY_SAMPLES: usize = 3;
/// A turn in which the host takes more of the CPU time is repeated.
const MAX_STEAL_SHARE: f64 = 0.05;
const FILL_CLIENTS: usize = 256;
const FILL_CONNECTIONS: usize = 32;

pub(super) struct Rounds<'a> {
    arguments: &'a Arguments,
    disks: Disks,
    stop: &'a Stop,
    progress: Progress,
    replay: Option<&'a ReplayLoad>,
    /// The puts of one client, from which all loads are derived.
    puts: Plan,
    /// The loads so far in this turn, including the fill and the warm-ups.
    load_count: Cell<u64>,
    /// The most threads that a load may use in this turn.
    client_threads: usize,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(
        arguments: &'a Arguments,
        disks: Disks,
        replay: Option<&'a ReplayLoad>,
        stop: &'a Stop,
    ) -> Result<Rounds<'a>> {
        let puts = Plan {
            end: End::After(arguments.duration),
            warm_up: Duration::ZERO,
            key_format: if arguments.value_size.are_pods { KeyFormat::Kubernetes } else { KeyFormat::Plain },
            key_size: KEY_BYTES,
            key_space: arguments.key_space,
            value_sizes: arguments.value_size,
            seed: arguments.seed,
            ..put_load::plan(&[
                "--clients=1",
                "--connections=1",
                "--distribution=uniform",
                "--allow-other-keys",
            ])?
        };
        let (progress, load_count) = (Progress::new(1), Cell::new(0));
        Ok(Rounds { arguments, disks, stop, progress, replay, puts, load_count, client_threads: 1 })
    }

    /// Runs all rounds, and notes the versions in `servers`. After an error, `turns` holds the results so far.
    pub(super) fn run(
        mut self,
        commands: &[Command],
        servers: &mut [compare::Server],
        turns: &mut Vec<RoundResult>,
    ) -> Result<()> {
        let mut order = Vec::from_iter(commands.iter().zip(servers));
        for round in 1..=self.arguments.rounds {
            for (command, server) in &mut order {
                for retries in 0..=self.arguments.retries {
                    let mut turn = self.turn(round, command, server)?;
                    turn.dropped = turn.moved && retries < self.arguments.retries;
                    let turn = turns.push_mut(turn);
                    if !turn.dropped {
                        break;
                    }
                    let (name, reason) = (&command.name, instability(turn));
                    self.progress.note(&format!("round {round}, {name}: {reason}; repeating the turn"));
                }
            }
            order.reverse();
        }
        Ok(())
    }

    /// Measures one server in a new directory, and notes its version in `results`.
    fn turn(&mut self, round: u32, command: &Command, results: &mut compare::Server) -> Result<RoundResult> {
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
        let target = server.target(&[leader]);
        results.version.clone_from(&server.first().version);
        results.program = ActivityMeter::start(&target).and_then(|meter| meter.server_name());
        let parity = (0..if round == 1 { PARITY_SAMPLES } else { 1 })
            .map(|_| parity::sample(&target, &self.disks, self.stop))
            .collect::<Result<_>>()
            .map_err(|error| self.blame(&mut server, &error))?;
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
                    failovers.push(failover::run(&mut server, *workload, self.stop)?);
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
        drop(server);
        drop(affinity);
        self.disks.cool_down(self.stop)?;
        let before = quorum_probe(&probes);
        let after = quorum_probe(&self.disks.probe(self.arguments.probe, self.stop)?);
        let member_probes = if self.arguments.has_member_disks() { probes } else { Vec::new() };
        let moved = before.differs_from(&after) || steal_share.is_some();
        Ok(RoundResult {
            round,
            server: command.name.clone(),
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
        })
    }

    fn start(&self, command: &Command, reserved: &[MemberAddresses], certificates: &Path) -> Result<Cluster> {
        let files = command.uses_tls().then(|| certificates::make_certificates(certificates)).transpose()?;
        let tls = files.as_ref().map(tls_config).transpose()?;
        let has_task = self.arguments.loads.iter().any(|load| load.has_task());
        let quota_bytes = (self.arguments.is_sustained() || has_task).then_some(QUOTA_BYTES);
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
            members.push(Server::spawn(shell, &command.flag, &command.name, target, dir)?);
        }
        Cluster::form(members, self.stop)
    }

    /// Puts every key once.
    fn fill(&self, server: &mut Cluster, leader: usize) -> Result<()> {
        let plan = Plan {
            distribution: Distribution::Sequential,
            end: End::Total(self.arguments.key_space),
            clients: FILL_CLIENTS,
            connections: FILL_CONNECTIONS,
            ..self.puts(server, &[leader])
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
        if workload.has_task() {
            self.prepare(server, workload, leader)?;
        }
        if !self.arguments.warm_up.is_zero() {
            // The warm-up is a separate load, so that the server's resource usage can be read after it.
            self.measure(server, &Plan { end: End::After(self.arguments.warm_up), ..plan.clone() })?;
        }
        let mut sample = match workload {
            Workload::Sustained => self.sustained(server, &plan)?,
            _ if workload.has_task() => self.beside(server, workload, &plan)?,
            _ => self.sample(server, &workload.name(), &plan)?.0,
        };
        sample.placement = self.placement(server, &members, leader, slow)?;
        set_latency(None)?;
        Ok(sample)
    }

    /// Gives a task its work.
    fn prepare(&self, server: &mut Cluster, workload: Workload, leader: usize) -> Result<()> {
        let follows_compaction = self
            .arguments
            .loads
            .windows(2)
            .any(|pair| pair == [Workload::BesideCompaction, Workload::BesideDefrag]);
        match workload {
            Workload::BesideCompaction => self.fill(server, leader)?,
            Workload::BesideDefrag if !follows_compaction => {
                self.fill(server, leader)?;
                maintenance::compact(&server.target(&[leader]), self.stop)?;
            }
            _ => {}
        }
        maintenance::wait_until_idle(server, self.stop)
    }

    fn beside(&self, server: &mut Cluster, workload: Workload, plan: &Plan) -> Result<Sample> {
        let name = &workload.name();
        let (mut sample, alone) = self.sample(server, &name.replace("beside", "before"), plan)?;
        let leader = server.leader(self.stop)?;
        let one_client = self.puts(server, &[leader]);
        let plan = Plan {
            warm_up: self.arguments.warm_up,
            end: End::After(maintenance::TASK_TIMEOUT),
            ..self.with_new_seed(plan)
        };
        let (trace, mut finished) = (Arc::<load::Trace>::default(), Ok(None));
        let measured = load::measure_during(&plan, &trace, self.stop, &mut || {
            finished = maintenance::run(workload, server, leader, one_client.clone(), self.stop);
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
            let hint = if workload == Workload::BesideBackup { "; Graven needs --backup-url" } else { "" };
            measure::note(format_args!(
                "{}: {name} is left out, because this server has no such task{hint}",
                server.first().name
            ));
        }
        sample.beside = finished.map(|task| task.results(name, &alone, &trace));
        sample.failures.extend(during.failures);
        Ok(sample)
    }

    fn sustained(&self, server: &mut Cluster, plan: &Plan) -> Result<Sample> {
        let load = || self.sample(server, &Workload::Sustained.name(), plan);
        let (measured, compactions) =
            sustained::with_compactions(&plan.target, self.arguments.compact_every, self.stop, load);
        let (sample, results) = measured?;
        let compactions = compactions.map_err(|error| self.blame(server, &error))?;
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
            kind,
            ..self.puts(server, members)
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
        let written = after.written_bytes.zip(before.written_bytes);
        let sample = Sample {
            name: name.to_owned(),
            cpu_seconds: Some((after.cpu_seconds - before.cpu_seconds).max(0.0)),
            context_switches: Some(switches.since(&switches_before)),
            written_bytes: written.map(|(after, before)| after.saturating_sub(before)),
            rss_anon_bytes: Some(after.rss_anon_bytes),
            rss_file_bytes: Some(after.rss_file_bytes),
            ..Sample::of(&found)
        };
        Ok((sample, found.results))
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
        let document = measured.map_err(|error| self.blame(server, &error))?;
        if let Some(text) = document.error_text() {
            return Err(self.blame(server, &text));
        }
        if let Some(warning) = document.pause_warning() {
            measure::note(format_args!("{}, {}: {warning}", server.first().name, plan.kind.name()));
        }
        Ok(document)
    }

    /// The cause of a failure: Ctrl-C, the exit of a member, or else `error` with the server's name.
    fn blame(&self, server: &mut Cluster, error: &dyn Display) -> Error {
        let cause = self.stop.check().and_then(|()| server.check_after_failure()).err();
        cause.unwrap_or_else(|| Error::Wrong(format!("{}: {error}", server.first().name)))
    }

    fn puts(&self, server: &Cluster, members: &[usize]) -> Plan {
        Plan { target: server.target(members), ..self.puts.clone() }
    }
}

/// Why a turn is not stable, if it is not.
fn instability(turn: &RoundResult) -> String {
    let [before, after] = [turn.before, turn.after].map(|probe| units::rounded(probe.per_second));
    match turn.steal_share {
        Some(share) => format!("the host took {} of the CPU time (steal)", units::percent(share)),
        None => format!("the disk's baseline changed from {before} to {after} durable writes/s"),
    }
}
