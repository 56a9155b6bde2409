//! The tables of a comparison, for the terminal and the HTML page.

use std::ops::Range;

use super::{
    Beside, Document, Failover, KindLatency, KindSample, Load, ReplayBytes, Server, Verdict, distinct, median,
};
use crate::activity::Activity;
use crate::load::Ending;
use crate::measure::units::{self, micros, number, rounded};
use crate::measure::{Cell, Table, Tone};

/// Fewer requests have no p99.
const MIN_REQUESTS: u64 = 100;

/// The tables of a comparison that have rows, with their titles.
pub(super) fn all(document: &Document) -> Vec<(&'static str, Table)> {
    let servers = &document.servers[..];
    // Otherwise the first table has all latencies.
    let has_kinds = !document.member_sync_us.is_empty()
        || each(servers).any(|(_, load)| load.rate.is_some() || load.kinds.len() > 1);
    let mut tables = of_loads(servers, Some(document.settings.rounds), has_kinds);
    tables.extend([
        ("Beside maintenance", maintenance(document)),
        ("With compaction", sustained(servers)),
        ("Bytes", replay(document)),
        ("Failures of the leader", failovers(document)),
    ]);
    tables.retain(|(_, table)| !table.is_empty());
    tables
}

/// The tables that saved runs have too, which have no `rounds`.
pub(super) fn of_loads(
    servers: &[Server],
    rounds: Option<u32>,
    has_kinds: bool,
) -> Vec<(&'static str, Table)> {
    let mut tables = vec![
        ("Rates and latencies", loads(servers, rounds)),
        ("By kind of request", if has_kinds { kinds(servers) } else { Table::default() }),
        ("Limits", limits(servers)),
        ("Serial stages", stages(servers)),
    ];
    tables.retain(|(_, table)| !table.is_empty());
    tables
}

