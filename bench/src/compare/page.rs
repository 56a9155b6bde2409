//! The HTML page of a comparison.

use super::{Document, KindLatency, Load, Server, distinct, table};
use crate::measure::report::{
    Bar, Bars, Curve, Fact, Figure, Knee, KneeSeries, Line, Lines, Load as Point, Page, Percentiles, Scale,
    Section, Span, Verdict,
};
use crate::measure::{Table, Tone, units};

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
    let mut sections = sections(&document.servers, table::all(document), beside_maintenance(document));
    let commands =
        Vec::from_iter(document.servers.iter().map(|server| Fact::new(&server.name, &server.command)));
    let conditions = Section::new("conditions", "How it was measured");
    sections.push(conditions.with(table::durability(document)).with(commands));
    let data = format!(
        "{} keys, values of {} bytes",
        units::number(settings.key_space as f64),
        settings.value_bytes
    );
    Page {
        title: names.join(" and "),
        subtitle,
        verdict: Some(verdict(document)),
        facts: vec![
            Fact::new("machine", document.machine.line()),
            Fact::new("disk", table::baseline(document)),
            Fact::new("keys and values", settings.replay.clone().unwrap_or(data)),
            Fact::new("client", client).why("the load generator competes with the server for CPU"),
        ],
        sections,
        footer: format!("graven-compare {}", document.program),
    }
}

/// The tables, the charts of each load, those `over_time`, and the costs.
pub(super) fn sections(
    servers: &[Server],
    tables: Vec<(&str, Table)>,
    over_time: Vec<Figure>,
) -> Vec<Section> {
    let section =
        |title: &str| Section::new(title.to_lowercase().replace(": ", "-").replace(' ', "-"), title);
    let charts = |title: &str, figures: Vec<Figure>| figures.into_iter().fold(section(title), Section::with);
    let mut sections = Vec::from_iter(tables.into_iter().map(|(title, table)| section(title).with(table)));
    let names =
        distinct(servers.iter().take(1).flat_map(|first| &first.loads).map(|load| load.name.as_str()));
    sections.extend(names.into_iter().map(|name| charts(&format!("Load: {name}"), figures(servers, name))));
    sections.extend([charts("Over time", over_time), charts("Resource usage of the server", costs(servers))]);
    sections.retain(|section| !section.blocks.is_empty());
    sections
}

fn verdict(document: &Document) -> Verdict {
    let reasons = table::warnings(document);
    if document.has_non_durable_server() {
        let headline = "Not comparable: not every server makes puts durable".to_owned();
        return Verdict { tone: Tone::Bad, headline, reasons, figures: Vec::new() };
    }
    let tone = if reasons.is_empty() && disturbed(document).is_none() { Tone::Good } else { Tone::Warn };
    Verdict { tone, headline: headline(document), reasons, figures: ratios(&document.servers) }
}

/// Whether all loads are open loops at one rate, so that only their latencies differ.
fn have_one_rate(servers: &[Server]) -> bool {
    let mut rates = table::each(servers).map(|(_, load)| load.rate);
    rates.next().flatten().is_some_and(|first| rates.all(|rate| rate == Some(first)))
}

