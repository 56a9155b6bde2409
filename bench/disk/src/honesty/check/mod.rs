//! `honesty check`: a quick plausibility check that needs no power cut.
//!
//! `evidence` collects the kernel's information on the devices under a directory, and their counters while `probe`
//! syncs. `judge` derives the verdict, with the doubts about storage that cannot be followed.
//!
//! A device that also deceives the kernel cannot be detected, so the best verdict
//! is "plausible". Speed alone is not suspicious: power-loss protection, battery-backed controllers and hypervisors all
//! make syncs fast for good reasons.

mod evidence;
mod judge;
mod probe;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use bench::measure::{
    DirLocation, DirOwner, Result, Root, Setup, Stop, WorkDir, guard, note, print_line, public_path,
};
use evidence::Evidence;
use judge::{Plausibility, judge};

use super::Judgment;

const MAKER: DirOwner = DirOwner { program: "graven-disk", option: "another DIR" };

/// Whether synced data survives a power cut. Each reason is printable, and ends with a period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Durability {
    /// No problem was found.
    Plausible,
    /// The storage cannot be followed to a disk, or the evidence is inconclusive.
    Unknown(String),
    /// The data is only in memory.
    InMemory(String),
    /// Syncs do not reach the medium.
    SyncsDropped(String),
    /// As `Unknown`, but there is a sign that synced data can be lost.
    Doubtful(String),
}

/// Syncs for at most `time`, and leaves a file in `dir`.
pub fn examine(dir: &Path, time: Duration, stop: &Stop) -> Result<Durability> {
    let verdict = judge(&measure(dir, time, stop)?);
    let reason = verdict.reasons.join(" ");
    Ok(match verdict.result {
        Plausibility::Plausible => Durability::Plausible,
        Plausibility::CannotTell => Durability::Unknown(reason),
        Plausibility::Doubtful => Durability::Doubtful(reason),
        Plausibility::InMemory => Durability::InMemory(reason),
        Plausibility::Suspicious => Durability::SyncsDropped(reason),
    })
}

fn measure(dir: &Path, time: Duration, stop: &Stop) -> Result<Evidence> {
    let mut evidence = Evidence::gather(&Root::real(), &DirLocation::of(dir));
    let (probe, counted) = probe::run(dir, time, stop, &evidence)?;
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
        public_path(dir)
    ));
    let work = WorkDir::create(dir, MAKER)?;
    let evidence = measure(work.path(), Duration::from_secs(4), &stop)?;
    drop(work);
    let verdict = judge(&evidence);
    print_line(Setup::of(dir).lines(MAKER.program));
    for (name, value) in evidence.figures() {
        print_line(format_args!("{name:<14}{value}"));
    }
    for reason in &verdict.reasons {
        print_line(format_args!("  {reason}"));
    }
    print_line(match verdict.result {
        Plausibility::Plausible => "plausible: no problem found; only a power cut can prove durability",
        Plausibility::Suspicious | Plausibility::InMemory => "suspicious: see above",
        Plausibility::CannotTell | Plausibility::Doubtful => {
            "cannot tell: see above; test with a power cut (graven-disk honesty write --help)"
        }
    });
    Ok(match verdict.result {
        Plausibility::Plausible => Judgment::Honest,
        Plausibility::Suspicious | Plausibility::InMemory => Judgment::Dishonest,
        Plausibility::CannotTell | Plausibility::Doubtful => Judgment::CannotTell,
    })
}
