//! The control file: writes change settings, and reads return the status.

use crate::disk::Disk;
use crate::error::{Error, Result};

/// In the root of the mount. Not listed, so that removing everything below the mount point works.
pub const CONTROL: &str = ".layer";

/// Executes lines like `latency 5ms`, `stall none`, `freeze`, `thaw`, `cut torn 7` or `cut-after 1000 torn 7`, up to the
/// first invalid one.
pub(crate) fn execute(disk: &Disk, text: &str) -> Result<()> {
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let words: Vec<_> = line.split_whitespace().collect();
        match words.as_slice() {
            ["freeze"] => disk.freeze.begin(),
            ["freeze-reads"] => disk.read_freeze.begin(),
            ["thaw"] => disk.thaw(),
            ["cut", how] => drop(disk.cut(how.parse()?, disk.faults().seed)?),
            ["cut", how, seed] => {
                let seed = seed.parse().map_err(|_| Error::Setting(format!("{seed} is not a seed")))?;
                disk.cut(how.parse()?, seed)?;
            }
            ["cut-after", count, how, seed] => {
                let number =
                    |word: &str| word.parse().map_err(|_| Error::Setting(format!("{word} is not a number")));
                disk.cut_after(number(count)?, how.parse()?, number(seed)?)?;
            }
            [name, value] => disk.set(name, value)?,
            _ => return Err(Error::Setting(format!("{line}: is not a name and a value"))),
        }
    }
    Ok(())
}

/// The settings, the counters and the report of a power cut, one per line.
pub(crate) fn status(disk: &Disk) -> String {
    let counts = disk.counted();
    let mut text = disk.faults().to_string();
    for (name, count) in [
        ("reads", counts.reads),
        ("writes", counts.writes),
        ("durable-writes", counts.durable_writes),
        ("syncs", counts.syncs),
        ("dropped", counts.dropped),
        ("bytes", counts.bytes),
        ("blocked", disk.freeze.blocked() + disk.read_freeze.blocked()),
    ] {
        text.push_str(&format!("# {name} {count}\n"));
    }
    if let Some(report) = disk.cut_report() {
        text.push_str(&format!("# {report:?}\n"));
    }
    text
}
