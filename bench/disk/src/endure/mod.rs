//! `graven-disk endure`: writes past a disk's cache or credit, and judges the disk at the level that remains.
//!
//! `budget` decides how much is written. The loads are either `durable` writes, or a fill and random `overwrites`.
//! Both run in a `session`, whose `writers` write to `files` and leave a `recording`.

mod arguments;
mod budget;
mod durable;
mod files;
mod overwrites;
mod recording;
mod session;
mod writers;

pub(crate) use arguments::Arguments;
use bench::measure::{Error, Result, Setup, check_outputs, guard};
use session::Session;

use crate::document::{Document, Ending, Kind, Measurement, Program, write_json};
use crate::endurance::{Endurance, Load, Wear};
use crate::outcome::Outcome;
use crate::phase::Thresholds;
use crate::stall_monitor::StallMonitor;
use crate::{report, verdict};

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let Arguments { dir, target, json, html, .. } = arguments;
    arguments.validate()?;
    let stalls = StallMonitor::start();
    stalls.time(|| guard::check_dir(dir, arguments.allow_tmpfs))?;
    stalls.time(|| guard::check_no_member(dir))?;
    let outputs = [("--json", json.as_deref()), ("--html", html.as_deref())];
    stalls.time_if_on_disk(dir, [json, html], || check_outputs(outputs))?;
    let session = Session::begin(arguments, stalls.clone())?;
    let mut document = Document { kind: Kind::Endure, ..Document::new(dir, false) };
    document.setup = Some(Setup::of(dir));
    let mut endurance = Endurance { tbw: arguments.tbw, ..Endurance::default() };
    let written_before = session.sensors.written_bytes();
    let mut measured = run_loads(&session, &mut endurance);
    document.ending = match &measured {
        Ok(_) if !session.is_interrupted() => Ending::Complete,
        Ok(_) | Err(Error::Interrupted) => Ending::Interrupted,
        Err(_) => Ending::Unfinished,
    };
    if let Ok(measurement) = &mut measured {
        measurement.free_bytes = Some(session.space.free);
        endurance.drive_written_bytes =
            written_before.and_then(|before| Some([before, session.sensors.written_bytes()?]));
    }
    // The reports may need the space of the test files.
    session.remove_files();
    let outcome = measured.map(|mut measurement| {
        stalls.add_to(&mut measurement);
        endurance.wear = Program::ALL.map(|program| wear(&measurement, program, arguments.tbw)).into();
        let verdict = verdict::conclude(&measurement, target.program(), &document, &Thresholds::default());
        let verdict = stalls.with_doubts(verdict, document.kind);
        document.check = Some(measurement);
        document.verdict.insert(verdict).outcome.into()
    });
    document.endurance = Some(endurance);
    report::show(&document);
    json.iter().try_for_each(|path| write_json(&document, path))?;
    html.iter().try_for_each(|path| report::write_page(&document, path))?;
    if document.ending == Ending::Interrupted { Err(Error::Interrupted) } else { outcome }
}

/// `endurance` has what was measured, also after an error.
fn run_loads(session: &Session<'_>, endurance: &mut Endurance) -> Result<Measurement> {
    let mut left = session.budget.write_bytes - session.budget.check_bytes;
    if session.budget.fill_bytes > 0 {
        let files = overwrites::fill(session, &mut left, endurance)?;
        if session.arguments.loads().contains(&Load::Random) {
            return overwrites::measure(session, &files, left, endurance);
        }
    }
    durable::measure(session, left, &mut endurance.loads)
}

fn wear(measurement: &Measurement, program: Program, tbw: Option<f64>) -> Wear {
    let figures = measurement.of(program);
    // The device also counts what other processes write.
    let counted = figures.device_bytes_per_second.filter(|_| measurement.neighbors.is_empty());
    let gigabytes_per_day = counted.unwrap_or(figures.bytes_per_second) * 86_400.0 / 1e9;
    Wear {
        program: program.name().to_owned(),
        gigabytes_per_day,
        counted_by_device: counted.is_some(),
        years: tbw.map(|tbw| tbw * 1e3 / gigabytes_per_day / 365.0).filter(|years| years.is_finite()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wear_counts_the_bytes_of_the_device_if_there_is_one() {
        let mut measurement = Measurement::default();
        measurement.graven.bytes_per_second = 1e6;
        measurement.etcd.bytes_per_second = 1e6;
        measurement.etcd.device_bytes_per_second = Some(5e6);
        let found = Program::ALL.map(|program| wear(&measurement, program, Some(630.0)));
        let figures =
            found.map(|wear| (wear.gigabytes_per_day, wear.years.map(f64::round), wear.counted_by_device));
        assert_eq!(figures, [(86.4, Some(20.0), false), (432.0, Some(4.0), true)]);
        measurement.neighbors = vec!["dd".into()];
        assert_eq!(wear(&measurement, Program::Etcd, None).gigabytes_per_day.round() as u32, 86);
    }
}
