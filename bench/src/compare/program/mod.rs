//! `graven-compare`: measures servers in turns on the same disk.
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
//! The members of a cluster share one disk or have one each ([`disks`]), which can be simulated.
//! A replay also counts its [`bytes`], two loads measure a [`failover`], and others run beside [`maintenance`].

mod arguments;
mod bytes;
mod certificates;
mod command;
mod cores;
mod disks;
mod failover;
mod maintenance;
mod parity;
mod rounds;
mod scheduled_work;
mod sustained;

use std::process::ExitCode;
use std::time::SystemTime;

use arguments::{Arguments, ClientsAt};
use clap::{CommandFactory, Parser};
use command::{Command, check_dir};
use disks::Disks;
use rounds::Rounds;

use super::{Document, KIND, Load, RoundResult, Server, Settings, Verdict, median};
use crate::document::{Document as _, FORMAT, VERSION, write_files};
use crate::error::{Error, Result};
use crate::load::{Ending, ReplayLoad};
use crate::measure::machine::WriteCache;
use crate::measure::{self, DirOwner, Stop, WorkDir, free_bytes, guard, note, units};
use crate::recording::Recording;

const DIR_OWNER: DirOwner = DirOwner { program: "graven-bench", option: "another --dir" };
const MEMBER_DIR_OWNER: DirOwner = DirOwner { option: "other --member-dirs", ..DIR_OWNER };
/// The free space needed for preallocated WAL segments and the puts of a typical run.
const MIN_FREE_BYTES: u64 = 2 << 30;

/// Runs the command line of `graven-compare`.
pub fn run() -> ExitCode {
    let words = measure::attach_negative_values(std::env::args_os());
    let result = match Arguments::try_parse_from(&words) {
        Ok(arguments) => compare(&arguments),
        Err(error) => return measure::print_usage(&Arguments::command(), &error, &[]),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    note(format_args!("graven-compare: {error}"));
    ExitCode::from(error.exit_code())
}

/// Runs the comparison, prints it, and writes the requested files.
///
/// # Errors
/// [`Error::Usage`] if a server does not start or the flags conflict. [`Error::ServerLost`] if a server exits midway,
/// [`Error::Wrong`] if one does not sync, or an interruption: in these cases the partial results are still printed
/// and written.
fn compare(arguments: &Arguments) -> Result<()> {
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
    let server = |command: &Command| Server {
        name: command.name.clone(),
        command: command.line.clone(),
        cores: command.cores.as_ref().map(|cores| cores.server.len()),
        ..Server::default()
    };
    let (mut servers, mut turns) = (Vec::from_iter(commands.iter().map(server)), Vec::new());
    let measured =
        Rounds::new(arguments, disks, replay.as_ref(), &stop)?.run(&commands, &mut servers, &mut turns);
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
    let floor_us = median(probes).unwrap_or_default();
    add_results(&mut servers, &turns, cache, fastest_us);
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
        (Ok(()), Some((Verdict::DoesNotSync, text))) => Err(Error::Wrong(text)),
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

/// The median sync time of each member's disk.
fn member_sync_us(turns: &[RoundResult]) -> Vec<f64> {
    let members = 0..turns.first().map_or(0, |turn| turn.member_probes.len());
    members.filter_map(|member| median(turns.iter().map(|turn| turn.member_probes[member].p50_us))).collect()
}

/// Gives each server its medians, and its verdict on durability.
fn add_results(servers: &mut [Server], turns: &[RoundResult], cache: WriteCache, fastest_us: f64) {
    let mut first: Option<Vec<Load>> = None;
    for server in servers {
        let mut own = Vec::from_iter(turns.iter().filter(|turn| turn.server == server.name));
        let parity = Vec::from_iter(own.iter().flat_map(|turn| turn.parity.iter().copied()));
        server.durability = parity::judge(&parity, cache, fastest_us);
        server.quiet_rounds = own.iter().filter(|turn| !turn.moved).count();
        server.is_disturbed = server.quiet_rounds == 0;
        own.retain(|turn| server.is_disturbed || !turn.moved);
        for at in 0..own[0].samples.len() {
            let samples = Vec::from_iter(own.iter().map(|turn| (&turn.samples[at], Some(turn.sync_us()))));
            server.loads.push(Load::of(&samples, first.as_ref().map(|first| &first[at])));
        }
        first.get_or_insert_with(|| server.loads.clone());
    }
}