/// The key figures: how the other servers compare with the first.
pub(super) fn ratios(servers: &[Server]) -> Vec<Fact> {
    let fact = |server: &Server, what: String, ratio: f64| {
        let name = format!("{} against {}: {what}", server.name, servers[0].name);
        let fact = Fact::new(name, format!("{} x", table::ratio(servers, server, ratio)));
        (ratio.is_finite() && !std::ptr::eq(server, &servers[0])).then_some(fact)
    };
    if have_one_rate(servers) {
        let p50 = |(server, load, kind): (&Server, &Load, &KindLatency)| {
            fact(server, format!("p50 of {} in {}", kind.name, load.name), kind.p50_ratio?)
        };
        return table::each_kind(servers).filter_map(p50).collect();
    }
    table::each(servers).filter_map(|(server, load)| fact(server, table::name_of(load), load.ratio)).collect()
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

pub(super) fn headline(document: &Document) -> String {
    disturbed(document).or_else(|| conclusion(&document.servers)).unwrap_or_else(|| {
        match document.turns.iter().map(|turn| turn.failovers.len()).sum::<usize>() {
            0 => "nothing was measured".to_owned(),
            count => format!("measured failures of a leader: {count}"),
        }
    })
}

/// Compares the fastest server with the slowest, on the first load at its highest client count. At one rate, it
/// compares the latencies of the first load with puts. `None` without results.
pub(super) fn conclusion(servers: &[Server]) -> Option<String> {
    if have_one_rate(servers) {
        let all = || table::each_kind(servers);
        let (_, load, kind) = all().find(|(_, _, kind)| kind.name == "put").or_else(|| all().next())?;
        let same = all().filter(|(_, other, of)| other.name == load.name && of.name == kind.name);
        let each = Vec::from_iter(same.map(|(server, _, kind)| {
            let syncs = kind.p50_syncs.map(|syncs| format!(" ({syncs:.1} syncs)")).unwrap_or_default();
            format!("{} {}{syncs}", server.name, units::micros(kind.p50_us))
        }));
        return Some(format!("p50 of {} at {}: {}", kind.name, table::name_of(load), each.join(", ")));
    }
    let heaviest = positions_of(servers, &servers.first()?.loads.first()?.name).pop()?;
    let mut rates = Vec::from_iter(table::at(servers, heaviest).filter(|(_, load)| load.per_second > 0.0));
    rates.sort_by(|(_, one), (_, other)| other.per_second.total_cmp(&one.per_second));
    let [(fast, max), .., (slow, min)] = rates[..] else { return None };
    let (ratio, load) = (max.per_second / min.per_second, table::name_of(max));
    Some(format!("{}: {ratio:.1} times the requests/s of {} at {load}", fast.name, slow.name))
}

/// The positions of the first server's loads with this name, from the fewest clients to the most.
fn positions_of(servers: &[Server], name: &str) -> Vec<usize> {
    let mut positions =
        Vec::from_iter(table::positions(servers).filter(|at| servers[0].loads[*at].name == name));
    positions.sort_by_key(|at| servers[0].loads[*at].clients);
    positions
}

/// The bars of the first server are emphasized.
fn bar(servers: &[Server], server: &Server, name: String, value: f64) -> Bar {
    let tone = if server.name == servers[0].name { Tone::Strong } else { Tone::Plain };
    Bar { name, value, range: None, tone }
}

fn bars(unit: &str, bars: impl Iterator<Item = Bar>) -> Bars {
    Bars { unit: unit.to_owned(), bars: bars.collect(), ..Bars::default() }
}

/// The charts of one load: its throughput, its knee and its latencies.
fn figures(servers: &[Server], name: &str) -> Vec<Figure> {
    let (positions, mut figures) = (positions_of(servers, name), Vec::new());
    let mine = || positions.iter().flat_map(|position| table::at(servers, *position));
    if have_one_rate(servers) {
        let latencies = |of: fn(&KindLatency) -> f64| {
            let kinds =
                table::each_kind(servers).filter(|(_, load, _)| mine().any(|(_, own)| own.name == load.name));
            let label = |server: &Server, kind: &KindLatency| format!("{}: {}", kind.name, server.name);
            bars("us", kinds.map(|(server, _, kind)| bar(servers, server, label(server, kind), of(kind))))
        };
        figures.push(Figure::new("Median latency", latencies(|kind| kind.p50_us)));
        figures.push(Figure::new("99th percentile of the latency", latencies(|kind| kind.p99_us)));
    } else {
        let bar = |server: &Server, load: &Load, value| {
            let clients = if positions.len() > 1 { format!(", {}", load.clients) } else { String::new() };
            bar(servers, server, format!("{}{clients}", server.name), value)
        };
        let range =
            |load: &Load| Some((load.least_per_second, load.most_per_second)).filter(|(min, max)| min < max);
        let rates =
            mine().map(|(server, load)| Bar { range: range(load), ..bar(server, load, load.per_second) });
        let mut rates = Figure::new("Requests per second", bars("requests/s", rates));
        if mine().any(|(_, load)| range(load).is_some()) {
            rates = rates.caption("Medians; whiskers from the slowest to the fastest round.");
        }
        let tails = bars("us", mine().map(|(server, load)| bar(server, load, load.p99_us)));
        figures.extend([
            rates,
            Figure::new("99th percentile of the latency", Bars { scale: Scale::Log, ..tails }),
        ]);
    }
    if positions.len() > 1 {
        let series = servers.iter().map(|server| knee_series(server, &positions)).collect();
        let knee = Figure::new("Throughput against latency", Knee { unit: "requests/s".to_owned(), series });
        figures.push(knee.caption("One point for each number of clients. Lower right is better."));
    }
    let heaviest = positions.last().into_iter().flat_map(|position| table::at(servers, *position));
    let curves =
        heaviest.map(|(server, load)| Curve { name: server.name.clone(), latencies: load.latency.clone() });
    let curves =
        Percentiles { curves: curves.filter(|one| one.latencies.count() > 0).collect(), thresholds: vec![] };
    let caption = if positions.len() > 1 { "With the most clients, all rounds together." } else { "" };
    figures.extend(
        (!curves.curves.is_empty()).then(|| Figure::new("Latency by percentile", curves).caption(caption)),
    );
    figures
}

/// The knee is the lowest client count that reaches nearly the peak throughput. More clients only add latency.
fn knee_series(server: &Server, positions: &[usize]) -> KneeSeries {
    const KNEE_THRESHOLD: f64 = 0.9;
    let loads = Vec::from_iter(positions.iter().filter_map(|position| server.loads.get(*position)));
    let point = |load: &&Load| Point {
        label: units::counted_plain(load.clients.into(), "client"),
        per_second: load.per_second,
        latency: load.latency.summary(),
    };
    let max = loads.iter().map(|load| load.per_second).fold(0.0, f64::max);
    let knee = loads.iter().position(|load| load.per_second >= max * KNEE_THRESHOLD);
    KneeSeries { name: server.name.clone(), loads: loads.iter().map(point).collect(), knee }
}

fn costs(servers: &[Server]) -> Vec<Figure> {
    let figure = |title: &str, unit: &str, of: fn(&Load) -> Option<f64>| {
        let bar = |(server, load): (&Server, &Load)| {
            Some(bar(servers, server, format!("{}: {}", server.name, table::name_of(load)), of(load)?))
        };
        let bars = bars(unit, table::each(servers).filter_map(bar));
        (!bars.bars.is_empty()).then(|| Figure::new(title, bars))
    };
    let figures = [
        figure("CPU seconds of all processes per million requests", "s", |load| load.cpu_per_million),
        figure("Context switches per request, all threads", "switches", |load| load.context_switches),
        figure("Bytes written per put", "B", |load| load.written_bytes),
        figure("Anonymous memory after each load", "MiB", |load| {
            Some(load.rss_anon_bytes? / f64::from(1 << 20))
        }),
    ];
    figures.into_iter().flatten().collect()
}

/// The chart of the loads `beside-...`, if there are any. Each load gets the time that its slowest server took.
fn beside_maintenance(document: &Document) -> Vec<Figure> {
    let line = |server: &Server| Line { name: server.name.clone(), points: Vec::new() };
    let (mut lines, mut spans) = (Vec::from_iter(document.servers.iter().map(line)), Vec::<Span>::new());
    for at in table::positions(&document.servers) {
        let (start, mut span) = (spans.last().map_or(0.0, |last| last.to), None::<Span>);
        for (server, line) in document.servers.iter().zip(&mut lines) {
            let Some((_, beside)) = table::beside(document, server, at).next() else { continue };
            let values = beside.put_p99_us_before.iter().chain(&beside.put_p99_us).chain(&[f64::NAN]);
            let points = values.enumerate().map(|(second, p99)| (start + second as f64 + 0.5, *p99));
            // A second without puts has a p99 of zero.
            line.points.extend(points.filter(|(_, p99)| *p99 != 0.0));
            let from = start + beside.put_p99_us_before.len() as f64;
            let label = beside.name.trim_start_matches("beside-").to_owned();
            let span = span.get_or_insert(Span { from, to: from, label });
            span.to = span.to.max(from + beside.seconds.ceil());
        }
        spans.extend(span);
    }
    if spans.is_empty() {
        return Vec::new();
    }
    let lines = Lines { spans, scale: Scale::Log, ..over_time("us", lines) };
    let caption = "The first counted turn of each server. Its line ends when it has finished the task.";
    vec![Figure::new("p99 of the puts in each second", lines).caption(caption)]
}

pub(super) fn over_time(unit: &str, lines: Vec<Line>) -> Lines {
    Lines { x: "seconds".to_owned(), unit: unit.to_owned(), lines, ..Lines::default() }
}
