//! The HTML page of a comparison.

use super::document::{Document, KindLatency, Load, Server};
use super::{bytes, failover, maintenance, sustained, table};
use crate::measure::report::{
    Bar, Bars, Block, Curve, Fact, Figure, Knee, KneeSeries, Load as Point, Page, Percentiles, Scale,
    Section, Verdict,
};
use crate::measure::{Tone, units};

/// A page with the ratios, the charts and the conditions of the measurement.
pub(super) fn page(document: &Document) -> Page {
    let names: Vec<&str> = document.servers.iter().map(|server| server.name.as_str()).collect();
    let settings = &document.settings;
    let members = settings.members.map(|members| format!("{members} members each, ")).unwrap_or_default();
    let disks = if document.member_sync_us.is_empty() { "one disk" } else { "a disk for each member" };
    let has_cores = document.servers.iter().any(|server| server.cores.is_some());
    let threads = if has_cores { "up to two threads for each core of the server" } else { "one thread" };
    let mut client = match settings.rate {
        Some(rate) => format!("{threads}, open loop at {} requests/s", units::number(rate)),
        None => format!("{threads}, {} clients per connection", settings.clients_per_connection),
    };
    if let Some(members) = &settings.clients_at {
        client.push_str(&format!(", members: {members}"));
    }
    let subtitle = format!(
        "{members}{} rounds in turns on {disks}, {} per load after a warm-up of {}; medians",
        settings.rounds,
        units::seconds(settings.duration_seconds),
        units::seconds(settings.warm_up_seconds)
    );
    let mut sections = Vec::from_iter(maintenance::section(document));
    sections.extend(
        sustained::table(document).map(|table| Section::new("compacted", "With compaction").with(table)),
    );
    sections.extend(table::kinds(document).map(|kinds| Section::new("kinds", "Reads and puts").with(kinds)));
    sections.extend(table::limits(document).map(|table| Section::new("limits", "Limits").with(table)));
    sections.extend(table::stages(document).map(|table| Section::new("stages", "Serial stages").with(table)));
    sections.extend(bytes::table(document).map(|table| Section::new("bytes", "Bytes").with(table)));
    sections.extend(
        failover::table(document).map(|table| Section::new("failover", "Failures of the leader").with(table)),
    );
    for name in load_names(document) {
        sections.push(if settings.rate.is_some() {
            open_section(document, name)
        } else {
            section(document, name)
        });
    }
    if table::each(document).next().is_some() {
        sections.push(cost(document));
        sections.push(Section::new("figures", "All results").with(table::loads(document)));
    }
    sections.push(conditions(document));
    Page {
        title: names.join(" and "),
        subtitle,
        verdict: Some(verdict(document)),
        facts: vec![
            Fact::new("machine", document.machine.line()),
            Fact::new("disk", table::baseline(document)),
            Fact::new(
                "keys and values",
                settings.replay.clone().unwrap_or_else(|| {
                    format!(
                        "{} keys, values of {} bytes",
                        units::number(settings.key_space as f64),
                        settings.value_bytes
                    )
                }),
            ),
            Fact::new("client", client).why("the load generator competes with the server for CPU"),
        ],
        sections,
        footer: format!("graven-bench {} compare", document.program),
    }
}

fn verdict(document: &Document) -> Verdict {
    let warnings: Vec<String> = table::early_end_text(document)
        .into_iter()
        .chain(table::leader_changes(document))
        .chain(document.complaint.clone())
        .collect();
    if document.has_non_durable_server() {
        let headline = "Not comparable: not every server makes puts durable".to_owned();
        return Verdict { tone: Tone::Bad, headline, reasons: warnings, figures: Vec::new() };
    }
    let is_clean = warnings.is_empty() && disturbed(document).is_none();
    let tone = if is_clean { Tone::Good } else { Tone::Warn };
    let mut figures = Vec::new();
    for (server, load, kind) in table::each_kind(document).filter(|(_, load, _)| load.rate.is_some()) {
        if let Some(ratio) = kind.p50_ratio {
            let first = &document.servers[0].name;
            let name = format!("{} against {first}: p50 of {} in {}", server.name, kind.name, load.name);
            figures.push(Fact::new(name, format!("{} x", table::ratio(document, server, ratio))));
        }
    }
    for (server, load) in table::each(document).filter(|(_, load)| load.rate.is_none()) {
        if server.name != document.servers[0].name {
            let name =
                format!("{} against {}: {}", server.name, document.servers[0].name, table::name_of(load));
            figures.push(Fact::new(name, format!("{} x", table::ratio(document, server, load.ratio))));
        }
    }
    Verdict { tone, headline: headline(document), reasons: warnings, figures }
}

