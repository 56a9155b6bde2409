//! Facts found by experiment: whether io_uring is permitted, and the cost of a sync compared with a plain write.

use std::fs;
use std::io::IoSlice;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Instant;

use bench::measure::units::{micros, number};
use bench::measure::{AlignedBuffer, BLOCK, DirectIo, Error, Latencies, Result, Stop, read_trimmed};
use rustix::io::ReadWriteFlags;
use wal::{RingSync, RingWriter};

use super::{Fact, Level};

/// Plain and durable writes alternate for this many pairs.
pub(super) const PAIRS: usize = 200;

/// If a durable write is less than this factor slower than a plain one, it flushes nothing.
const PROTECTED_RATIO: f64 = 1.5;

pub(super) fn probe_facts(dir: &Path, stop: &Stop) -> Result<Vec<Fact>> {
    Ok(vec![ring(dir)?, protection(dir, stop)?])
}

/// Tries a real write, because container runtimes block io_uring regardless of the sysctl.
fn ring(dir: &Path) -> Result<Fact> {
    const WHY: &str = "The log does not need io_uring: without it, it writes with pwritev2.";
    let path = dir.join("ring");
    let file = fs::File::create(&path).map_err(Error::io("create", &path))?;
    let probes =
        RingWriter::new(OwnedFd::from(file), &[0; BLOCK], 1, RingSync::Dsync).and_then(|mut ring| {
            ring.start(0, 0, BLOCK)?;
            ring.finish().1
        });
    fs::remove_file(&path).map_err(Error::io("remove", &path))?;
    let setting = read_trimmed(Path::new("/proc/sys/kernel/io_uring_disabled"));
    let setting = setting.map_or_else(String::new, |value| format!(" (kernel.io_uring_disabled={value})"));
    Ok(match probes {
        Ok(_) => Fact::new("io_uring", format!("works{setting}"), Level::Fine, WHY),
        Err(error) => Fact::new("io_uring", format!("refused: {error}{setting}"), Level::Note, WHY),
    })
}

/// If a durable write costs about as much as a plain one, there is no volatile cache or it is not flushed.
fn protection(dir: &Path, stop: &Stop) -> Result<Fact> {
    const NAME: &str = "power_loss_protection";
    let path = dir.join("protection");
    let file = fs::File::create(&path).map_err(Error::io("create", &path))?;
    if !DirectIo::probe(dir)?.is_available() || DirectIo::enable(&file).is_err() {
        let why = "The estimate needs direct writes, which this file system rejects or ignores.";
        return Ok(Fact::new(NAME, "unknown", Level::Fine, why));
    }
    let block = AlignedBuffer::new(BLOCK);
    let write = |offset: usize, flags: ReadWriteFlags| {
        rustix::io::pwritev2(&file, &[IoSlice::new(block.as_slice())], offset as u64, flags)
            .map_err(|error| Error::io("write", &path)(error.into()))
    };
    for index in 0..2 * PAIRS {
        write(index * BLOCK, ReadWriteFlags::empty())?;
    }
    file.sync_all().map_err(Error::io("sync", &path))?;
    let (mut plain, mut durable) = (Latencies::new(), Latencies::new());
    for pair in 0..PAIRS {
        stop.check()?;
        let started = Instant::now();
        write(2 * pair * BLOCK, ReadWriteFlags::empty())?;
        let between = Instant::now();
        if write((2 * pair + 1) * BLOCK, ReadWriteFlags::DSYNC).is_err() {
            let why = "The estimate needs writes with RWF_DSYNC, which this file system rejects.";
            return Ok(Fact::new(NAME, "unknown", Level::Fine, why));
        }
        plain.record(between - started);
        durable.record(between.elapsed());
    }
    Ok(guess(plain.micros(0.5), durable.micros(0.5)))
}

pub(super) fn guess(plain_us: f64, durable_us: f64) -> Fact {
    const NAME: &str = "power_loss_protection";
    let ratio = durable_us / plain_us;
    let figures = format!(
        "a durable write takes {} times as long as a plain one ({} and {})",
        number(ratio),
        micros(durable_us),
        micros(plain_us)
    );
    if ratio < PROTECTED_RATIO {
        let why = "Either the device's cache survives a power cut, as in server drives, or syncs do not reach the device. \
             Use graven-disk honesty to find out which.";
        Fact::new(NAME, format!("likely: {figures}"), Level::Note, why)
    } else {
        let why =
            "The device must flush its cache for each sync. A device with power-loss protection need not.";
        Fact::new(NAME, format!("unlikely: {figures}"), Level::Fine, why)
    }
}
