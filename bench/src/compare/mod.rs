//! `graven-bench compare`: measures two or more servers in turns on the same disk.
//!
//! A round is one turn of each server. The order is reversed after each round, so that no server always follows the
//! same one. A turn probes the disk, starts the server in a new directory, checks its durability ([`parity`]), puts all
//! keys once, runs each load with each client count after a warm-up, stops the server, and probes the disk again. If
//! the disk's speed changed by more than 30 %, or the host took more than 5 % of the CPU time, the turn is dropped and
//! repeated, up to `--retries` times. The results are medians over the rounds.
//!
//! The user supplies each server as a shell command ([`crate::server`]). The client uses TLS if the command does.
//! A comparison that ends early reports its finished turns.
//!
//! The members of a cluster share one disk or have one each ([`disks`]), which can be simulated ([`layer`]).
//! A replay also counts its [`bytes`], two loads measure a [`failover`], and others run beside [`maintenance`].

mod arguments;
mod bytes;
mod command;
mod cores;
mod disks;
mod document;
mod failover;
mod layer;
mod maintenance;
mod page;
mod parity;
mod placement;
mod rounds;
mod sustained;
mod table;

use std::cell::Cell;
use std::rc::Rc;
use std::time::SystemTime;

pub(crate) use arguments::Arguments;
use command::{Command, check_dir};
use disks::Disks;
pub(crate) use document::{Document, KIND};
use document::{Load, RoundResult, Sample, Server, Settings, load_of};
use placement::ClientsAt;
use rounds::{Rounds, Version};

use crate::document::{Document as _, FORMAT, VERSION, write_files};
use crate::error::{Error, Result};
use crate::load::{Ending, ReplayLoad};
use crate::measure::machine::WriteCache;
use crate::measure::report::Page;
use crate::measure::{DirOwner, Progress, Stop, WorkDir, free_bytes, guard, median, note, print_line, units};
use crate::recording::Recording;
use crate::server::Reaper;

const DIR_OWNER: DirOwner = DirOwner { program: "graven-bench", option: "another --dir" };
const MEMBER_DIR_OWNER: DirOwner = DirOwner { option: "other --member-dirs", ..DIR_OWNER };
/// The free space needed for preallocated WAL segments and the puts of a typical run.
const MIN_FREE_BYTES: u64 = 2 << 30;

/// Runs the comparison, prints it, and writes the requested files.
///
/// # Errors
/// [`Error::Usage`] if a server does not start or the flags conflict. [`Error::ServerLost`] if a server exits midway,
/// [`Error::Wrong`] if one does not sync, or an interruption: in these cases the partial results are still printed
/// and written.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let commands = arguments.commands()?;
    let recording = arguments.replay.as_deref().map(Recording::open).transpose()?;
    let replay = recording.map(|recording| ReplayLoad::new(recording, arguments.copies));
    let stop = Stop::listen()?;
    let dirs = work_dirs(arguments)?;
    announce(arguments, &commands, &dirs)?;
    let mut disks = Disks::open(arguments, &dirs, &stop)?;
    let (machine, cache) = (disks.machine(), disks.write_cache());
    let has_slow_member = arguments.loads.iter().any(|load| load.has_slow_member());
    let slow_probe = has_slow_member
        .then(|| disks.probe_slow(arguments.slow_sync_latency, arguments.probe, &stop))
        .transpose()?;
    let started = SystemTime::now();
    let progress = Progress::new(1);
    let reaper = Rc::new(Reaper::start()?);
    let mut rounds = Rounds {
        arguments,
        disks,
        reaper,
        stop: &stop,
        progress,
        replay: replay.as_ref(),
        load_count: Cell::new(0),
        client_threads: 1,
    };
    let mut turns = Vec::new();
    let mut versions = vec![Version::default(); commands.len()];
    let measured = measure_all(&mut rounds, &commands, &mut turns, &mut versions);
    drop(rounds);
    // There is nothing to compare unless every server had a turn.
    if !commands.iter().all(|command| turns.iter().any(|turn| turn.server == command.name)) {
        return measured;
    }
    let ending = match &measured {
        Ok(()) => Ending::Complete,
        Err(error) if error.is_interruption() => Ending::Interrupted,
        Err(error) => Ending::Lost(error.to_string()),
    };

    let probes: Vec<f64> = turns.iter().flat_map(|turn| [turn.before.p50_us, turn.after.p50_us]).collect();
    let fastest_us = probes.iter().copied().fold(f64::MAX, f64::min);
    let floor_us = median(&probes).unwrap_or_default();
    let servers = servers(&commands, &versions, &turns, cache, fastest_us);
    let durability: Vec<_> =
        servers.iter().map(|server| (server.name.as_str(), &server.durability)).collect();
    let complaint = parity::durability_warning(&durability);
    let document = Document {
        format: FORMAT.to_owned(),
        version: VERSION,
        kind: KIND.to_owned(),
        program: env!("CARGO_PKG_VERSION").to_owned(),
        started: started.duration_since(SystemTime::UNIX_EPOCH).map_or(0.0, |time| time.as_secs_f64()),
        machine,
        settings: settings(arguments, replay.as_ref()),
        ending,
        floor_us,
        member_sync_us: member_sync_us(&turns),
        slow_sync_us: slow_probe.map(|probe| probe.p50_us),
        servers,
        turns,
        complaint: complaint.as_ref().map(|(_, text)| text.clone()),
    };
    document.print();
    write_files(&document, arguments.json.as_deref(), arguments.html.as_deref())?;
    let failed: u64 = document.servers.iter().flat_map(|server| &server.loads).map(|load| load.failed).sum();
    match (measured, complaint) {
        (Err(error), _) if error.is_interruption() => Err(Error::Partial),
        (Err(Error::ServerLost(text)), _) => {
            Err(Error::ServerLost(format!("{text}; the results cover only the finished turns")))
        }
        (Err(error), _) => Err(error),
        (Ok(()), Some((parity::Verdict::DoesNotSync, text))) => Err(Error::Wrong(text)),
        (Ok(()), _) if failed > 0 => Err(Error::Wrong(format!("{failed} requests failed; see the table"))),
        (Ok(()), _) => Ok(()),
    }
}

