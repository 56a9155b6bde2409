//! `honesty check`: a quick plausibility check that needs no power cut.
//!
//! `evidence` collects the kernel's information on the devices under a directory, and their counters while `probe`
//! syncs. `judge` derives the verdict. A device that also deceives the kernel cannot be detected, so the best verdict
//! is "plausible". Speed alone is not suspicious: power-loss protection, battery-backed controllers and hypervisors all
//! make syncs fast for good reasons.

mod evidence;
mod intervals;
mod judge;
mod probe;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use measure::{DirLocation, DirOwner, Result, Root, Stop, WorkDir, guard, note, print_line};

use super::Judgment;
use evidence::Evidence;
use judge::{Plausibility, judge};

const MAKER: DirOwner = DirOwner { program: "graven-disk", option: "another DIR" };

/// Why syncs do not seem to reach the medium, if so. Syncs for at most `time`, and leaves a file in `dir`.
pub fn suspicion(dir: &Path, time: Duration, stop: &Stop) -> Result<Option<String>> {
    let verdict = judge(&measure(dir, time, stop)?);
    Ok((verdict.result == Plausibility::Suspicious).then(|| verdict.reasons.join(" ")))
}

fn measure(dir: &Path, time: Duration, stop: &Stop) -> Result<Evidence> {
    let mut evidence = Evidence::gather(&Root::real(), &DirLocation::of(dir));
    let (probe, counted) = probe::run(dir, time, stop, &|| evidence.counts())?;
    evidence.measured(&counted, probe);
    Ok(evidence)
}

/// Measures for a few seconds and prints the verdict.
pub(super) fn run(dir: &Path) -> Result<Judgment> {
    guard::check_dir(dir, true)?;
    guard::check_space(dir, probe::BYTES, "free some space, or give another DIR")?;
    let stop = Stop::listen()?;
    note(format_args!(
        "{}: writes and syncs one block for a few seconds; everything is removed at the end",
        dir.display()
    ));
    let work = WorkDir::create(dir, MAKER)?;
    let evidence = measure(work.path(), Duration::from_secs(4), &stop)?;
    drop(work);
    let verdict = judge(&evidence);
    for (name, value) in evidence.figures() {
        print_line(format_args!("{name:<14}{value}"));
    }
    for reason in &verdict.reasons {
        print_line(format_args!("  {reason}"));
    }
    print_line(match verdict.result {
        Plausibility::Plausible => "plausible: no problem found; only a power cut can prove durability",
        Plausibility::Suspicious => "suspicious: see above",
        Plausibility::CannotTell => {
            "cannot tell: see above; test with a power cut (graven-disk honesty write --help)"
        }
    });
    Ok(match verdict.result {
        Plausibility::Plausible => Judgment::Honest,
        Plausibility::Suspicious => Judgment::Dishonest,
        Plausibility::CannotTell => Judgment::CannotTell,
    })
}
