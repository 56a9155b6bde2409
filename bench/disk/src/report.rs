//! Renders a report as tables, an HTML page or an HdrHistogram log. Also implements `graven-disk report`.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bench::measure::report::{Block, Fact, Page, Section, Verdict as Banner};
use bench::measure::units::{bytes, micros, rounded};
use bench::measure::{
    Error, Result, Tone, check_outputs_beside, hdr_log, print_line, write_json, write_output,
};
use clap::Args;

use crate::document::{Document, Verdict};
use crate::endurance::{self, AMPLIFICATION_NOTE, Endurance, LoadResult, years_text};
use crate::phase::Program;
use crate::stall_monitor::StallMonitor;
use crate::{Outcome, commit, disturb, environment, matrix, overtime, predict, recipes, verdict};

/// Options of `graven-disk report`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// A report written with `--json`.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Write an HTML page with charts to PAGE instead.
    #[arg(long, value_name = "PAGE")]
    pub(crate) html: Option<PathBuf>,
    /// Write the latencies over time to LOG instead, as an HdrHistogram log.
    #[arg(long, value_name = "LOG", conflicts_with = "html")]
    pub(crate) hdr: Option<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let outputs = [("--html", arguments.html.as_deref()), ("--hdr", arguments.hdr.as_deref())];
    check_outputs_beside([arguments.file.as_path()], outputs)?;
    let document = Document::read(&arguments.file)?;
    match (&arguments.html, &arguments.hdr) {
        (Some(path), _) => write_output(path, page(&document).html())?,
        (_, Some(path)) => write_log(&document, path)?,
        _ => show(&document),
    }
    Ok(Outcome::Fit)
}

/// The files that a measuring command writes.
#[derive(Args, Clone, Debug)]
pub(crate) struct Outputs {
    /// Write the measurements and the verdict to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write a self-contained HTML page with charts to FILE.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

impl Outputs {
    /// Checks in advance that they and `hdr` can be written, and that none is `measured`: the directory, or a result.
    pub(crate) fn check(&self, measured: &Path, hdr: &Option<PathBuf>, stalls: &StallMonitor) -> Result<()> {
        let named = [("--json", &self.json), ("--html", &self.html), ("--hdr", hdr)];
        let check = || check_outputs_beside([measured], named.map(|(flag, path)| (flag, path.as_deref())));
        stalls.time_if_on_disk(measured, named.map(|(_, path)| path), check)
    }

    /// Prints the report, and writes the files. Returns their paths.
    pub(crate) fn publish(&self, document: &Document) -> Result<Vec<&PathBuf>> {
        show(document);
        self.json.iter().try_for_each(|path| write_json(document, path))?;
        self.html.iter().try_for_each(|path| write_output(path, page(document).html()))?;
        Ok(self.json.iter().chain(&self.html).collect())
    }
}

/// The error for `--hdr` without the `time` phase.
pub(crate) fn no_latencies(path: &Path) -> Error {
    Error::Usage(format!(
        "--hdr {}: the report has no latencies over time; run the phase time",
        path.display()
    ))
}

/// Writes the latencies of all durable writes and of the records of the steady load.
pub(crate) fn write_log(document: &Document, path: &Path) -> Result<()> {
    let Some(time) = &document.over_time else { return Err(no_latencies(path)) };
    let steady = time.spans.iter().rev().find(|span| span.label == "time").map_or(0.0, |span| span.from);
    let steady = Duration::try_from_secs_f64(steady).unwrap_or_default();
    let begun = UNIX_EPOCH + Duration::from_secs(document.begun);
    let tracks = [("sync", Duration::ZERO, &time.syncs), ("record", steady, &time.steady)];
    let mut log = Vec::new();
    hdr_log::write_from(&mut log, begun, &tracks).map_err(Error::io("write", path))?;
    write_output(path, log)
}

fn warnings(document: &Document) -> impl Iterator<Item = &'static str> {
    let quick =
        document.quick.then_some("A quick run: this is a smoke test, and its results are not reliable.");
    document.ending.warning().into_iter().chain(quick)
}

/// Prints the report as tables.
fn show(document: &Document) {
    warnings(document).for_each(|warning| print_line(format_args!("{warning}\n")));
    document.setup_line().into_iter().for_each(print_line);
    let tables = [
        document.endurance.as_ref().map(endurance::lines),
        document.environment.as_ref().map(environment::table),
        document.matrix.as_ref().map(matrix::table),
        document.recipes.as_ref().map(recipes::table),
        document.commit.as_ref().map(commit::table),
        document.disturbance.as_ref().map(disturb::table),
        document.over_time.as_ref().map(overtime::table),
        document.prediction.as_ref().map(predict::table),
        document.verdict.as_ref().map(|found| verdict::table(document, found)),
    ];
    tables.into_iter().flatten().for_each(print_line);
}

/// The whole report as one HTML page.
fn page(document: &Document) -> Page {
    let notes = warnings(document).map(str::to_owned).chain(document.setup_line());
    let mut page = Page {
        title: format!("Is {} fit for a control plane?", drive(document)),
        subtitle: Vec::from_iter(notes).join(" "),
        verdict: document.verdict.as_ref().map(|found| verdict::headline(document, found)),
        footer: format!("Made by graven-disk {}.", document.program),
        ..Page::default()
    };
    let sections = [
        document.verdict.as_ref().map(|found| verdict::section(document, found)),
        document.environment.as_ref().map(environment::section),
        document.matrix.as_ref().map(matrix::section),
        document.recipes.as_ref().map(recipes::section),
        document.commit.as_ref().map(commit::section),
        document.disturbance.as_ref().and_then(disturb::section),
        document.over_time.as_ref().map(overtime::section),
        document.prediction.as_ref().and_then(predict::section),
    ];
    page.sections = sections.into_iter().flatten().collect();
    let mut facts = document.facts();
    if let Some(endurance) = &document.endurance {
        page.title = format!("Sustained writes on {}", drive(document));
        lead_with(document, endurance, &mut page);
        if let Some(percent) = endurance.files.and_then(|files| files.fill_percent) {
            page.subtitle += &format!("; filled to {percent:.0} % for the test");
            facts.push(Fact::new("fill level in the test", format!("{percent:.0} %")));
        }
    }
    page.sections.push(Section::new("setup", "What was measured").with(facts));
    page
}