fn settings(arguments: &Arguments, replay: Option<&ReplayLoad>) -> Settings {
    Settings {
        members: Some(arguments.members).filter(|members| *members > 1),
        clients_at: (arguments.clients_at != ClientsAt::Leader).then(|| arguments.clients_at.to_string()),
        sync_latency_us: arguments.sync_latencies().iter().map(|time| time.as_nanos() as f64 / 1e3).collect(),
        byte_rate: arguments.byte_rate,
        round_trip_us: arguments.round_trip.map(|time| time.as_nanos() as f64 / 1e3),
        replay: replay.map(ReplayLoad::details),
        rate: arguments.rate,
        rounds: arguments.rounds,
        warm_up_seconds: if replay.is_some() { 0.0 } else { arguments.warm_up.as_secs_f64() },
        duration_seconds: arguments.duration.as_secs_f64(),
        key_space: arguments.key_space,
        value_bytes: arguments.value_size.to_string(),
        clients_per_connection: arguments.clients_per_connection,
        seed: arguments.seed,
    }
}

/// Creates the work directories. Their paths are absolute, because a server's command may change its working directory.
fn work_dirs(arguments: &Arguments) -> Result<Vec<WorkDir>> {
    let (flag, given) = arguments.dirs();
    let owner = if arguments.member_dirs.is_empty() { DIR_OWNER } else { MEMBER_DIR_OWNER };
    let mut parents = Vec::new();
    for dir in given {
        let rejected = |what: String| Error::Usage(format!("{flag} {}: {what}", dir.display()));
        let parent =
            dir.canonicalize().map_err(|error| rejected(format!("{error}; give a directory that exists")))?;
        check_dir(flag, &parent)?;
        if parents.contains(&parent) {
            return Err(rejected("is given twice; give each member its own directory".to_owned()));
        }
        parents.push(parent);
    }
    parents.iter().map(|parent| WorkDir::create(parent, owner)).collect()
}

fn announce(arguments: &Arguments, commands: &[Command], dirs: &[WorkDir]) -> Result<()> {
    let (flag, given) = arguments.dirs();
    let free: Vec<u64> = dirs.iter().map(|dir| free_bytes(dir.path())).collect::<Result<_>>()?;
    let free = free.into_iter().min().expect("there is a directory");
    let paths: Vec<String> = dirs.iter().map(|dir| dir.path().display().to_string()).collect();
    let loads = match arguments.replay {
        Some(_) => usize::from(arguments.copies.is_none()),
        None => arguments.loads.iter().filter(|load| !load.is_failover()).count(),
    };
    let loads = (loads * arguments.client_counts().len()) as f64;
    let turn = loads * (arguments.warm_up + arguments.duration).as_secs_f64()
        + 2.0 * arguments.probe.as_secs_f64()
        + 2.0;
    let names: Vec<&str> = commands.iter().map(|command| command.name.as_str()).collect();
    note(format_args!(
        "comparing {} in {}, one at a time; the amount written depends on the servers ({} free); this takes at least \
         {}",
        names.join(", "),
        paths.join(", "),
        units::bytes(free),
        units::seconds(turn * commands.len() as f64 * f64::from(arguments.rounds))
    ));
    // Each member writes the key space twice: to its WAL and to its store.
    let members_per_dir = u64::from(arguments.members) / dirs.len() as u64;
    let needed = MIN_FREE_BYTES.saturating_add(arguments.fill_bytes().saturating_mul(2 * members_per_dir));
    let remedy = format!("choose another {flag}, or a smaller --key-space or --value-size");
    for dir in given {
        guard::check_space(dir, needed, &remedy)?;
    }
    Ok(())
}

