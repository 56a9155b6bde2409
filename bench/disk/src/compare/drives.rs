//! Compares reports of `graven-bench ssd`.

use bench::measure::report::{Bar, Bars, Fact, Figure, Line, Lines, Page, Section, Verdict};
use bench::measure::units::{bytes, micros, percent, rounded};
use bench::measure::{Setup, Table, Tone, printable};
use bench::ssd::report::{
    Ceiling, DeviceLoad, Ending, Limit, Load, MIN_RELIABLE_SECONDS, Report, Row as Measured,
};

use super::STAR;
use super::ranking::Better::Higher;
use super::ranking::{Column, Compared, Row, Value, difference, file_system_difference, row, table};

type Drive = Column<Report>;

impl Compared for Report {
    fn setup(&self) -> Option<&Setup> {
        Some(&self.setup)
    }

    fn drive_name(&self) -> String {
        self.drive_name()
    }

    fn facts(&self) -> Vec<Fact> {
        bench::ssd::page::facts(self)
    }

    fn unreliability(&self) -> Option<&'static str> {
        let has_failed = self.ending == Ending::Failed;
        has_failed.then_some("failed").or(self.loses_writes.then_some("can lose acknowledged writes"))
    }

    fn tables(drives: &[Drive]) -> Vec<Table> {
        let all = [commits(drives), reads(drives), ceilings(drives)];
        all.into_iter().filter(|rows| !rows.is_empty()).map(|rows| table(drives, rows)).collect()
    }

    fn remarks(drives: &[Drive]) -> Vec<String> {
        warnings(drives)
    }

    fn page(drives: &[Drive]) -> Page {
        let commit_charts = kinds(drives, Load::Commit).into_iter().map(|kind| commit_chart(drives, kind));
        let read_charts = kinds(drives, Load::Read).into_iter().map(|kind| read_chart(drives, kind));
        let results = [
            ("commits", "Durable commits", Vec::from_iter(commit_charts), commits(drives)),
            ("reads", "Reads of uncached keys", read_charts.collect(), reads(drives)),
            ("ceilings", "The devices' ceilings", Vec::new(), ceilings(drives)),
        ];
        let sections =
            results.into_iter().filter(|(.., rows)| !rows.is_empty()).map(|(id, title, charts, rows)| {
                Section::new(id, title).with(table(drives, rows)).with(STAR).with_all(charts)
            });
        let (verdict, sections) = (Some(banner(drives)), sections.collect());
        Page { title: "Drives side by side".to_owned(), verdict, sections, ..Page::default() }
    }
}

fn warnings(drives: &[Drive]) -> Vec<String> {
    let mut lines = Vec::new();
    for drive in drives {
        let Drive { name, report } = drive;
        lines.extend(bench::ssd::page::warnings(report).iter().map(|line| format!("{name}: {line}")));
        lines.extend(drive.unranked());
    }
    let callers = difference(drives, |report| Some(fixed_callers(report)));
    lines.extend(
        callers.map(|flags| format!("The flags differ, so the store's rates get no star ({flags}).")),
    );
    let cpus = difference(drives, |report| Some(report.settings.cpus.to_string()));
    lines.extend(cpus.map(|counts| format!("The numbers of CPUs differ ({counts}).")));
    lines.extend(file_system_difference(drives));
    if drives.iter().any(|drive| drive.report.best_rows().any(|row| is_of_machine(row.limit))) {
        lines.push(
            "Where the CPU or a cgroup is the limit, that drive's own speed is unknown, so no other drive gets a star."
                .to_owned(),
        );
    }
    lines.iter().map(|line| printable(line)).collect()
}

/// `--stores` and `--threads`, which keep a run from finding its highest rate.
fn fixed_callers(report: &Report) -> String {
    let flags = [("--stores", report.settings.stores), ("--threads", report.settings.threads)];
    let given =
        Vec::from_iter(flags.iter().filter_map(|(flag, count)| Some(format!("{flag} {}", (*count)?))));
    if given.is_empty() { "no --stores or --threads".to_owned() } else { given.join(" ") }
}

