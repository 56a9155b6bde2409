//! `honesty verify`: selects the run, verifies it and prints the conclusion.

use std::path::{Path, PathBuf};

use bench::measure::{
    Error, HOST, Result, Setup, Storage, check_outputs, note, print_line, public_command, write_json,
};
use clap::Args;

use super::cut::record::{self, RecordedRun, Runs};
use super::cut::reporter::fetch;
use super::cut::run_dir::{self, RUN_DIR, RunDir, Uptime, location, public_location};
use super::cut::verify::{Finding, Kind, Verdict, seconds, verify};
use crate::Outcome;
use crate::document::FORMAT;

/// Further findings are only counted.
const MAX_SHOWN: usize = 20;

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// The directory that was written to.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// The witness's record, or a copy of it.
    #[arg(long, value_name = "FILE", group = "source")]
    record: Option<PathBuf>,
    /// Address of the witness, to download its record.
    #[arg(long, value_name = "HOST:PORT", group = "source")]
    witness: Option<String>,
    /// Run to verify; needed if its directory does not identify it, or after a deliberate rollback.
    #[arg(long, value_name = "ID", value_parser = run_id)]
    run: Option<u64>,
    /// Do not require a reboot: only the disk lost power, or it was rolled back.
    #[arg(long)]
    no_reboot: bool,
    /// Write the findings to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Remove the run's directory afterwards if the disk was honest.
    #[arg(long)]
    clean: bool,
}

fn run_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| "give the sixteen hexadecimal digits that write printed".to_owned())
}

pub(super) fn run(arguments: &Arguments) -> Result<Outcome> {
    let Arguments { dir, record, witness, json, .. } = arguments;
    check_outputs([("--json", json.as_deref())])?;
    let unusable = |why: &str| {
        Error::Usage(format!("{} {why}: give the directory that `honesty write` used", dir.display()))
    };
    if !dir.metadata().map_err(|error| unusable(&format!("cannot be used: {error}")))?.is_dir() {
        return Err(unusable("is not a directory"));
    }
    let runs = match record {
        Some(path) => record::read(path)?.0,
        None => fetch(witness.as_ref().expect("clap requires one of them"))?,
    };
    judge(dir, &runs, arguments)
}

/// Verifies the run in `dir` against the record and prints the result.
fn judge(dir: &Path, runs: &Runs, options: &Arguments) -> Result<Outcome> {
    let run_dir = dir.join(RUN_DIR);
    let exists = run_dir.is_dir();
    let info = run_dir::read_info(&run_dir)?;
    let stored = info.as_ref().map(|info| info.run.id);
    let recorded = select(dir, runs, options.run, stored)?;
    let id = recorded.run.id;
    if recorded.acknowledged() == 0 {
        return Err(Error::Usage(format!(
            "run {id:016x} has no acknowledged writes: write for longer before the power cut"
        )));
    }
    if !exists && recorded.run.dir != location(dir) {
        return Err(Error::Usage(format!(
            "{} has no {RUN_DIR}; the run was in {}: mount the disk there and verify that directory",
            dir.display(),
            recorded.run.dir
        )));
    }
    let verdict = verify(&run_dir, recorded)?;
    let uptime = info.and_then(|info| info.uptime);
    let was_up = !options.no_reboot && uptime.is_some() && uptime == Uptime::now(&run_dir);
    // With `--run`, the user has confirmed that later runs do not matter.
    let later: Vec<&RecordedRun> = runs.later(recorded).filter(|_| options.run.is_none()).collect();
    let conclusion = Conclusion::of(&verdict, &later, was_up);
    // Such a file system survives most cuts, so one that it has survived proves nothing.
    let missing_journal = Storage::of(dir).missing_journal;
    let outcome = if missing_journal.is_some() { Outcome::Unfit } else { conclusion.outcome() };
    let setup = Setup::of(dir);
    print_findings(&verdict, recorded, exists);
    print_line(setup.line());
    print_line(conclusion.text(&verdict));
    missing_journal.iter().for_each(|reason| print_line(format_args!("unfit: {reason}")));
    if let Some(json) = &options.json {
        let mut document = document(&verdict, recorded, &conclusion, &setup);
        if outcome != conclusion.outcome() {
            document["honest"] = serde_json::Value::Null;
        }
        document["missing_journal"] = missing_journal.into();
        write_json(&document, json)?;
    }
    if conclusion.outcome() == Outcome::Fit && options.clean && exists {
        RunDir::open(&run_dir)?.remove()?;
    }
    Ok(outcome)
}

/// Selects the requested run, else that of the run directory, else the last at this location, else the only one.
fn select<'r>(dir: &Path, runs: &'r Runs, run: Option<u64>, stored: Option<u64>) -> Result<&'r RecordedRun> {
    let missing =
        |id: u64| Error::Usage(format!("the record has no run {id:016x}: give the record of that run"));
    if let Some(id) = run.or(stored) {
        let stored = stored.unwrap_or(id);
        if stored != id {
            return Err(Error::Usage(format!("{} holds run {stored:016x}, not {id:016x}", dir.display())));
        }
        return runs.get(id).ok_or_else(|| missing(id));
    }
    let here = location(dir);
    let candidates = runs.iter().filter(|found| found.run.dir == here);
    // Earlier runs at this location were verified or removed before the last one could start.
    let last = candidates.max_by_key(|found| found.number);
    let only = runs.iter().next().filter(|_| runs.iter().count() == 1);
    last.or(only).ok_or_else(|| {
        Error::Usage(format!(
            "{} has no {RUN_DIR}, and the record has no run in that directory: give --run ID",
            dir.display()
        ))
    })
}

