//! Decides beforehand how much a run writes and how much space it takes.

use bench::measure::units::{bytes, seconds};
use bench::measure::{Error, Reserve, Result, Space, public_path};

use super::Arguments;
use crate::endurance::Load;
use crate::phase::Cost;

const MIB: u64 = 1 << 20;
const MIN_LOAD_BYTES: u64 = 16 * MIB;
/// The files of [`Load::Syncs`] are small, so that nearly all writes overwrite and need no metadata.
pub(super) const SYNCS_SPACE_BYTES: u64 = MIB;
/// Without `--write`, the loads after the fill may write the size of the file system so many times.
const DEFAULT_PASSES: u64 = 4;
/// The most rounds that the reads beside writes take.
const READ_ROUNDS: f64 = 11.0;
/// What stays free for other programs.
pub(super) const RESERVE: Reserve = Reserve::Tenth;

/// A drive need not collect garbage until it has used the free space and its spare area, of about a tenth.
pub(super) fn min_steady_bytes(space: Space, fill_bytes: u64) -> u64 {
    space.size.saturating_sub(space.used + fill_bytes) + space.size / 10
}

#[derive(Debug)]
pub(super) struct Budget {
    /// All that the run may write.
    pub(super) write_bytes: u64,
    /// The part of it for one verdict.
    pub(super) check_bytes: u64,
    /// The size of the files of [`Load::Fill`]. 0 without that load.
    pub(super) fill_bytes: u64,
    /// The most space that all files of the run take.
    pub(super) peak_bytes: u64,
    pub(super) announcement: String,
}

impl Budget {
    pub(super) fn new(arguments: &Arguments, space: Space, check: &Cost) -> Result<Budget> {
        let loads = arguments.loads();
        let bytes_space =
            if loads.contains(&Load::Bytes) { arguments.space.or(arguments.write) } else { None };
        let bytes_space =
            bytes_space.unwrap_or(0).min(arguments.write.unwrap_or(u64::MAX).saturating_sub(check.written));
        let other_bytes = bytes_space + SYNCS_SPACE_BYTES + check.peak_bytes;
        let fill_bytes = match arguments.fill {
            Some(percent) => fill_bytes(arguments, percent, space, other_bytes)?,
            None if loads.contains(&Load::Random) => {
                let quarter = arguments.write.unwrap_or(0) / 4;
                arguments.space.unwrap_or(quarter).max(arguments.min_files_bytes()) / MIB * MIB
            }
            None => 0,
        };
        let least = fill_bytes + check.written + MIN_LOAD_BYTES;
        let write_bytes =
            arguments.write.unwrap_or(space.size.saturating_mul(DEFAULT_PASSES).saturating_add(least));
        let (dir, write) = (public_path(&arguments.dir), bytes(write_bytes));
        if write_bytes < least {
            let files =
                if fill_bytes > 0 { format!(" and files of {}", bytes(fill_bytes)) } else { String::new() };
            return Err(Error::Usage(format!(
                "--write {write} is too little for a verdict{files}: give {}MiB or more",
                least.div_ceil(MIB)
            )));
        }
        let needed = fill_bytes + other_bytes;
        let takes = format!("{} of the {} that are free", bytes(needed), bytes(space.free));
        let announcement = format!(
            "measuring {dir}: writes up to {write} and takes {takes}; {} and slows other users of the disk; \
             everything is removed at the end{}{}",
            duration_text(arguments, check),
            fill_text(arguments, space, fill_bytes),
            steady_text(arguments, min_steady_bytes(space, fill_bytes))
        );
        // The margin is for metadata, which is known only afterwards.
        let check_bytes = check.written + (write_bytes - fill_bytes - check.written) / 20;
        Ok(Budget { write_bytes, check_bytes, fill_bytes, peak_bytes: needed, announcement })
    }
}

/// The bytes that fill the file system to `percent`, or as far as the reserve and the run's `other_bytes` allow.
fn fill_bytes(arguments: &Arguments, percent: f64, space: Space, other_bytes: u64) -> Result<u64> {
    let wanted = ((space.used as f64 + space.free as f64) * percent / 100.0 - space.used as f64) as u64;
    // A hundredth is for metadata, and for small writes of other programs.
    let kept = RESERVE.bytes(space) + space.size / 100 + other_bytes;
    let possible = space.free.saturating_sub(kept);
    let problem = if space.size == 0 {
        "does not report its size".to_owned()
    } else if wanted == 0 {
        format!("is already {:.0} % full", space.percent_with(0))
    } else if wanted < arguments.min_files_bytes() {
        format!(
            "reaches that level after {}, and they need {}",
            bytes(wanted),
            bytes(arguments.min_files_bytes())
        )
    } else if possible < arguments.min_files_bytes() {
        format!("has only {} free, and the fill must leave {}", bytes(space.free), bytes(kept))
    } else {
        return Ok(wanted.min(possible) / MIB * MIB);
    };
    Err(Error::Usage(format!(
        "--fill {percent} leaves no room for test files: the file system of {} {problem}; \
         free some space, or give --only random with --write and --space instead",
        arguments.dir.display()
    )))
}