/// Runs all rounds. After an error, `turns` and `versions` hold the results so far.
fn measure_all(
    rounds: &mut Rounds<'_>,
    commands: &[Command],
    turns: &mut Vec<RoundResult>,
    versions: &mut [Version],
) -> Result<()> {
    for round in 0..rounds.arguments.rounds {
        let mut order: Vec<usize> = (0..commands.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for number in order {
            let mut retries = 0;
            loop {
                let (mut turn, version) = rounds.turn(round + 1, &commands[number])?;
                versions[number] = version;
                turn.dropped = turn.moved && retries < rounds.arguments.retries;
                let (dropped, reason) = (turn.dropped, instability(&turn));
                turns.push(turn);
                if !dropped {
                    break;
                }
                retries += 1;
                rounds.progress.note(&format!(
                    "round {}, {}: {reason}; repeating the turn",
                    round + 1,
                    commands[number].name,
                ));
            }
        }
    }
    Ok(())
}

/// Why a turn is not stable, if it is not.
fn instability(turn: &RoundResult) -> String {
    let [before, after] = [turn.before, turn.after].map(|probe| units::rounded(probe.per_second));
    match turn.steal_share {
        Some(share) => format!("the host took {} of the CPU time (steal)", units::percent(share)),
        None => format!("the disk's baseline changed from {before} to {after} durable writes/s"),
    }
}

/// The median sync time of each member's disk.
fn member_sync_us(turns: &[RoundResult]) -> Vec<f64> {
    let members = turns.first().map_or(0, |turn| turn.member_probes.len());
    let times =
        |member: usize| turns.iter().map(|turn| turn.member_probes[member].p50_us).collect::<Vec<_>>();
    (0..members).filter_map(|member| median(&times(member))).collect()
}

fn servers(
    commands: &[Command],
    versions: &[Version],
    turns: &[RoundResult],
    cache: WriteCache,
    fastest_us: f64,
) -> Vec<Server> {
    let mut servers: Vec<Server> = Vec::new();
    for (command, version) in commands.iter().zip(versions) {
        let own = || turns.iter().filter(|turn| turn.server == command.name);
        let quiet: Vec<&RoundResult> = own().filter(|turn| !turn.moved).collect();
        let is_disturbed = quiet.is_empty();
        let counted: Vec<&RoundResult> = if is_disturbed { own().collect() } else { quiet };
        let parity: Vec<parity::ParitySample> = own().flat_map(|turn| turn.parity.iter().copied()).collect();
        let mut loads: Vec<Load> = Vec::new();
        for at in 0..counted[0].samples.len() {
            let samples: Vec<(&Sample, f64)> =
                counted.iter().map(|turn| (&turn.samples[at], turn.sync_us())).collect();
            let first = servers.first().map(|first| &first.loads[at]);
            loads.push(load_of(&samples, first));
        }
        servers.push(Server {
            name: command.name.clone(),
            command: command.line.clone(),
            cores: command.cores.as_ref().map(|cores| cores.server.len()),
            version: version.api.clone(),
            program: version.program.clone(),
            durability: parity::judge(&parity, cache, fastest_us),
            quiet_rounds: if is_disturbed { 0 } else { counted.len() },
            is_disturbed,
            loads,
        });
    }
    servers
}

impl crate::document::Document for Document {
    fn print(&self) {
        print_line(self.machine.line());
        print_line(table::baseline(self));
        let loads = Some(table::loads(self)).filter(|table| !table.is_empty());
        let others = [
            table::kinds,
            maintenance::table,
            sustained::table,
            table::limits,
            table::stages,
            bytes::table,
            failover::table,
        ]
        .map(|table| table(self));
        for table in [loads].into_iter().chain(others).flatten() {
            print_line(table);
            print_line("");
        }
        print_line(table::durability(self));
        print_line("");
        for text in table::leader_changes(self) {
            print_line(format_args!("CAUTION: {text}"));
        }
        if let Some(text) = table::early_end_text(self) {
            print_line(format_args!("CAUTION: {text}"));
        }
        if let Some(complaint) = &self.complaint {
            print_line(format_args!("CAUTION: {complaint}"));
        }
        if !self.has_non_durable_server() {
            print_line(page::headline(self));
        }
    }

    fn page(&self) -> Page {
        page::page(self)
    }
}