/// A rate comes from a few seconds, so it is uncertain by this share.
const RATE_ERROR: f64 = 0.05;

/// A drive's result for the load and the size of `kind`.
fn result<'a>(report: &'a Report, kind: &Measured) -> Option<&'a Measured> {
    report.best_rows().find(|row| is_of_kind(row, kind))
}

fn is_of_kind(row: &Measured, kind: &Measured) -> bool {
    (row.load, row.value_bytes) == (kind.load, kind.value_bytes)
}

/// One result for each size that any drive has measured with this load, from the smallest.
fn kinds(drives: &[Drive], load: Load) -> Vec<&Measured> {
    let all = drives.iter().flat_map(|drive| drive.report.best_rows());
    let mut kinds = Vec::from_iter(all.filter(|row| row.load == load));
    kinds.sort_by_key(|row| row.value_bytes);
    kinds.dedup_by_key(|row| row.value_bytes);
    kinds
}

fn is_of_machine(limit: Limit) -> bool {
    matches!(limit, Limit::Cpu | Limit::Cgroup)
}

fn commits(drives: &[Drive]) -> Vec<Row> {
    of_store(drives, &[Load::Commit])
}

fn reads(drives: &[Drive]) -> Vec<Row> {
    of_store(drives, &[Load::Read, Load::ReadBesideWrites])
}

fn of_store(drives: &[Drive], loads: &[Load]) -> Vec<Row> {
    let mut rows = Vec::new();
    for kind in loads.iter().flat_map(|load| kinds(drives, *load)) {
        let detail = |name: &str, text: fn(&Measured) -> Option<String>| {
            row(drives, &format!("- {name}"), Higher, |report| {
                let unknown = || Value::Text("unknown".to_owned(), Tone::Faint);
                Some(text(result(report, kind)?).map_or_else(unknown, Value::plain))
            })
        };
        rows.extend([
            rate(drives, kind),
            detail("share of the ceiling", |row| {
                Some(percent((row.share_of_ceiling? * 100.0).round() / 100.0))
            }),
            detail("limit", |row| Some(row.limit.name().to_owned())),
            // Each drive has its own number of callers, so the latencies are not ranked.
            detail("p99 of a call", |row| {
                (row.latency.count() > 0).then(|| micros(row.latency.micros(0.99)))
            }),
        ]);
    }
    rows
}

fn rate(drives: &[Drive], kind: &Measured) -> Row {
    let rates = row(drives, &kind.name(), Higher, |report| {
        let result = result(report, kind)?;
        let is_write = kind.load == Load::Commit;
        let text = if is_write {
            bytes(result.bytes_per_second as u64) + "/s"
        } else {
            rounded(result.operations_per_second) + " keys/s"
        };
        let may_be_cached =
            if is_write { may_lead_by_its_cache(drives, report) } else { report.may_read_a_cache };
        Some(Value::Figure(text, range(result.bytes_per_second, result.seconds, result.limit, may_be_cached)))
    });
    rates.ranked_if(difference(drives, |report| Some(fixed_callers(report))).is_none())
}

fn ceilings(drives: &[Drive]) -> Vec<Row> {
    let key = |ceiling: &Ceiling| (ceiling.load, ceiling.block_bytes, ceiling.depth);
    let mut kinds = Vec::from_iter(drives.iter().flat_map(|drive| &drive.report.ceilings));
    kinds.sort_by_key(|ceiling| key(ceiling));
    kinds.dedup_by_key(|ceiling| key(ceiling));
    let of_kind = |kind: &Ceiling| {
        row(drives, &format!("device: {}, depth {}", kind.name(), kind.depth), Higher, |report| {
            let ceiling = report.ceilings.iter().find(|ceiling| key(ceiling) == key(kind))?;
            let text = if kind.block_bytes <= bench::measure::BLOCK as u64 {
                rounded(ceiling.operations_per_second) + " IOPS"
            } else {
                bytes(ceiling.bytes_per_second as u64) + "/s"
            };
            let may_be_cached = match kind.load {
                DeviceLoad::DurableWrite | DeviceLoad::RandomWrite => may_lead_by_its_cache(drives, report),
                DeviceLoad::RandomRead => report.may_read_a_cache,
            };
            let Ceiling { bytes_per_second, seconds, limit, .. } = *ceiling;
            Some(Value::Figure(text, range(bytes_per_second, seconds, limit, may_be_cached)))
        })
    };
    kinds.into_iter().map(of_kind).collect()
}