/// A warning that names the servers without a stable turn, whose medians are not comparable.
fn disturbed(document: &Document) -> Option<String> {
    let names: Vec<&str> = document.disturbed().map(|server| server.name.as_str()).collect();
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "not comparable: {} had no stable turn; measure again when nothing else uses the disk, or with more --rounds",
        names.join(" and ")
    ))
}

/// Compares the fastest server with the slowest, on the first load at its highest client count.
pub(super) fn headline(document: &Document) -> String {
    if let Some(text) = disturbed(document) {
        return text;
    }
    let Some(first) = document.servers.first().and_then(|server| server.loads.first()) else {
        return match document.turns.iter().map(|turn| turn.failovers.len()).sum::<usize>() {
            0 => "nothing was measured".to_owned(),
            count => format!("measured failures of a leader: {count}"),
        };
    };
    if first.rate.is_some() {
        return open_headline(document);
    }
    let same = |load: &&Load| load.name == first.name;
    let clients = document.servers[0].loads.iter().filter(same).map(|load| load.clients).max();
    let mut rates: Vec<(&Server, &Load)> = table::each(document)
        .filter(|(_, load)| load.name == first.name && Some(load.clients) == clients)
        .collect();
    rates.sort_by(|(_, one), (_, other)| other.per_second.total_cmp(&one.per_second));
    match (rates.first(), rates.last()) {
        (Some((fast, max)), Some((slow, min))) if fast.name != slow.name => format!(
            "{}: {:.1} times the requests/s of {} at {}",
            fast.name,
            max.per_second / min.per_second,
            slow.name,
            table::name_of(max)
        ),
        _ => "only one server was measured".to_owned(),
    }
}

/// Compares the latencies of the first load with puts, because all servers have the same throughput in an open loop.
fn open_headline(document: &Document) -> String {
    let puts = table::each_kind(document).find(|(_, _, kind)| kind.name == "put");
    let Some((_, load, kind)) = puts.or_else(|| table::each_kind(document).next()) else {
        return "nothing was measured".to_owned();
    };
    let same =
        table::each_kind(document).filter(|(_, other, of)| other.name == load.name && of.name == kind.name);
    let each: Vec<String> = same
        .map(|(server, _, kind)| {
            format!("{} {} ({:.1} syncs)", server.name, units::micros(kind.p50_us), kind.p50_syncs)
        })
        .collect();
    format!("p50 of {} at {}: {}", kind.name, table::name_of(load), each.join(", "))
}

fn load_names(document: &Document) -> Vec<&str> {
    let mut names: Vec<&str> = Vec::new();
    for load in document.servers.iter().flat_map(|server| &server.loads) {
        if !names.contains(&load.name.as_str()) {
            names.push(&load.name);
        }
    }
    names
}

/// The section of one load: throughput, knee and tail latency.
fn section(document: &Document, name: &str) -> Section {
    let mine = || table::each(document).filter(|(_, load)| load.name == name);
    let bar = |server: &Server, load: &Load, value, range| {
        let tone = if server.name == document.servers[0].name { Tone::Strong } else { Tone::Plain };
        Bar { name: format!("{}, {}", server.name, load.clients), value, range, tone }
    };
    let rates = mine().map(|(server, load)| {
        bar(server, load, load.per_second, Some((load.least_per_second, load.most_per_second)))
    });
    let rates = Bars { unit: "requests/s".to_owned(), bars: rates.collect(), ..Bars::default() };
    let tails = mine().map(|(server, load)| bar(server, load, load.p99_us, None)).collect();
    let tails = Bars { unit: "us".to_owned(), bars: tails, scale: Scale::Log, ..Bars::default() };
    let mut section = Section::new(name, format!("Load: {name}"))
        .with(
            Figure::new("Requests per second, by server and number of clients", rates)
                .caption("Medians; whiskers from the slowest to the fastest round."),
        )
        .with(
            Figure::new("99th percentile of the latency", tails)
                .caption("Medians of the rounds, closed loop."),
        );
    let series: Vec<KneeSeries> = document.servers.iter().map(|server| knee_series(server, name)).collect();
    if series.iter().all(|series| series.loads.len() > 1) {
        let knee = Knee { unit: "requests/s".to_owned(), series };
        section = section.with(
            Figure::new("Throughput against latency", knee)
                .caption("One point for each number of clients. Lower right is better."),
        );
    }
    let max = mine().map(|(_, load)| load.clients).max();
    let curves = mine()
        .filter(|(_, load)| Some(load.clients) == max)
        .map(|(server, load)| Curve { name: server.name.clone(), latencies: load.latency.clone() })
        .collect();
    let curves = Percentiles { curves, ..Percentiles::default() };
    section.with(Figure::new(
        format!("Latencies with {} clients, all rounds together", max.unwrap_or(0)),
        curves,
    ))
}

