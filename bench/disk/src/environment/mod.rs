//! The `environment` phase: facts about the machine and the disk, each with the reason why it matters.
//!
//! All files are read under a root directory, which is `/` except in tests. They describe the disks, the file system,
//! the cgroups and the machine. The remaining facts are found by experiment.

mod cgroups;
mod device;
mod experiments;
mod file_system;
mod machine;
mod show;

#[cfg(test)]
mod tests;

use std::time::Duration;

use base::host::Cgroups;
use bench::measure::{BLOCK, DirLocation, Result, Root, Storage, printable, virtualization};
use serde::{Deserialize, Serialize};

use crate::phase::{Context, Cost, Settings};
use cgroups::{cpu, io, memory};
use device::{device_stack_fact, disk_facts};
use experiments::{PAIRS, probe_facts};
use file_system::{extents_fact, kind_fact, options_fact};
use machine::{container, kernel, machine, memory_fact, processors, steal};
pub(crate) use show::{section, table};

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

impl Level {
    /// This level if the condition holds, and otherwise [`Level::Fine`].
    fn when(self, holds: bool) -> Level {
        if holds { self } else { Level::Fine }
    }
}

impl Fact {
    fn new(name: &str, value: impl Into<String>, level: Level, why: &str) -> Fact {
        Fact { name: name.to_owned(), value: printable(&value.into()), why: why.to_owned(), level }
    }
}

pub(crate) fn cost(_: &Settings) -> Cost {
    Cost { written: PROBE_BYTES, peak_bytes: PROBE_BYTES, time: Duration::from_secs(2) }
}

pub(crate) fn run(context: &Context) -> Result<Environment> {
    let scratch = context.dir.scratch_dir("environment")?;
    let at = DirLocation::of(scratch.path());
    let mut facts = read_facts(&Root::real(), &at);
    facts.extend(probe_facts(scratch.path(), &context.stop)?);
    Ok(Environment { facts })
}

/// Collects the facts available from /sys and /proc.
fn read_facts(root: &Root, at: &DirLocation) -> Vec<Fact> {
    let storage = Storage::at(&root.0, at);
    let virtualized = virtualization(root);
    let stack = storage.top_devices();
    let mut facts = vec![device_stack_fact(&stack)];
    for disk in &stack.disks {
        // With several disks, each fact names its disk.
        let of = if stack.disks.len() > 1 { format!(" of {}", disk.name) } else { String::new() };
        let own = disk_facts(disk, virtualized.is_some()).into_iter();
        facts.extend(own.map(|fact| Fact { name: fact.name + &of, ..fact }));
    }
    if let Some(mount) = &storage.mount {
        facts.extend([kind_fact(mount), extents_fact(mount), options_fact(mount)]);
    }
    facts.extend(storage.missing_journal.iter().map(|why| Fact::new("journal", "none", Level::Warning, why)));
    facts.extend([machine(virtualized), container(root), processors(root)]);
    facts.extend([steal, memory_fact, kernel].into_iter().filter_map(|fact| fact(root)));
    let groups = Cgroups::below(&root.0);
    facts.extend([io(&groups, &stack), cpu(&groups), memory(&groups)]);
    facts
}

const PROBE_BYTES: u64 = (PAIRS * BLOCK * 2) as u64;