fn drive(document: &Document) -> String {
    match document.drive_name() {
        // A result that was read from standard input.
        name if name == "-" => "the disk".to_owned(),
        name if name == document.dir => format!("the disk of {name}"),
        name => name,
    }
}

/// Puts the steady IOPS and the curves first. The verdict moves to its section.
fn lead_with(document: &Document, endurance: &endurance::Endurance, page: &mut Page) {
    let verdict = page.verdict.replace(banner(document, endurance));
    if let Some((verdict, section)) = verdict.zip(page.sections.first_mut()) {
        let headline = Block::Note(verdict.tone, verdict.headline);
        let reasons = verdict.reasons.into_iter().map(Block::Text);
        section.blocks.splice(..0, [headline].into_iter().chain(reasons));
    }
    page.sections.splice(..0, endurance::sections(endurance));
}

/// The top of the page of `endure`: the steady IOPS, the other key figures, and every reason to doubt them.
fn banner(document: &Document, endurance: &Endurance) -> Banner {
    let load = endurance.iops_load();
    let mut reasons = doubts(document, endurance);
    let loses_writes = document.check.as_ref().is_some_and(|check| check.lost_writes.is_some());
    let tone = if loses_writes {
        Tone::Bad
    } else if reasons.is_empty() && load.is_some_and(|load| load.level.steady) {
        Tone::Plain
    } else {
        Tone::Warn
    };
    reasons.extend(endurance.has_years().then(|| AMPLIFICATION_NOTE.to_owned()));
    let mut figures = vec![steady_rate(endurance)];
    figures.extend(load.and_then(steady_p99));
    figures.extend([cache(endurance), years(endurance)]);
    figures.extend(document.verdict.as_ref().and_then(fitness));
    Banner { tone, headline: headline(load), reasons, figures }
}

fn headline(load: Option<&LoadResult>) -> String {
    let Some(load) = load else { return "The steady IOPS were not measured".to_owned() };
    let iops = rounded(load.level.writes_per_second);
    let setting = format!("{}, depth {}", load.name(), load.writers);
    if load.level.steady {
        format!("{iops} steady IOPS: {setting}")
    } else {
        format!("No steady state; {iops} IOPS at the end: {setting}")
    }
}

fn doubts(document: &Document, endurance: &Endurance) -> Vec<String> {
    let mut doubts = Vec::from_iter(endurance.write_doubt.clone());
    if let Some(check) = &document.check {
        let lost = check.lost_writes.iter();
        doubts.extend(lost.map(|reason| format!("A power cut can lose acknowledged writes. {reason}")));
        doubts.extend(check.refused_call.iter().map(|cause| format!("Unfit: {cause}.")));
        let unknown = check.unknown_durability.iter();
        doubts.extend(unknown.map(|reason| format!("Cannot tell whether syncs reach a disk. {reason}")));
        if !check.neighbors.is_empty() {
            doubts.push(format!("The disk is shared with {}.", check.neighbors.join(", ")));
        }
    }
    if endurance.iops_load().is_some_and(|load| load.direct == Some(false)) {
        doubts.push("The file system has no direct I/O: each write was buffered and synced.".to_owned());
    }
    doubts
}

fn steady_rate(endurance: &Endurance) -> Fact {
    let Some(load) = endurance.main_load() else { return Fact::new("steady rate", "not measured") };
    let rate = bytes((load.level.writes_per_second * load.write_bytes() as f64) as u64) + "/s";
    if load.level.steady {
        Fact::new(format!("steady rate: {}", load.name()), rate)
    } else {
        Fact::new(format!("steady rate ({rate} at the end)"), "not reached")
    }
}

fn steady_p99(load: &LoadResult) -> Option<Fact> {
    let latencies = load.last_latencies.as_ref().filter(|latencies| latencies.count() > 0)?;
    Some(Fact::new(format!("p99 at the end: {}", load.name()), micros(latencies.micros(0.99))))
}

fn cache(endurance: &Endurance) -> Fact {
    match (endurance.cache_bytes(), endurance.sequential_load()) {
        (Some(size), _) => Fact::new("cache or credit", bytes(size)),
        (None, Some(load)) => {
            Fact::new(format!("end of a cache, in {}", bytes(load.written_bytes() as u64)), "not seen")
        }
        (None, None) => Fact::new("cache or credit", "not measured"),
    }
}

fn years(endurance: &Endurance) -> Fact {
    match Program::ALL.map(|program| endurance.years(program).map(years_text)) {
        [Some(graven), Some(etcd)] => Fact::new(format!("life with Graven (etcd: {etcd})"), graven),
        _ if endurance.wear.is_empty() => Fact::new("years of life", "not measured"),
        _ => Fact::new("years of life (needs --tbw)", "unknown"),
    }
}

/// The verdict sets the exit code, so it stays in view.
fn fitness(verdict: &Verdict) -> Option<Fact> {
    let name = format!("verdict for {}", verdict.sizes.first()?.name);
    Some(Fact::new(name, verdict.outcome.text()).tone(verdict.outcome.tone()))
}