/// The section of one load in an open loop: the latencies of each kind of request.
fn open_section(document: &Document, name: &str) -> Section {
    let figure = |title: &str, of: fn(&KindLatency) -> f64| {
        let bar = |(server, _, kind): (&Server, &Load, &KindLatency)| {
            let tone = if server.name == document.servers[0].name { Tone::Strong } else { Tone::Plain };
            Bar { name: format!("{}: {}", kind.name, server.name), value: of(kind), range: None, tone }
        };
        let bars = table::each_kind(document).filter(|(_, load, _)| load.name == name).map(bar).collect();
        Figure::new(title, Bars { unit: "us".to_owned(), bars, ..Bars::default() })
            .caption("Medians of the rounds, open loop.")
    };
    Section::new(name, format!("Load: {name}"))
        .with(figure("Median latency", |kind| kind.p50_us))
        .with(figure("99th percentile of the latency", |kind| kind.p99_us))
}

/// The knee is the lowest client count that reaches nearly the peak throughput. More clients only add latency.
fn knee_series(server: &Server, name: &str) -> KneeSeries {
    const KNEE_THRESHOLD: f64 = 0.9;
    let mut loads: Vec<&Load> = server.loads.iter().filter(|load| load.name == name).collect();
    loads.sort_by_key(|load| load.clients);
    let point = |load: &&Load| Point {
        label: units::counted_plain(load.clients.into(), "client"),
        per_second: load.per_second,
        latency: load.latency.summary(),
    };
    let max = loads.iter().map(|load| load.per_second).fold(0.0, f64::max);
    let knee = loads.iter().position(|load| load.per_second >= max * KNEE_THRESHOLD);
    KneeSeries { name: server.name.clone(), loads: loads.iter().map(point).collect(), knee }
}

fn cost(document: &Document) -> Section {
    let bars = |of: fn(&Load) -> Option<f64>| -> Vec<Bar> {
        let bar = |(server, load): (&Server, &Load)| {
            let name = format!("{}: {}", server.name, table::name_of(load));
            let tone = if server.name == document.servers[0].name { Tone::Strong } else { Tone::Plain };
            Some(Bar { name, value: of(load)?, range: None, tone })
        };
        table::each(document).filter_map(bar).collect()
    };
    let of = |unit: &str, bars| Bars { unit: unit.to_owned(), bars, ..Bars::default() };
    let mut section = Section::new("cost", "Resource usage of the server").with(
        Figure::new(
            "Server CPU seconds per million requests",
            of("s", bars(|load| Some(load.cpu_per_million))),
        )
        .caption("User and system time of all its processes."),
    );
    let switches = bars(|load| load.context_switches);
    if !switches.is_empty() {
        section =
            section.with(Figure::new("Context switches per request, all threads", of("switches", switches)));
    }
    let written = bars(|load| load.written_bytes);
    if !written.is_empty() {
        section = section.with(Figure::new("Bytes written per put", of("B", written)));
    }
    section.with(Figure::new(
        "Anonymous memory after each load, MiB",
        of("MiB", bars(|load| Some(load.rss_anon_bytes / f64::from(1 << 20)))),
    ))
}

fn conditions(document: &Document) -> Section {
    let mut section = Section::new("conditions", "How it was measured").with(table::durability(document));
    if let Some(complaint) = &document.complaint {
        section = section.with(Block::Note(Tone::Warn, complaint.clone()));
    }
    let commands: Vec<Fact> = document
        .servers
        .iter()
        .map(|server| Fact::new(server.name.clone(), server.command.clone()))
        .collect();
    section.with(commands).with(table::baseline(document))
}
