//! The `environment` phase: facts about the machine and the disk, each with the reason why it matters.
//!
//! All files are read under a root directory, which is `/` except in tests. `queue.rs` and `mount.rs`
//! describe the disks and the file system. `limits.rs` and `machine.rs` describe the cgroups and the machine.
//! `probes.rs` finds the remaining facts by experiment.

mod limits;
mod machine;
mod mount;
mod probes;
mod queue;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bench::measure::report::Section;
use bench::measure::{DirLocation, Result, Root, Storage, Tone, printable, report, virtualization};
use serde::{Deserialize, Serialize};

use super::phase::{Context, Cost, Settings};
use crate::terminal::wrapped;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Environment {
    pub(crate) facts: Vec<Fact>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fact {
    /// A stable identifier, such as `scheduler`.
    pub(crate) name: String,
    pub(crate) value: String,
    /// Why it matters, in one sentence.
    pub(crate) why: String,
    pub(crate) level: Level,
}

/// The significance of a fact for a control plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Fine,
    /// Worth knowing.
    Note,
    /// Worth changing.
    Warning,
}

impl Fact {
    fn new(name: &str, value: impl Into<String>, level: Level, why: &str) -> Fact {
        Fact { name: name.to_owned(), value: printable(&value.into()), why: why.to_owned(), level }
    }
}

pub(crate) fn cost(_: &Settings) -> Cost {
    Cost { written: probes::BYTES, peak_bytes: probes::BYTES, time: Duration::from_secs(2) }
}

pub(crate) fn run(context: &Context) -> Result<Environment> {
    let scratch = context.dir.scratch_dir("environment")?;
    let at = DirLocation::of(scratch.path());
    let mut facts = read_facts(&Root::real(), &at);
    facts.extend(probes::facts(scratch.path(), &context.stop)?);
    Ok(Environment { facts })
}

/// Collects the facts available from /sys and /proc.
fn read_facts(root: &Root, at: &DirLocation) -> Vec<Fact> {
    let storage = Storage::at(&root.0, at);
    let virtualized = virtualization(root);
    let stack = storage.top_devices();
    let mut facts = vec![queue::device_stack_fact(&stack)];
    facts.extend(stack.disks.iter().flat_map(|disk| {
        let several = stack.disks.len() > 1;
        queue::facts(disk, virtualized.is_some()).into_iter().map(move |mut fact| {
            // With several disks, each fact names its disk.
            if several {
                fact.name = format!("{} of {}", fact.name, disk.name);
            }
            fact
        })
    }));
    facts.extend(storage.mount.iter().flat_map(mount::facts));
    facts.extend(machine::facts(root, virtualized));
    facts.extend(limits::facts(root, &stack));
    facts
}

// Renders the facts as a table and as an HTML section.

/// Column widths for a terminal of 80 columns.
const NAME: usize = 22;
const TEXT: usize = 80 - NAME - 2;

/// One line per fact. Notes and warnings are followed by their reason.
pub(crate) fn table(environment: &Environment) -> String {
    let mut out = String::from("Environment (! should be changed, * for information)\n");
    for fact in &environment.facts {
        let mark = match fact.level {
            Level::Fine => ' ',
            Level::Note => '*',
            Level::Warning => '!',
        };
        let mut name = fact.name.as_str();
        for line in wrapped(&spaced(&fact.value), TEXT) {
            out += &format!("{}{name:<NAME$} {line}\n", if name.is_empty() { ' ' } else { mark });
            name = "";
        }
        if fact.level != Level::Fine {
            for line in wrapped(&fact.why, TEXT) {
                out += &format!(" {:<NAME$} {line}\n", "");
            }
        }
    }
    out
}

/// Adds a space after each comma, so that mount options can wrap.
fn spaced(text: &str) -> String {
    text.replace(',', ", ").replace(",  ", ", ")
}

pub(crate) fn section(environment: &Environment) -> Section {
    let facts = &environment.facts;
    let title = match facts.iter().filter(|fact| fact.level == Level::Warning).count() {
        0 => "No problem was found in the environment".to_owned(),
        1 => "One setting of the machine should be changed".to_owned(),
        several => format!("{several} settings of the machine should be changed"),
    };
    let shown: Vec<_> = facts.iter().map(shown).collect();
    Section::new("environment", title).with(shown)
}

fn shown(fact: &Fact) -> report::Fact {
    let tone = match fact.level {
        Level::Fine => Tone::Plain,
        Level::Note => Tone::Faint,
        Level::Warning => Tone::Warn,
    };
    report::Fact::new(fact.name.replace('_', " "), fact.value.clone()).why(fact.why.clone()).tone(tone)
}