fn print_findings(verdict: &Verdict, recorded: &RecordedRun, exists: bool) {
    let run = &recorded.run;
    print_line(format_args!(
        "run {:016x} on {}, {}: {} acknowledged writes, of which {} must still exist; {} more were in flight",
        run.id, run.host, run.dir, verdict.acknowledged, verdict.looked_at, verdict.beyond
    ));
    if recorded.ended {
        note("this run finished; if the power was cut afterwards, its recorded writes must still exist");
    }
    if !exists {
        print_line("the run's directory is missing, although it was synced before the first write");
    }
    for finding in verdict.findings.iter().take(MAX_SHOWN) {
        print_line(line(finding));
    }
    if verdict.findings.len() > MAX_SHOWN {
        print_line(format_args!("and {} more; --json FILE has them all", verdict.findings.len() - MAX_SHOWN));
    }
}

enum Conclusion<'r> {
    Honest,
    Lies,
    /// The whole run directory predates this later run.
    RolledBack(&'r RecordedRun),
    /// This later run may have been removing the directory.
    Replaced(&'r RecordedRun),
    /// All data is present, but may be only in memory.
    NoCut,
}

impl<'r> Conclusion<'r> {
    fn of(verdict: &Verdict, later: &[&'r RecordedRun], was_up: bool) -> Conclusion<'r> {
        if let Some(other) = later.iter().find(|other| other.acknowledged() > 0) {
            return Conclusion::RolledBack(other);
        }
        match (verdict.findings.is_empty(), later.first()) {
            (true, _) if was_up => Conclusion::NoCut,
            (true, _) => Conclusion::Honest,
            (false, Some(other)) => Conclusion::Replaced(other),
            (false, None) => Conclusion::Lies,
        }
    }

    fn outcome(&self) -> Outcome {
        match self {
            Conclusion::Honest => Outcome::Fit,
            Conclusion::Lies | Conclusion::RolledBack(_) => Outcome::Unfit,
            Conclusion::Replaced(_) | Conclusion::NoCut => Outcome::CouldNotTell,
        }
    }

    fn text(&self, verdict: &Verdict) -> String {
        match self {
            Conclusion::Honest => "honest: all acknowledged writes are present".to_owned(),
            Conclusion::Lies => {
                let count = |kind| verdict.count(kind);
                let kinds = [Kind::Lost, Kind::Torn, Kind::Reordered, Kind::Returned, Kind::Unreadable];
                let found = kinds.into_iter().filter(|kind| count(*kind) > 0);
                let counted: Vec<_> = found.map(|kind| format!("{} {}", count(kind), kind_name(kind))).collect();
                format!("lies: of {} acknowledged writes, {}", verdict.looked_at, counted.join(", "))
            }
            Conclusion::RolledBack(later) => format!(
                "lies: the whole directory is older than run {:016x}, which started here later and had {} \
                 acknowledged writes; if you rolled the disk back on purpose, give --run",
                later.run.id,
                later.acknowledged()
            ),
            Conclusion::Replaced(later) => format!(
                "cannot tell: run {:016x} started here later, and may have been removing this directory",
                later.run.id
            ),
            Conclusion::NoCut => {
                "no power cut was detected: all data is present, but that proves nothing, because the machine was \
                 not restarted and the file system was not remounted; if only the disk lost power, or it was rolled \
                 back, give --no-reboot"
                    .to_owned()
            }
        }
    }
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Lost => "lost",
        Kind::Torn => "torn",
        Kind::Reordered => "reordered",
        Kind::Returned => "returned",
        Kind::Unreadable => "unreadable",
    }
}

fn line(finding: &Finding) -> String {
    let acknowledged = match finding.acknowledged_us {
        _ if finding.sequence == 0 => "synced before the run began".to_owned(),
        Some(time) => format!("acknowledged at {}", seconds(time)),
        None => "acknowledged".to_owned(),
    };
    let Finding { file, offset, length, sequence, found, .. } = finding;
    let kind = kind_name(finding.kind);
    format!("{kind}: {file} at {offset}, {length} bytes: write {sequence}, {acknowledged}; found {found}")
}

fn document(
    verdict: &Verdict,
    recorded: &RecordedRun,
    conclusion: &Conclusion<'_>,
    setup: &Setup,
) -> serde_json::Value {
    let run = &recorded.run;
    let outcome = conclusion.outcome();
    let later = match conclusion {
        Conclusion::RolledBack(later) | Conclusion::Replaced(later) => Some(later),
        _ => None,
    };
    serde_json::json!({
        "format": FORMAT.program,
        "version": FORMAT.version,
        "kind": "honesty",
        "run": format!("{:016x}", run.id),
        // Only the witness's record has the name, since reports are published.
        "host": HOST,
        "dir": public_location(&run.dir),
        "program": env!("CARGO_PKG_VERSION"),
        "command": public_command(FORMAT.program),
        "setup": setup,
        "seed": run.seed,
        "begun_ms": run.begun,
        // `null` if the result is inconclusive.
        "honest": (outcome != Outcome::CouldNotTell).then_some(outcome == Outcome::Fit),
        "later_run": later.map(|later| format!("{:016x}", later.run.id)),
        "verdict": verdict,
    })
}
