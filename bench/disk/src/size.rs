//! `graven-disk size`: whether a disk's byte rates and random reads suit a store of a given size.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bench::measure::{
    AlignedBuffer, DeviceCounter, DirectIo, Error, Result, Setup, Stop, Storage, Table, WorkDir, free_bytes,
    guard, note, parse_duration, print_line, public_path, units,
};
use bench::runner::Runner;
use clap::{Args, value_parser};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::honesty::Plausibility;
use crate::writes::Data;
use crate::{OWNER, Outcome, member_calls};

const GIB: f64 = (1 << 30) as f64;
/// The size of a sequential read or write.
const CHUNK_BYTES: usize = 1 << 20;
/// A typical extent, and half of the reads that a member has in flight.
const READ_BYTES: usize = 32 << 10;
const READERS: u64 = 32;
/// The part of the memory that is left for the page cache.
const CACHE_SHARE: f64 = 0.75;
/// The time for the check that syncs reach the medium.
const SYNC_TIME: Duration = Duration::from_millis(200);
const BUFFERED: &str = "could not tell whether the disk reads fast enough: give a DIR directly on the disk, or turn on \
    the direct I/O of a loop device (losetup --direct-io=on)";

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Directory on the disk to measure. Only a temporary subdirectory is written to, and it is removed at the end.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// The size of the database file, after compression.
    #[arg(long, value_name = "GIB", value_parser = value_parser!(u16).range(1..=256))]
    store_gib: u16,
    /// The memory of the member.
    #[arg(long, value_name = "GIB", value_parser = value_parser!(u16).range(1..))]
    memory_gib: u16,
    /// Keys that clients read or replace each second, all equally often.
    #[arg(long, value_name = "COUNT", default_value_t = 5000)]
    keys_per_second: u32,
    /// The longest acceptable time to read or write the whole store: a backup, a restore, a new member.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    copy_time: Duration,
    /// The size of the test file. It should exceed the caches of the device and of its host.
    #[arg(long, value_name = "MIB", default_value_t = 2048, value_parser = value_parser!(u32).range(1..))]
    file_mib: u32,
    /// How long the random reads last.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    duration: Duration,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    allow_tmpfs: bool,
}

/// Bytes, and random reads, per second.
struct Rates {
    written_bytes: f64,
    read_bytes: f64,
    random_reads: f64,
}

