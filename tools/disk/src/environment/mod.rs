//! What a reader of the figures has to know about the machine and the disk, each fact with the reason why it matters.
//!
//! Everything is read below a root, which is `/` but in tests: `device.rs` finds the disks below a file system, `queue.rs` and
//! `mount.rs` say what they are like, `limits.rs` and `machine.rs` what stands between them and a program. `tried.rs` is what
//! no file says and has to be tried.

mod device;
mod limits;
mod machine;
mod mount;
mod queue;
mod show;
#[cfg(test)]
mod tests;
mod tried;

use std::time::Duration;

use measure::disks::Stack;
use measure::{Mount, Place, Result, Root, virtualization};
use serde::{Deserialize, Serialize};

pub(crate) use show::{section, table};

use super::phase::{Context, Cost, Settings};

/// Everything that was found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Environment {
    pub(crate) facts: Vec<Fact>,
}

/// One thing that was found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fact {
    /// Stays the same from run to run: `scheduler`.
    pub(crate) name: String,
    pub(crate) value: String,
    /// Why it matters, in one sentence.
    pub(crate) why: String,
    pub(crate) level: Level,
}

/// What a fact means for a control plane.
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
        Fact { name: name.to_owned(), value: value.into(), why: why.to_owned(), level }
    }
}

pub(crate) fn cost(_: &Settings) -> Cost {
    Cost { written: tried::BYTES, at_once: tried::BYTES, time: Duration::from_secs(2) }
}

pub(crate) fn run(context: &Context) -> Result<Environment> {
    let scratch = context.dir.fresh("environment")?;
    let at = Place::of(scratch.path());
    let mut facts = look(&Root::real(), &at);
    facts.extend(tried::facts(scratch.path(), &context.stop)?);
    Ok(Environment { facts })
}

/// What files say.
fn look(root: &Root, at: &Place) -> Vec<Fact> {
    let mount = Mount::of(&root.0, &at.path);
    let virtualized = virtualization(root);
    let stack = Stack::of(&root.0, at.device, mount.as_ref());
    let mut facts = vec![device::fact(&stack)];
    facts.extend(stack.disks.iter().flat_map(|disk| {
        let several = stack.disks.len() > 1;
        queue::facts(disk, virtualized.is_some()).into_iter().map(move |mut fact| {
            // Of several disks below one file system each says its own.
            if several {
                fact.name = format!("{} of {}", fact.name, disk.name);
            }
            fact
        })
    }));
    facts.extend(mount.iter().flat_map(mount::facts));
    facts.extend(machine::facts(root, virtualized));
    facts.extend(limits::facts(root, &stack));
    facts
}
