//! The `environment` phase: facts about the machine and the disk, each with the reason why it matters.
//!
//! All files are read under a root directory, which is `/` except in tests. `device.rs`, `queue.rs` and `mount.rs`
//! describe the disks and the file system. `limits.rs` and `machine.rs` describe the cgroups and the machine.
//! `probes.rs` finds the remaining facts by experiment.

mod device;
mod limits;
mod machine;
mod mount;
mod probes;
mod queue;
mod show;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bench::measure::{DirLocation, Result, Root, Storage, printable, virtualization};
use serde::{Deserialize, Serialize};
pub(crate) use show::{section, table};

use super::phase::{Context, Cost, Settings};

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
    let mut facts = vec![device::fact(&stack)];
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