impl Arguments {
    fn needed_rates(&self) -> Rates {
        let bytes = f64::from(self.store_gib) * GIB / self.copy_time.as_secs_f64();
        let uncached = (1.0 - CACHE_SHARE * f64::from(self.memory_gib) / f64::from(self.store_gib)).max(0.0);
        let random_reads = f64::from(self.keys_per_second) * uncached;
        Rates { written_bytes: bytes, read_bytes: bytes, random_reads }
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let file_bytes = u64::from(arguments.file_mib) << 20;
    guard::check_dir(&arguments.dir, arguments.allow_tmpfs)?;
    let (stop, dir) = (Stop::listen()?, WorkDir::create(&arguments.dir, OWNER)?);
    guard::check_space(&arguments.dir, file_bytes, "free some space, or lower --file-mib")?;
    let free = free_bytes(&arguments.dir)?;
    let direct_io = DirectIo::probe(dir.path())?;
    if let DirectIo::Unavailable(reason) = &direct_io {
        return Err(without_direct_io(reason));
    }
    note(format_args!("measuring {}: writes {}", public_path(&arguments.dir), units::bytes(file_bytes)));
    let setup = Setup::of(&arguments.dir);
    let refused_call = member_calls::refusal(dir.path())?;
    let (durability, reason) = crate::honesty::examine(dir.path(), SYNC_TIME, &stop)?;
    let found = measure_rates(dir.path(), file_bytes, arguments.duration, &stop)?;
    let needed = arguments.needed_rates();
    // A member keeps its old database while it receives a snapshot, and the log takes up to 1.5 GiB.
    let space = (2.0 * f64::from(arguments.store_gib) + 1.5) * GIB;
    let size: fn(f64) -> String = |bytes| units::bytes(bytes as u64);
    let rows = [
        ("sequential writes a second", needed.written_bytes, found.written_bytes, size),
        ("sequential reads a second", needed.read_bytes, found.read_bytes, size),
        ("random reads of 32 KiB a second", needed.random_reads, found.random_reads, units::rounded),
        ("free space", space, free as f64, size),
    ];
    let mut table = Table::labeled(1, ["requirement", "needed", "measured"]).with_label("");
    for (name, needed, found, show) in rows {
        let verdict = if found >= needed { "fit" } else { "unfit" };
        table.row([name.to_owned(), show(needed), show(found), verdict.to_owned()]);
    }
    print_line(setup.lines(OWNER.program));
    print_line(table);
    if let DirectIo::Unverified(reason) = direct_io {
        print_line(format_args!("A cache may have served the reads: {reason}."));
    }
    if let Some(cause) = refused_call {
        print_line(format_args!("unfit: {cause}"));
        return Ok(Outcome::Unfit);
    }
    let is_enough = rows.iter().all(|(_, needed, found, _)| found >= needed);
    match durability {
        Plausibility::Plausible => {}
        Plausibility::Doubtful if is_enough => {
            print_line(format_args!("could not tell whether syncs reach a disk. {reason}"));
            return Ok(Outcome::CouldNotTell);
        }
        Plausibility::CannotTell | Plausibility::Doubtful => {
            print_line(format_args!("Syncs are not verified. {reason}"));
        }
        Plausibility::InMemory | Plausibility::Suspicious | Plausibility::NoJournal => {
            print_line(format_args!("unfit: a power cut can lose acknowledged writes. {reason}"));
            return Ok(Outcome::Unfit);
        }
    }
    // A cache can only raise the rates, so "unfit" holds.
    if is_enough && Storage::of(&arguments.dir).buffering.is_some() {
        print_line(BUFFERED);
        return Ok(Outcome::CouldNotTell);
    }
    Ok(if is_enough { Outcome::Fit } else { Outcome::Unfit })
}

fn without_direct_io(reason: &str) -> Error {
    Error::Usage(format!("the disk's reads cannot be measured: {reason}; give a DIR that has direct I/O"))
}

/// All I/O bypasses the page cache.
fn measure_rates(dir: &Path, file_bytes: u64, duration: Duration, stop: &Stop) -> Result<Rates> {
    let path = &dir.join("reads");
    let file = File::create_new(path).map_err(Error::io("create", path))?;
    DirectIo::enable(&file).map_err(|reason| without_direct_io(&reason))?;
    let (mut data, mut chunk) = (Data::new(CHUNK_BYTES, CHUNK_BYTES)?, AlignedBuffer::new(CHUNK_BYTES));
    let whole_file = || Runner::bounded(stop, file_bytes / CHUNK_BYTES as u64, Duration::MAX);

    let runner = whole_file();
    runner.measure("write", path, |at| file.write_all_at(data.next_write(), at * CHUNK_BYTES as u64))?;
    file.sync_all().map_err(Error::io("sync", path))?;
    let written_bytes = file_bytes as f64 / runner.elapsed().as_secs_f64();

    let (counter, runner) = (DeviceCounter::start(dir), whole_file());
    runner.measure("read", path, |at| file.read_exact_at(chunk.as_mut_slice(), at * CHUNK_BYTES as u64))?;
    let read_bytes = file_bytes as f64 / runner.elapsed().as_secs_f64();

    let runner = Runner::bounded(stop, u64::MAX, duration);
    let read_randomly = |seed| {
        let (mut random, mut buffer) = (ChaCha8Rng::seed_from_u64(seed), AlignedBuffer::new(READ_BYTES));
        let mut offset = || random.random_range(0..file_bytes / READ_BYTES as u64) * READ_BYTES as u64;
        runner.repeat(|_| file.read_exact_at(buffer.as_mut_slice(), offset()))
    };
    let reads = runner.in_threads(0..READERS, read_randomly).map_err(Error::io("read", path))?;
    stop.check()?;
    let random_reads = reads as f64 / runner.elapsed().as_secs_f64();
    if counter.were_reads_cached(file_bytes + reads * READ_BYTES as u64) == Some(true) {
        return Err(without_direct_io("the device got only a part of them"));
    }
    Ok(Rates { written_bytes, read_bytes, random_reads })
}
