//! `honesty check`: a quick plausibility check that needs no power cut.
//!
//! `evidence` collects the kernel's information on the devices under a directory, and their counters during some
//! syncs. `judge` derives the verdict, with the doubts about storage that cannot be followed.
//!
//! A device that also deceives the kernel cannot be detected, so the best verdict
//! is "plausible". Speed alone is not suspicious: power-loss protection, battery-backed controllers and hypervisors all
//! make syncs fast for good reasons.

mod device_counts;
mod evidence;
mod judge;
mod probe;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use bench::measure::{DirLocation, Result, Root, Setup, Stop, WorkDir, guard, note, print_line, public_path};
use evidence::Evidence;
pub(crate) use judge::Plausibility;
use judge::judge;

use crate::{OWNER, Outcome};

/// Syncs for at most `time`, and leaves a file in `dir`. The reason is printable, and ends with a period.
pub(crate) fn examine(dir: &Path, time: Duration, stop: &Stop) -> Result<(Plausibility, String)> {
    let verdict = judge(&measure(dir, time, stop)?);
    Ok((verdict.result, verdict.reasons.join(" ")))
}

fn measure(dir: &Path, time: Duration, stop: &Stop) -> Result<Evidence> {
    let mut evidence = Evidence::gather(&Root::real(), &DirLocation::of(dir));
    let (probe, counted) = probe::run(dir, time, stop, &evidence)?;
    evidence.measured(&counted, probe);
    Ok(evidence)
}

/// Measures for a few seconds and prints the verdict.
pub(super) fn run(dir: &Path) -> Result<Outcome> {
    guard::check_dir(dir, true)?;
    guard::check_space(dir, probe::BYTES, "free some space, or give another DIR")?;
    let stop = Stop::listen()?;
    note(format_args!(
        "{}: writes and syncs one block for a few seconds; everything is removed at the end",
        public_path(dir)
    ));
    let work = WorkDir::create(dir, OWNER)?;
    let evidence = measure(work.path(), Duration::from_secs(4), &stop)?;
    drop(work);
    let verdict = judge(&evidence);
    print_line(Setup::of(dir).lines(OWNER.program));
    for (name, value) in evidence.figures() {
        print_line(format_args!("{name:<14}{value}"));
    }
    for reason in &verdict.reasons {
        print_line(format_args!("  {reason}"));
    }
    let (outcome, text) = match verdict.result {
        Plausibility::Plausible => {
            (Outcome::Fit, "plausible: no problem found; only a power cut can prove durability")
        }
        Plausibility::Suspicious | Plausibility::InMemory | Plausibility::NoJournal => {
            (Outcome::Unfit, "suspicious: see above")
        }
        Plausibility::CannotTell | Plausibility::Doubtful => (
            Outcome::CouldNotTell,
            "cannot tell: see above; test with a power cut (graven-disk honesty write --help)",
        ),
    };
    print_line(text);
    Ok(outcome)
}