fn duration_text(arguments: &Arguments, check: &Cost) -> String {
    let max_time = arguments.max_time.as_secs_f64();
    if !arguments.loads().contains(&Load::Random) {
        return format!("each load lasts up to {}", seconds(max_time));
    }
    let all = max_time + check.time.as_secs_f64() + READ_ROUNDS * arguments.round.as_secs_f64();
    format!("after the fill, it lasts up to {}", seconds(all))
}

fn fill_text(arguments: &Arguments, space: Space, fill_bytes: u64) -> String {
    if fill_bytes == 0 {
        return String::new();
    }
    let reached = space.percent_with(fill_bytes);
    let level = arguments.fill.map(|percent| {
        let why = if reached < percent - 1.0 { " (less than --fill, to leave free space)" } else { "" };
        format!(", from {:.0} % to {reached:.0} % full{why}", space.percent_with(0))
    });
    let [fast, slow] = [1024, 100].map(|rate| seconds(fill_bytes as f64 / (rate * MIB) as f64));
    let (size, level) = (bytes(fill_bytes), level.unwrap_or_default());
    format!("\nthe fill writes {size}{level}: that takes {fast} at 1 GiB/s, or {slow} at 100 MiB/s")
}

/// On a large drive, the default time can be too short. The user should know that before the fill wears the drive.
fn steady_text(arguments: &Arguments, min_bytes: u64) -> String {
    if arguments.fill.is_none() || !arguments.loads().contains(&Load::Random) {
        return String::new();
    }
    let (least, rate) =
        (bytes(min_bytes), bytes((min_bytes as f64 / arguments.max_time.as_secs_f64()) as u64));
    format!(
        "\na steady rate needs over {least} of overwrites: if they are slower than {rate}/s, give a longer --max-time"
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::{Args, Command, FromArgMatches};

    use super::*;

    /// On a file system of 1,050 GiB, of which 50 are reserved for root.
    fn budget(flags: &str, used_gib: u64) -> Result<Budget> {
        let words = ["endure", "dir"].into_iter().chain(flags.split(' '));
        let matches = Arguments::augment_args(Command::new("endure")).try_get_matches_from(words).unwrap();
        let space = Space { size: 1050 << 30, used: used_gib << 30, free: (1000 - used_gib) << 30 };
        let check = Cost { written: 400 * MIB, peak_bytes: 100 * MIB, time: Duration::from_secs(60) };
        Budget::new(&Arguments::from_arg_matches(&matches).unwrap(), space, &check)
    }

    #[test]
    fn the_fill_counts_other_files_and_leaves_the_reserve() {
        let found = budget("--fill 80", 200).unwrap();
        assert_eq!((found.fill_bytes, found.write_bytes >> 30), (600 << 30, 4800));
        for expected in
            ["up to 4.69 TiB", "up to 62 min 50 s", "from 20 % to 80 % full: that takes 10 min at"]
        {
            assert!(found.announcement.contains(expected), "{found:?}");
        }
        assert!(
            found.announcement.contains("355 GiB of overwrites: if they are slower than 101 MiB/s"),
            "{found:?}"
        );
        let found = budget("--fill 90%", 200).unwrap();
        assert!(found.announcement.contains("to 88 % full (less than --fill"), "{found:?}");
        assert_eq!(budget("--depth 8 --write 200G", 0).unwrap().fill_bytes, 50 << 30);
        assert_eq!(budget("--write 200G", 0).unwrap().fill_bytes, 0);
    }

    #[test]
    fn rejects_a_fill_without_room_or_budget() {
        for (flags, used_gib, expected) in [
            ("--fill 50", 600, "already 60 % full"),
            ("--fill 90", 890, "has only 110 GiB free"),
            ("--fill 80 --write 700G", 0, "too little for a verdict and files of 800 GiB"),
        ] {
            let error = budget(flags, used_gib).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
