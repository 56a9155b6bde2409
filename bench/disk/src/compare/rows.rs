//! The rows of the comparison.

use measure::Tone;
use measure::units::{micros, rounded};

use super::Disk;
use crate::document::{Document, Ending, Kind};
use crate::endurance::{Level, Load};
use crate::predict::CLIENTS;
use crate::terminal::counted;
use crate::verdict::{Program, judge};

/// Repeated runs on one disk differ by less than this factor.
const NOISE: f64 = 1.1;
/// The writer counts whose rates are shown.
const WRITERS: [usize; 3] = [1, 64, 1024];

/// One metric for all disks.
pub(super) struct Row {
    pub(super) name: String,
    pub(super) values: Vec<Value>,
    pub(super) text: fn(f64) -> String,
    better: Better,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    None,
    /// Not ranked.
    Text(String, Tone),
    Figure(f64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Better {
    Higher,
    Lower,
}

impl Row {
    /// The disk that beats all others by more than the noise.
    pub(super) fn best(&self) -> Option<usize> {
        let figures = || {
            self.values.iter().enumerate().filter_map(|(number, value)| match value {
                Value::Figure(figure) => Some((number, *figure)),
                Value::None | Value::Text(..) => None,
            })
        };
        let ahead = |one: f64, other: f64| match self.better {
            Better::Higher => one > other * NOISE,
            Better::Lower => one * NOISE < other,
        };
        figures().count().gt(&1).then_some(())?;
        let wins =
            |number: usize, figure| figures().all(|(other, than)| other == number || ahead(figure, than));
        figures().find(|(number, figure)| wins(*number, *figure)).map(|(number, _)| number)
    }
}

pub(super) fn all(disks: &[Disk]) -> Vec<Row> {
    let of = |name: &str, value: &dyn Fn(&Document) -> Option<Value>| Row {
        name: name.to_owned(),
        values: disks.iter().map(|disk| value(&disk.document).unwrap_or(Value::None)).collect(),
        text: micros,
        better: Better::Lower,
    };
    let rate = |row: Row| Row { text: rounded, better: Better::Higher, ..row };

    let mut rows = vec![of("verdict", &verdict)];
    for program in Program::ALL.into_iter().filter(|_| disks.iter().any(|disk| disk.document.check.is_some()))
    {
        rows.push(of(&format!("p99 of a write, {}", program.name()), &|document| {
            let check = document.check.as_ref()?;
            Some(match check.of(program).writes {
                0 => Value::Text("no writes".to_owned(), Tone::Warn),
                _ => Value::Figure(judge(check, program).p99_us),
            })
        }));
    }
    if disks.iter().any(|disk| disk.document.ending != Ending::Complete) {
        rows.push(of("run", &|document| {
            Some(match document.ending {
                Ending::Complete => Value::Text("complete".to_owned(), Tone::Plain),
                Ending::Interrupted => Value::Text("interrupted".to_owned(), Tone::Warn),
                Ending::Unfinished => Value::Text("failed or killed".to_owned(), Tone::Warn),
            })
        }));
    }
    for fact in ["device", "file_system"] {
        rows.push(of(&fact.replace('_', " "), &|document| {
            let found = document.environment.as_ref()?.facts.iter().find(|one| one.name == fact)?;
            Some(Value::Text(found.value.clone(), Tone::Plain))
        }));
    }
    rows.push(of("write method", &|document| {
        Some(Value::Text(document.commit.as_ref()?.method.clone(), Tone::Plain))
    }));
    for (name, share) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
        rows.push(of(&format!("{name} of a sync, 1 writer"), &|document| {
            Some(Value::Figure(closed(document, 1)?.sync.micros(share)))
        }));
    }
    for writers in WRITERS {
        let name = format!("records/s, {}", counted(writers, "writer"));
        rows.push(rate(of(&name, &|document| Some(Value::Figure(closed(document, writers)?.achieved)))));
    }
    rows.push(rate(of("records/s at the knee", &|document| {
        Some(Value::Figure(document.commit.as_ref()?.knee?.per_second))
    })));
    for clients in CLIENTS {
        let name = format!("predicted puts/s, {}", counted(clients, "client"));
        rows.push(rate(of(&name, &|document| {
            Some(Value::Figure(document.prediction.as_ref()?.at(clients)?.per_second))
        })));
    }
    rows.push(of("p99 under the worst disturbance", &|document| {
        let beside = document.disturbance.as_ref()?.beside.iter();
        beside.map(|slices| slices.latency.micros(0.99)).max_by(f64::total_cmp).map(Value::Figure)
    }));
    // Only the count. The sentences are printed below the table.
    rows.push(of("findings over time", &|document| {
        Some(match document.over_time.as_ref()?.findings.len() {
            0 => Value::Text("none".to_owned(), Tone::Plain),
            1 => Value::Text("1 finding".to_owned(), Tone::Warn),
            some => Value::Text(format!("{some} findings"), Tone::Warn),
        })
    }));
    if disks.iter().any(|disk| disk.document.endurance.is_some()) {
        for (load, unit) in [(Load::Bytes, "MiB"), (Load::Syncs, "syncs")] {
            rows.push(of(&format!("{unit} before the rate fell"), &|document| {
                let amount = level(document, load)?.fall.map(|at| rounded(at.writes));
                Some(Value::Text(amount.unwrap_or_else(|| "no fall".to_owned()), Tone::Plain))
            }));
            rows.push(rate(of(&format!("{unit}/s in the steady state"), &|document| {
                Some(match level(document, load)? {
                    Level { steady: true, writes_per_second, .. } => Value::Figure(writes_per_second),
                    _ => Value::Text("not reached".to_owned(), Tone::Warn),
                })
            })));
        }
        for name in Program::ALL.map(Program::name) {
            let row = of(&format!("GB a day, {name}"), &|document| {
                let wear = document.endurance.as_ref()?.wear.iter().find(|wear| wear.program == name)?;
                wear.counted_by_device.then_some(Value::Figure(wear.gigabytes_per_day))
            });
            rows.push(Row { text: rounded, ..row });
        }
    }
    if disks.iter().all(|disk| disk.document.kind != Kind::Qualify) {
        rows.retain(|row| row.values.iter().any(|value| !matches!(value, Value::None)));
    }
    rows
}

pub(super) fn closed(document: &Document, writers: usize) -> Option<&crate::commit::Point> {
    document.commit.as_ref()?.closed.iter().find(|point| point.writers == Some(writers))
}

fn level(document: &Document, load: Load) -> Option<Level> {
    let result = document.endurance.as_ref()?.loads.iter().find(|result| result.load == load)?;
    (!result.samples.is_empty()).then_some(result.level)
}

fn verdict(document: &Document) -> Option<Value> {
    let outcome = document.verdict.as_ref()?.outcome;

    Some(Value::Text(outcome.text().to_owned(), outcome.tone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(better: Better, values: &[f64]) -> Row {
        let values = values.iter().map(|value| Value::Figure(*value)).collect();
        Row { name: String::new(), values, text: micros, better }
    }

    #[test]
    fn the_best_must_lead_by_more_than_noise() {
        assert_eq!(row(Better::Higher, &[100.0, 130.0, 90.0]).best(), Some(1));
        assert_eq!(row(Better::Lower, &[100.0, 130.0, 80.0]).best(), Some(2));
        assert_eq!(row(Better::Higher, &[100.0, 105.0]).best(), None, "that is noise");
        assert_eq!(row(Better::Higher, &[100.0]).best(), None, "nothing to compare with");
        let mut absent = row(Better::Lower, &[100.0, 10.0]);
        absent.values[1] = Value::None;
        assert_eq!(absent.best(), None);
    }
}