/// Whether this run may have stayed in its drive's cache, while another has left it.
fn may_lead_by_its_cache(drives: &[Drive], report: &Report) -> bool {
    report.too_short_for_cache && drives.iter().any(|other| !other.report.too_short_for_cache)
}

/// The true rate of a very short measurement is unknown.
fn range(rate: f64, seconds: f64, limit: Limit, may_be_cached: bool) -> [f64; 2] {
    let is_short = seconds < MIN_RELIABLE_SECONDS;
    let low = if is_short || may_be_cached { 0.0 } else { rate / (1.0 + RATE_ERROR) };
    let high = if is_short || is_of_machine(limit) { f64::INFINITY } else { rate * (1.0 + RATE_ERROR) };
    [low, high]
}

const MIB: f64 = (1 << 20) as f64;

/// Leads with the commits of the largest values that all drives have measured.
fn banner(drives: &[Drive]) -> Verdict {
    let reasons = warnings(drives);
    let tone = if reasons.is_empty() { Tone::Plain } else { Tone::Warn };
    let is_common = |kind: &&Measured| drives.iter().all(|drive| result(&drive.report, kind).is_some());
    let Some(kind) = kinds(drives, Load::Commit).into_iter().rfind(is_common) else {
        let headline = "The runs have no size of commits in common".to_owned();
        return Verdict { tone: Tone::Warn, headline, reasons, figures: Vec::new() };
    };
    let headline = match rate(drives, kind).best() {
        Some(best) => format!("{} has the fastest {}", drives[best].name, kind.name()),
        None => format!("No drive is clearly the fastest in {}", kind.name()),
    };
    let figure = |drive: &Drive| {
        if drive.report.ending == Ending::Failed {
            return Some(Fact::new(drive.name.clone(), "failed").tone(Tone::Bad));
        }
        let result = result(&drive.report, kind)?;
        let name = format!("{} (limit: {})", drive.name, result.limit.name());
        Some(Fact::new(name, bytes(result.bytes_per_second as u64) + "/s"))
    };
    Verdict { tone, headline, reasons, figures: drives.iter().filter_map(figure).collect() }
}

fn commit_chart(drives: &[Drive], kind: &Measured) -> Figure {
    let bar = |drive: &Drive| {
        let value = result(&drive.report, kind)?.bytes_per_second / MIB;
        Some(Bar { name: drive.title(), value, ..Bar::default() })
    };
    let bars = drives.iter().filter_map(bar).collect();
    let picture = Bars { unit: "MiB/s".to_owned(), bars, ..Bars::default() };
    Figure::new(format!("Commits of {}", bytes(kind.value_bytes)), picture)
}

/// A drive without these reads gets an empty line, so that each drive has one color in all charts.
fn read_chart(drives: &[Drive], kind: &Measured) -> Figure {
    let line = |drive: &Drive| {
        let reads = drive.report.rows.iter().filter(|row| is_of_kind(row, kind));
        let mut points = Vec::from_iter(reads.map(|row| (row.depth() as f64, row.operations_per_second)));
        points.sort_by(|one, other| one.0.total_cmp(&other.0));
        Line { name: drive.name.clone(), points }
    };
    let picture = Lines::new("reads in flight", "reads/s", drives.iter().map(line));
    Figure::new(format!("Reads of {}, by depth", bytes(kind.value_bytes)), picture)
}
