//! The disk baseline, called the "floor" in reports: durable 4 KiB overwrites of a prewritten file, one at a time,
//! through the WAL's file layer (`O_DIRECT` with `RWF_DSYNC` where allowed). Results are compared with it, and probes
//! before and after a measurement show whether the disk's speed changed.

use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use wal::{Access, File, Io, Method, OsIo};

use super::direct_io::{AlignedBuffer, BLOCK};
use crate::error::{Error, Result};
use crate::measure::latencies::Latencies;
use crate::measure::stop::Stop;

/// The size of the writes that fill the file.
const CHUNK_BYTES: usize = 256 << 10;

/// A prewritten file for probing the disk.
pub struct DiskBaseline {
    file: Box<dyn File>,
    bytes: u64,
    offset: u64,
    block: AlignedBuffer,
}

/// The result of one probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Probe {
    /// Durable writes per second.
    pub per_second: f64,
    /// The median latency, in microseconds.
    pub p50_us: f64,
    /// The 99th percentile, in microseconds.
    pub p99_us: f64,
}

impl DiskBaseline {
    /// Creates a file of `bytes` in `dir` and fills it, as the WAL preallocates a segment.
    pub fn create(dir: &Path, bytes: u64, method: Method) -> Result<DiskBaseline> {
        let path = dir.join("floor");
        let mut file = OsIo::new().open(&path, Access::Create, method).map_err(Error::io("write", &path))?;
        file.allocate(bytes).map_err(Error::io("allocate", &path))?;
        let chunk = AlignedBuffer::new(CHUNK_BYTES);
        for offset in (0..bytes).step_by(CHUNK_BYTES) {
            let length = CHUNK_BYTES.min((bytes - offset) as usize);
            file.write(offset, &chunk.as_slice()[..length]).map_err(Error::io("write", &path))?;
        }
        file.sync().map_err(Error::io("sync", &path))?;
        let mut block = AlignedBuffer::new(BLOCK);
        block.as_mut_slice().fill(0x5a);
        Ok(DiskBaseline { file, bytes, offset: 0, block })
    }

    /// The durable write method in use, and why a preferred one was unavailable.
    pub fn method(&self) -> String {
        let chosen = self.file.chosen();
        match chosen.refused {
            Some(why) => format!("{:?} ({why})", chosen.method),
            None => format!("{:?}", chosen.method),
        }
    }

    /// Overwrites consecutive blocks for `duration`.
    pub fn probe(&mut self, duration: Duration, stop: &Stop) -> Result<Probe> {
        let mut latencies = Latencies::new();
        let begun = Instant::now();
        let mut last = begun;
        while last - begun < duration {
            stop.check()?;
            self.overwrite_next()?;
            let now = Instant::now();
            latencies.record(now - last);
            last = now;
        }
        let per_second = latencies.count() as f64 / (last - begun).as_secs_f64();
        Ok(Probe { per_second, p50_us: latencies.micros(0.5), p99_us: latencies.micros(0.99) })
    }

    /// Overwrites the next block durably.
    pub(crate) fn overwrite_next(&mut self) -> Result<()> {
        let written = self.file.write_durable(self.offset, self.block.as_slice());
        if !matches!(written, Ok(BLOCK)) {
            let why = written.map_or_else(|error| error.to_string(), |bytes| format!("only {bytes} bytes"));
            return Err(Error::Wrong(format!("the probe's durable write failed: {why}")));
        }
        self.offset = (self.offset + BLOCK as u64) % self.bytes;
        Ok(())
    }
}

impl Probe {
    /// Whether the rates differ by more than 30 %, which means that a measurement between the probes was disturbed.
    pub(crate) fn differs_from(&self, other: &Probe) -> bool {
        let ratio = self.per_second / other.per_second;
        !(0.7..=1.0 / 0.7).contains(&ratio)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_a_file_it_has_written() {
        let dir = tempfile::tempdir().unwrap();
        let mut baseline = DiskBaseline::create(dir.path(), 300 << 10, Method::Auto).unwrap();
        assert_eq!(std::fs::metadata(dir.path().join("floor")).unwrap().len(), 300 << 10);
        let probe = baseline.probe(Duration::from_millis(5), &Stop::default()).unwrap();
        assert!(probe.per_second > 0.0 && probe.p50_us > 0.0 && probe.p99_us >= probe.p50_us, "{probe:?}");
    }

    #[test]
    fn detects_a_rate_change_above_30_percent() {
        let probe = |per_second| Probe { per_second, ..Probe::default() };
        assert!(
            !probe(10_000.0).differs_from(&probe(8_000.0)) && !probe(8_000.0).differs_from(&probe(10_000.0))
        );
        assert!(
            probe(10_000.0).differs_from(&probe(6_000.0)) && probe(6_000.0).differs_from(&probe(10_000.0))
        );
        assert!(probe(f64::NAN).differs_from(&probe(1.0)), "NaN counts as a change");
    }
}
