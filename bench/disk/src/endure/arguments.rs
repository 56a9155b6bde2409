//! The options of `graven-disk endure`.

use std::path::PathBuf;
use std::time::Duration;

use bench::measure::{BLOCK, Error, number_and_unit, parse_bytes, parse_duration};
use clap::Args;

use crate::endurance::Load;
use crate::phase::Target;

const MIN_FILES_BYTES: u64 = 4 << 20;
const MAX_BYTES_IN_FLIGHT: u64 = 256 << 20;

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Directory on the disk to measure. Only a temporary subdirectory is written to, and it is removed at the end.
    #[arg(value_name = "DIR")]
    pub(super) dir: PathBuf,
    /// The budget: write at most this much, such as 200GiB. It should exceed the disk's cache or credit.
    /// With --fill, the default is the fill and four times the size of the file system.
    #[arg(long, value_name = "SIZE", value_parser = size, allow_hyphen_values = true, required_unless_present = "fill")]
    pub(super) write: Option<u64>,
    /// First fill the file system to this level with test files, from 1 to 90. Then overwrite them at random.
    #[arg(long, value_name = "PERCENT", value_parser = percent, allow_hyphen_values = true)]
    pub(super) fill: Option<f64>,
    /// The size of a random overwrite [default: 4KiB].
    #[arg(long, value_name = "SIZE", value_parser = block_size, allow_hyphen_values = true)]
    block_size: Option<u64>,
    /// The number of random overwrites in flight [default: 32].
    #[arg(long, value_name = "COUNT", value_parser = depth, allow_hyphen_values = true)]
    depth: Option<usize>,
    /// Overwrite files of this size in all, so that the budget need not fit into the free space.
    #[arg(long, value_name = "SIZE", value_parser = size, allow_hyphen_values = true)]
    pub(super) space: Option<u64>,
    /// The terabytes written for which the drive is rated. The report then gives its years.
    #[arg(long, value_name = "TB", value_parser = terabytes, allow_hyphen_values = true)]
    pub(super) tbw: Option<f64>,
    #[command(flatten)]
    pub(super) target: Target,
    /// Run only this load [default: random with --fill, --block-size or --depth; otherwise bytes and syncs].
    #[arg(long, value_name = "LOAD")]
    pub(super) only: Option<Load>,
    /// The length of a round. A steady state takes five or more, and the verdict six, but at most a minute.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(super) round: Duration,
    /// The longest time for each load. It does not limit the fill.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
    pub(super) max_time: Duration,
    /// The idle time between the loads, and before the recovery is measured.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
    pub(super) rest: Duration,
    /// Write the results to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
    /// Write an HTML page with the plots to FILE.
    #[arg(long, value_name = "FILE")]
    pub(super) html: Option<PathBuf>,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    pub(super) allow_tmpfs: bool,
}

impl Arguments {
    /// The loads after the fill.
    pub(super) fn loads(&self) -> Vec<Load> {
        match self.only {
            Some(load) => vec![load],
            None if self.fill.is_some() || self.block_size.is_some() || self.depth.is_some() => {
                vec![Load::Random]
            }
            None => vec![Load::Bytes, Load::Syncs],
        }
    }

    pub(super) fn block_bytes(&self) -> u64 {
        self.block_size.unwrap_or(Load::Random.default_write_bytes())
    }

    pub(super) fn depth(&self) -> usize {
        self.depth.unwrap_or(32)
    }

    /// The smallest fill that can be overwritten.
    pub(super) fn min_files_bytes(&self) -> u64 {
        self.block_bytes().next_multiple_of(MIN_FILES_BYTES)
    }

    /// Rejects flags that contradict each other.
    pub(super) fn validate(&self) -> Result<(), Error> {
        let is_random = self.loads().contains(&Load::Random);
        let problem = if self.max_time / 5 < self.round {
            "a steady state takes five times --round: give a longer --max-time"
        } else if !is_random && (self.block_size.is_some() || self.depth.is_some()) {
            "--block-size and --depth apply to random overwrites: leave out --only"
        } else if self.block_bytes() * self.depth() as u64 > MAX_BYTES_IN_FLIGHT {
            "--block-size times --depth is more than 256MiB: lower one of them"
        } else if is_random && self.fill.is_some() && self.space.is_some() {
            "--fill and --space both set the size of the files to overwrite: give one of them"
        } else if self.only == Some(Load::Bytes) && self.fill.is_some() && self.space.is_none() {
            "--only bytes writes other files than --fill: give their size with --space"
        } else if self.space.is_some_and(|space| space < self.min_files_bytes()) {
            "--space is too small for --block-size: give a larger one"
        } else {
            return Ok(());
        };
        Err(Error::Usage(problem.to_owned()))
    }
}

fn size(text: &str) -> Result<u64, &'static str> {
    let found = parse_bytes(text)
        .map(|bytes| bytes as u64)
        .filter(|bytes| (MIN_FILES_BYTES..=1 << 50).contains(bytes));
    found.ok_or("give a size from 4MiB to 1024TiB, such as 200GiB")
}

fn block_size(text: &str) -> Result<u64, &'static str> {
    let blocks = parse_bytes(text).map(|bytes| bytes / BLOCK as f64);
    let blocks = blocks.filter(|blocks| blocks.fract() == 0.0 && (1.0..=4096.0).contains(blocks));
    blocks
        .map(|blocks| blocks as u64 * BLOCK as u64)
        .ok_or("give a multiple of 4KiB up to 16MiB, such as 128KiB")
}

fn depth(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|depth| (1..=256).contains(depth)).ok_or("give a number from 1 to 256")
}

fn percent(text: &str) -> Result<f64, &'static str> {
    let found = text.strip_suffix('%').unwrap_or(text).trim().parse().ok();
    found
        .filter(|percent| (1.0..=90.0).contains(percent))
        .ok_or("give a percentage from 1 to 90, such as 80: a tenth of the file system stays free")
}

fn terabytes(text: &str) -> Result<f64, &'static str> {
    // Data sheets write 1,200 TBW. Any other comma may be a decimal point.
    let is_group = |part: &str| part.bytes().take_while(u8::is_ascii_digit).count() == 3;
    let is_grouped = text.split(',').skip(1).all(is_group) && !text.contains(['p', 'P']);
    let text = if is_grouped { text.replace(',', "") } else { text.to_owned() };
    let found = number_and_unit(&text).and_then(|(number, unit)| match unit.as_str() {
        "" | "t" | "tb" | "tbw" => Some(number),
        "p" | "pb" | "pbw" => Some(number * 1e3),
        _ => None,
    });
    found
        .filter(|found| (0.1..=1e7).contains(found))
        .ok_or("give the terabytes of the data sheet, such as 600")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_the_spellings_of_fio_and_of_data_sheets() {
        assert_eq!(["200G", "200g", "200Gi", "200 GiB", "204800m"].map(size), [Ok(200 << 30); 5]);
        assert_eq!(["200GB", "0.2tb"].map(size), [Ok(200_000_000_000); 2]);
        assert_eq!(["4k", "4KiB", "4096"].map(block_size), [Ok(4096); 3]);
        assert_eq!(["1200", "1200TBW", "1,200 TBW", "1200tb", "1.2PBW"].map(terabytes), [Ok(1200.0); 5]);
        assert!(["1,2PB", "87,5", "600GB", "TBW"].map(terabytes).iter().all(Result::is_err));
    }
}
