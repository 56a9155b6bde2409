//! The tables of a comparison, for the terminal and the HTML page.

use super::document::{Document, KINDS, KindLatency, Load, Server};
use super::parity::Verdict;
use crate::activity::Activity;
use crate::load::Ending;
use crate::measure::{Align, Cell, Table, Tone, units};

const SWITCHES: &str = "context switches per request";

/// One row per load and server, grouped by load.
pub(super) fn loads(document: &Document) -> Table {
    let right = [
        "stable turns",
        "requests/s",
        "min",
        "max",
        "ratio",
        "p50",
        "p99",
        "p99.9",
        "server CPU s per million",
        SWITCHES,
        "client CPU s per million",
        "written per put",
        "anonymous memory",
        "mapped files",
    ];
    // Files of earlier releases have no context switches.
    let has_switches = each(document).any(|(_, load)| load.context_switches.is_some());
    let right = right.into_iter().filter(|name| has_switches || *name != SWITCHES);
    let has_failures = each(document).any(|(_, load)| load.failed > 0);
    let failed = has_failures.then_some("failed");
    let mut table = Table::labeled(2, ["load", "server"].into_iter().chain(right).chain(failed));
    for (server, load) in each(document) {
        let is_first = server.name == document.servers[0].name;
        let mut cells = vec![
            Cell::from(name_of(load)),
            Cell::from(server.name.clone()),
            Cell::new(
                format!("{} of {}", server.quiet_rounds, document.settings.rounds),
                if server.is_disturbed { Tone::Warn } else { Tone::Plain },
            ),
            Cell::new(units::rounded(load.per_second), Tone::Strong),
            Cell::from(units::rounded(load.least_per_second)),
            Cell::from(units::rounded(load.most_per_second)),
            if is_first {
                Cell::new("1", Tone::Faint)
            } else {
                Cell::from(ratio(document, server, load.ratio))
            },
            Cell::from(units::micros(load.p50_us)),
            Cell::from(units::micros(load.p99_us)),
            Cell::from(units::micros(load.p999_us)),
            Cell::from(format!("{:.1}", load.cpu_per_million)),
        ];
        if has_switches {
            cells.push(Cell::from(load.context_switches.map_or_else(String::new, units::number)));
        }
        cells.extend([
            Cell::from(format!("{:.1}", load.client_cpu_per_million)),
            Cell::from(load.written_bytes.map_or_else(String::new, |bytes| units::bytes(bytes as u64))),
            Cell::from(units::bytes(load.rss_anon_bytes as u64)),
            Cell::from(units::bytes(load.rss_file_bytes as u64)),
        ]);
        if has_failures {
            let tone = if load.failed > 0 { Tone::Bad } else { Tone::Faint };
            cells.push(Cell::new(units::number(load.failed as f64), tone));
        }
        table.row(cells);
    }
    table
}

/// The latencies of reads and of puts, in milliseconds and in syncs. `None` for closed loops of one kind on a shared
/// disk, whose latencies are all in [`loads`].
pub(super) fn kinds(document: &Document) -> Option<Table> {
    let is_needed = |(_, load): (&Server, &Load)| load.rate.is_some() || load.kinds.len() > 1;
    if document.member_sync_us.is_empty() && !each(document).any(is_needed) {
        return None;
    }
    let right = ["p50 ms", "p99 ms", "p50 syncs", "p99 syncs", "p50 ratio", "p99 ratio"];
    let mut table = Table::labeled(3, ["load", "request", "server"].into_iter().chain(right));
    for (server, load, kind) in each_kind(document) {
        let relative = |value: Option<f64>| {
            value.map_or(Cell::new("", Tone::Faint), |value| Cell::from(ratio(document, server, value)))
        };
        table.row([
            Cell::from(name_of(load)),
            Cell::from(kind.name.clone()),
            Cell::from(server.name.clone()),
            Cell::new(format!("{:.2}", kind.p50_us / 1e3), Tone::Strong),
            Cell::from(format!("{:.2}", kind.p99_us / 1e3)),
            Cell::from(format!("{:.2}", kind.p50_syncs)),
            Cell::from(format!("{:.2}", kind.p99_syncs)),
            relative(kind.p50_ratio),
            relative(kind.p99_ratio),
        ]);
    }
    (!table.is_empty()).then_some(table)
}

/// The limit and the compression of each load. `None` for a report without them.
pub(super) fn limits(document: &Document) -> Option<Table> {
    let mut table = Table::new(["load", "server", "limit", "compression"].map(|name| (name, Align::Left)));
    for (server, load) in each(document) {
        if let Some(limit) = &load.limit {
            let compression = Activity::compression(load.member.as_ref());
            table.row([name_of(load), server.name.clone(), limit.text.clone(), compression]);
        }
    }
    (!table.is_empty()).then_some(table)
}