/// A table of rows whose cells name their columns. Columns without any value are left out.
fn table<const N: usize>(labels: usize, rows: impl Iterator<Item = [(&'static str, Cell); N]>) -> Table {
    let rows = Vec::from_iter(rows);
    let used = Vec::from_iter((0..N).filter(|at| rows.iter().any(|row| !row[*at].1.text.is_empty())));
    let mut table = Table::labeled(labels, used.iter().map(|at| rows[0][*at].0));
    for row in &rows {
        table.row(used.iter().map(|at| row[*at].1.clone()));
    }
    table
}

/// Empty without a finite value.
fn cell(value: impl Into<Option<f64>>, text: impl Fn(f64) -> String) -> Cell {
    value.into().filter(|value| value.is_finite()).map(text).unwrap_or_default().into()
}

fn decimals(count: usize) -> impl Fn(f64) -> String {
    move |value| format!("{value:.count$}")
}

fn bytes(value: f64) -> String {
    units::bytes(value as u64)
}

/// One row per load and server, grouped by load.
fn loads(servers: &[Server], rounds: Option<u32>) -> Table {
    let row = |(server, load): (&Server, &Load)| {
        let stable = rounds.map(|rounds| format!("{} of {rounds}", server.quiet_rounds)).unwrap_or_default();
        let is_first = std::ptr::eq(server, &servers[0]);
        let relative = cell(load.ratio, |value| ratio(servers, server, value));
        let failed = (load.failed > 0).then_some(load.failed as f64);
        [
            ("load", name_of(load).into()),
            ("server", (&server.name).into()),
            ("stable turns", Cell::new(stable, if server.is_disturbed { Tone::Warn } else { Tone::Plain })),
            ("requests/s", Cell::new(rounded(load.per_second), Tone::Strong)),
            ("min", cell(rounds.and(Some(load.least_per_second)), rounded)),
            ("max", cell(rounds.and(Some(load.most_per_second)), rounded)),
            ("ratio", if is_first { Cell::new("1", Tone::Faint) } else { relative }),
            ("p50", cell(load.p50_us, micros)),
            ("p99", cell(load.p99_us, micros)),
            ("p99.9", cell(load.p999_us, micros)),
            ("server CPU s per million", cell(load.cpu_per_million, decimals(1))),
            ("context switches per request", cell(load.context_switches, number)),
            ("client CPU s per million", cell(load.client_cpu_per_million, decimals(1))),
            ("written per put", cell(load.written_bytes, bytes)),
            ("anonymous memory", cell(load.rss_anon_bytes, bytes)),
            ("mapped files", cell(load.rss_file_bytes, bytes)),
            ("failed", Cell { tone: failed.map_or(Tone::Plain, |_| Tone::Bad), ..cell(failed, number) }),
        ]
    };
    table(2, each(servers).map(row))
}

/// The latencies of each kind of request, also in syncs.
fn kinds(servers: &[Server]) -> Table {
    let row = |(server, load, kind): (&Server, &Load, &KindLatency)| {
        [
            ("load", name_of(load).into()),
            ("request", (&kind.name).into()),
            ("server", (&server.name).into()),
            ("p50", Cell::new(micros(kind.p50_us), Tone::Strong)),
            ("p99", cell(kind.p99_us, micros)),
            ("p50 syncs", cell(kind.p50_syncs, decimals(2))),
            ("p99 syncs", cell(kind.p99_syncs, decimals(2))),
            ("p50 ratio", cell(kind.p50_ratio, |value| ratio(servers, server, value))),
            ("p99 ratio", cell(kind.p99_ratio, |value| ratio(servers, server, value))),
        ]
    };
    table(3, each_kind(servers).map(row))
}

fn limits(servers: &[Server]) -> Table {
    let row = |(server, load): (&Server, &Load)| {
        Some([
            ("load", name_of(load).into()),
            ("server", (&server.name).into()),
            ("limit", (&load.limit.as_ref()?.text).into()),
            ("compression", Activity::compression(load.member.as_ref()).into()),
        ])
    };
    table(4, each(servers).filter_map(row))
}

/// The serial stages of each Graven's leader.
fn stages(servers: &[Server]) -> Table {
    let row = |(server, load): (&Server, &Load)| {
        Some([
            ("load", name_of(load).into()),
            ("server", (&server.name).into()),
            ("serial CPU per write", load.stages.as_ref()?.times().into()),
            ("writes", load.stages.as_ref()?.limit().into()),
        ])
    };
    table(4, each(servers).filter_map(row))
}

fn sustained(servers: &[Server]) -> Table {
    let row = |(server, load): (&Server, &Load)| {
        Some([
            ("load", name_of(load).into()),
            ("server", (&server.name).into()),
            ("puts/s", cell(load.per_second, rounded)),
            ("CPU per put", cell(load.cpu_per_million, micros)),
            ("worst 10 s, of the first", cell(load.worst_fraction, decimals(2))),
            ("compactions", cell(load.compactions?, number)),
            ("worst 10 s, of the median", cell(load.worst_of_median, decimals(2))),
        ])
    };
    table(2, each(servers).filter_map(row))
}

/// A server's counted turns of the load `beside-...` at this position, each with its undisturbed requests.
pub(super) fn beside<'a>(
    document: &'a Document,
    server: &'a Server,
    at: usize,
) -> impl Iterator<Item = (&'a [KindSample], &'a Beside)> {
    document.turns_of(server).filter(|turn| server.is_disturbed || !turn.moved).filter_map(move |turn| {
        let sample = turn.samples.get(at)?;
        let beside = sample.beside.as_ref()?;
        Some((beside.kinds_before.as_ref().unwrap_or(&sample.kinds).as_slice(), beside))
    })
}

fn maintenance(document: &Document) -> Table {
    let p99 = |kinds: &[KindSample], name: &str| {
        kinds.iter().find(|kind| kind.name == name && kind.requests >= MIN_REQUESTS).map(|kind| kind.p99_us)
    };
    let row = |(at, server): (usize, &Server)| {
        let turns = || beside(document, server, at);
        let cell = |of: &dyn Fn(&[KindSample], &Beside) -> Option<f64>, text: &dyn Fn(f64) -> String| {
            let value = median(turns().filter_map(|(alone, beside)| of(alone, beside)));
            Cell::from(value.map_or_else(|| "too short".to_owned(), text))
        };
        let marked = |ratio: f64| format!("{ratio:.2}{}", if server.is_disturbed { " (?)" } else { "" });
        let ratio =
            |kind| cell(&|alone, beside| Some(p99(&beside.kinds, kind)? / p99(alone, kind)?), &marked);
        Some([
            ("load", (&turns().next()?.1.name).into()),
            ("server", (&server.name).into()),
            ("takes", cell(&|_, beside| Some(beside.seconds * 1e6), &micros)),
            ("CPU of its client", cell(&|_, it| Some(it.client_cpu_seconds / it.seconds), &units::percent)),
            ("get p99 alone", cell(&|alone, _| p99(alone, "range"), &micros)),
            ("beside", cell(&|_, beside| p99(&beside.kinds, "range"), &micros)),
            ("ratio", ratio("range")),
            ("put p99 alone", cell(&|alone, _| p99(alone, "put"), &micros)),
            ("beside", cell(&|_, beside| p99(&beside.kinds, "put"), &micros)),
            ("ratio", ratio("put")),
        ])
    };
    let servers = &document.servers;
    table(2, positions(servers).flat_map(|at| servers.iter().map(move |server| (at, server))).filter_map(row))
}

fn replay(document: &Document) -> Table {
    let row = |server: &Server| {
        let turns = || document.turns_of(server).filter_map(|turn| turn.bytes.as_ref());
        let size = |of: fn(&ReplayBytes) -> u64| cell(median(turns().map(|one| of(one) as f64)), bytes);
        let ratio = |of: fn(&ReplayBytes) -> (Option<u64>, u64)| {
            let ratios = turns().map(of).filter_map(|(bytes, per)| Some(bytes? as f64 / per as f64));
            cell(median(ratios), decimals(3))
        };
        Some([
            ("server", (&server.name).into()),
            ("keys and values", size(|one| one.payload)),
            ("live", size(|one| one.live)),
            ("written per byte", ratio(|one| (one.written, one.payload))),
            ("stop", cell(median(turns().map(|one| one.stop_seconds))?, units::seconds)),
            ("stored per byte", ratio(|one| (Some(one.with_history.in_use), one.payload))),
            ("its files", size(|one| one.with_history.files)),
            ("compacted per live byte", ratio(|one| (Some(one.compacted.in_use), one.live))),
            ("its files", size(|one| one.compacted.files)),
            ("sent to a follower per byte", ratio(|one| (one.sent, one.payload))),
        ])
    };
    table(1, document.servers.iter().filter_map(row))
}

/// One row for each load and server, over all failures of all rounds.
fn failovers(document: &Document) -> Table {
    let row = |(name, server): (&str, &Server)| {
        let all =
            || document.turns_of(server).flat_map(|turn| &turn.failovers).filter(|one| one.name == name);
        let max = |of: fn(&Failover) -> f64| all().map(of).reduce(f64::max);
        Some([
            ("load", format!("{name}, {} clients", all().next()?.clients).into()),
            ("server", (&server.name).into()),
            ("failures", cell(all().count() as f64, number)),
            ("time without a write", cell(median(all().map(|one| one.gap_us)), micros)),
            ("min", cell(all().map(|one| one.gap_us).reduce(f64::min), micros)),
            ("max", cell(max(|one| one.gap_us), micros)),
            ("longest request", cell(median(all().map(|one| one.longest_us)), micros)),
            ("max", cell(max(|one| one.longest_us), micros)),
            ("failed requests", cell(median(all().map(|one| one.failed as f64)), number)),
            ("max", cell(max(|one| one.failed as f64), number)),
        ])
    };
    let names = distinct(document.turns.iter().flat_map(|turn| &turn.failovers).map(|one| one.name.as_str()));
    let rows = names.into_iter().flat_map(|name| document.servers.iter().map(move |server| (name, server)));
    table(2, rows.filter_map(row))
}

/// A ratio to the first server, marked if either server had no stable turn.
pub(super) fn ratio(servers: &[Server], server: &Server, ratio: f64) -> String {
    format!("{ratio:.2}{}", if server.is_disturbed || servers[0].is_disturbed { " (?)" } else { "" })
}

/// The durability verdict of each server, with its evidence.
pub(super) fn durability(document: &Document) -> Table {
    let row = |server: &Server| {
        let verdict = match server.durability.verdict {
            Verdict::Syncs => Cell::new("yes", Tone::Good),
            Verdict::DoesNotSync => Cell::new("no", Tone::Bad),
            Verdict::Unknown => Cell::new("unknown", Tone::Warn),
        };
        [
            ("server", (&server.name).into()),
            ("version", server.program.as_ref().unwrap_or(&server.version).into()),
            ("every put is synced", verdict),
            ("evidence", (&server.durability.how).into()),
        ]
    };
    table(4, document.servers.iter().map(row))
}

/// Describes the disk baseline and how stable it was.
pub(super) fn baseline(document: &Document) -> String {
    let baseline = micros(document.floor_us);
    let mut text = if document.member_sync_us.is_empty() {
        format!("a durable write of 4 KiB takes {baseline} on this disk (median of the probes)")
    } else {
        let each: Vec<String> = document.member_sync_us.iter().copied().map(micros).collect();
        format!(
            "a durable write of 4 KiB takes {} on the members' disks (medians of the probes); one sync is {baseline}",
            each.join(", ")
        )
    };
    if let Some(slow) = document.slow_sync_us {
        text.push_str(&format!("; the slow member's takes {}", micros(slow)));
    }
    if let Some(rate) = document.settings.byte_rate {
        text.push_str(&format!("; each disk writes {}/s", units::bytes(rate)));
    }
    if let Some(round_trip) = document.settings.round_trip_us {
        text.push_str(&format!("; a relay adds {} to a round trip between members", micros(round_trip)));
    }
    let dropped = document.turns.iter().filter(|turn| turn.dropped && turn.steal_share.is_none()).count();
    if dropped > 0 {
        text.push_str(&format!(
            "; {dropped} turns were dropped and repeated because this baseline changed by more than 30 %"
        ));
    }
    let stolen = document.turns.iter().filter(|turn| turn.steal_share.is_some()).count();
    if stolen > 0 {
        text.push_str(&format!("; {stolen} turns were not stable because of more than 5 % of steal time"));
    }
    for server in document.disturbed() {
        text.push_str(&format!("; {} had no stable turn, so its results are unreliable", server.name));
    }
    text
}

pub(super) fn warnings(document: &Document) -> Vec<String> {
    // After a change of the leader, the clients are placed differently.
    let changes =
        each(&document.servers).filter(|(_, load)| load.leader_changes > 0).map(|(server, load)| {
            let turns = units::counted_plain(load.leader_changes as u64, "turn");
            format!("{}: the leader changed during {} in {turns}", server.name, name_of(load))
        });
    changes.chain(early_end_text(document)).chain(document.complaint.clone()).collect()
}

fn early_end_text(document: &Document) -> Option<String> {
    let why = match &document.ending {
        Ending::Complete => return None,
        Ending::Interrupted => "interrupted",
        Ending::Lost(why) => why,
    };
    let turns = document.turns.iter().filter(|turn| !turn.dropped).count();
    let requested = document.servers.len() * document.settings.rounds as usize;
    Some(format!("the comparison ended early, after {turns} of {requested} turns: {why}"))
}

/// The indexes into the loads of each server.
pub(super) fn positions(servers: &[Server]) -> Range<usize> {
    0..servers.first().map_or(0, |server| server.loads.len())
}

/// The load at one position of each server.
pub(super) fn at(servers: &[Server], position: usize) -> impl Iterator<Item = (&Server, &Load)> {
    servers.iter().filter_map(move |server| Some((server, server.loads.get(position)?)))
}

/// All loads of all servers, grouped by load.
pub(super) fn each(servers: &[Server]) -> impl Iterator<Item = (&Server, &Load)> {
    positions(servers).flat_map(|position| at(servers, position))
}

/// All kinds of requests of all servers, grouped by load and then by kind.
pub(super) fn each_kind(servers: &[Server]) -> impl Iterator<Item = (&Server, &Load, &KindLatency)> {
    positions(servers).flat_map(move |position| {
        let kinds = at(servers, position).flat_map(|(_, load)| &load.kinds);
        distinct(kinds.map(|kind| kind.name.as_str())).into_iter().flat_map(move |name| {
            at(servers, position).filter_map(move |(server, load)| Some((server, load, load.kind(name)?)))
        })
    })
}

/// `put, 64 clients`, or `put, 1,000/s` in an open loop.
pub(super) fn name_of(load: &Load) -> String {
    if let Some(rate) = load.rate {
        return format!("{}, {}/s", load.name, number(rate));
    }
    format!("{}, {}", load.name, units::counted(load.clients as usize, "client"))
}