/// The serial stages of each Graven's leader. `None` if no server reports them.
pub(super) fn stages(document: &Document) -> Option<Table> {
    let mut table =
        Table::new(["load", "server", "serial CPU per write", "writes"].map(|name| (name, Align::Left)));
    for (server, load) in each(document) {
        if let Some(stages) = &load.stages {
            table.row([name_of(load), server.name.clone(), stages.times(), stages.limit()]);
        }
    }
    (!table.is_empty()).then_some(table)
}

/// A warning for each load during which the leadership moved, because its clients were then placed differently.
pub(super) fn leader_changes(document: &Document) -> impl Iterator<Item = String> {
    each(document).filter(|(_, load)| load.leader_changes > 0).map(|(server, load)| {
        let turns = units::counted_plain(load.leader_changes as u64, "turn");
        format!("{}: the leader changed during {} in {turns}", server.name, name_of(load))
    })
}

/// A ratio to the first server, marked if either server had no stable turn.
pub(super) fn ratio(document: &Document, server: &Server, ratio: f64) -> String {
    let is_doubtful = server.is_disturbed || document.servers.first().is_some_and(|first| first.is_disturbed);
    format!("{ratio:.2}{}", if is_doubtful { " (?)" } else { "" })
}

/// The durability verdict of each server, with its evidence.
pub(super) fn durability(document: &Document) -> Table {
    let columns = ["server", "version", "every put is synced", "evidence"];
    let mut table = Table::new(columns.map(|name| (name, Align::Left)));
    for server in &document.servers {
        let verdict = match server.durability.verdict {
            Verdict::Syncs => Cell::new("yes", Tone::Good),
            Verdict::DoesNotSync => Cell::new("no", Tone::Bad),
            Verdict::Unknown => Cell::new("unknown", Tone::Warn),
        };
        table.row([
            Cell::from(server.name.clone()),
            Cell::from(server.program.as_ref().unwrap_or(&server.version).clone()),
            verdict,
            Cell::from(server.durability.how.clone()),
        ]);
    }
    table
}

/// Describes the disk baseline and how stable it was.
pub(super) fn baseline(document: &Document) -> String {
    let baseline = units::micros(document.floor_us);
    let mut text = if document.member_sync_us.is_empty() {
        format!("a durable write of 4 KiB takes {baseline} on this disk (median of the probes)")
    } else {
        let each: Vec<String> = document.member_sync_us.iter().copied().map(units::micros).collect();
        format!(
            "a durable write of 4 KiB takes {} on the members' disks (medians of the probes); one sync is {baseline}",
            each.join(", ")
        )
    };
    if let Some(slow) = document.slow_sync_us {
        text.push_str(&format!("; the slow member's takes {}", units::micros(slow)));
    }
    if let Some(rate) = document.settings.byte_rate {
        text.push_str(&format!("; each disk writes {}/s", units::bytes(rate)));
    }
    if let Some(round_trip) = document.settings.round_trip_us {
        text.push_str(&format!(
            "; a relay adds {} to a round trip between members",
            units::micros(round_trip)
        ));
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

pub(super) fn early_end_text(document: &Document) -> Option<String> {
    let why = match &document.ending {
        Ending::Complete => return None,
        Ending::Interrupted => "interrupted",
        Ending::Lost(why) => why,
    };
    let turns = document.turns.iter().filter(|turn| !turn.dropped).count();
    let requested = document.servers.len() * document.settings.rounds as usize;
    Some(format!("the comparison ended early, after {turns} of {requested} turns: {why}"))
}

/// All (server, load) pairs, grouped by load.
pub(super) fn each(document: &Document) -> impl Iterator<Item = (&Server, &Load)> {
    document.load_positions().flat_map(|at| {
        document.servers.iter().filter_map(move |server| Some((server, server.loads.get(at)?)))
    })
}

/// All kinds of requests of all servers, grouped by load and then by kind.
pub(super) fn each_kind(document: &Document) -> impl Iterator<Item = (&Server, &Load, &KindLatency)> {
    document.load_positions().flat_map(|at| KINDS.map(|name| (at, name))).flat_map(|(at, name)| {
        document.servers.iter().filter_map(move |server| {
            let load = server.loads.get(at)?;
            Some((server, load, load.kinds.iter().find(|kind| kind.name == name)?))
        })
    })
}

/// `put, 64 clients`, or `put, 1,000/s` in an open loop.
pub(super) fn name_of(load: &Load) -> String {
    if let Some(rate) = load.rate {
        return format!("{}, {}/s", load.name, units::number(rate));
    }
    format!("{}, {}", load.name, units::counted(load.clients as usize, "client"))
}
