//! Measures which method of durable writes is fastest on this disk.
//!
//! The methods alternate, so that other load affects them equally. Each sample is two writes, and only the second
//! counts: the first absorbs the previous method's effects (a device that idled during a slow method responds late,
//! which made the next method look twice as slow). The writes resemble the log's: consecutive whole blocks of a
//! zero-filled file in the log's directory. [`pick`] keeps the preferred order unless another method is clearly faster,
//! so that restarts on one machine seldom differ.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::io::{Access, AlignedBuffer, File, Io, Method};
use crate::segment::sector::BLOCK;

/// The methods in order of preference. In measurements, direct writes were never slower than the others, and io_uring
/// was no faster with one write in flight.
const PREFERRED: [Method; 4] = [Method::DirectDsync, Method::Dsync, Method::Fdatasync, Method::Ring];
const ROUNDS: usize = 48;
/// Unmeasured first rounds, in which a method may turn out to be unsupported.
const WARM_UP: usize = 1;
/// A median of fewer writes is ignored.
const MIN_SAMPLES: usize = 5;
/// The measurement stops after this time, once the current write completes. Creating the file does not count, so that a
/// busy device still gives some samples.
const BUDGET: Duration = Duration::from_millis(250);
/// A preferred method wins unless its median exceeds the best one by more than this.
const MARGIN_PERCENT: u32 = 10;
/// The size of the writes that fill the file before the measurement.
const FILL_BYTES: usize = 256 << 10;
const NAME: &str = "probe.tmp";

/// The methods' latencies, and the method to use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// One row a method, in the order of preference.
    pub rows: Vec<ProbeRow>,
    /// For [`crate::Options::method`]. [`Method::Auto`] if nothing could be measured.
    pub picked: Method,
}

/// One method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeRow {
    /// The method.
    pub method: Method,
    /// Its latencies, or the error that makes it unusable.
    pub outcome: Result<Timing, String>,
}

/// Latencies of durable writes of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Writes measured.
    pub writes: u32,
    /// The median.
    pub median: Duration,
    /// The 99th percentile.
    pub p99: Duration,
}

/// Compares the methods in the log's directory, which must exist, in about a quarter of a second at most. Never fails:
/// an unusable method gets a row with its error. Removes its temporary file, and reuses one that a crash left.
pub fn probe(dir: &Path, io: &dyn Io, clock: fn() -> Instant) -> Probe {
    let rows = match measure(dir, io, clock) {
        Ok(rows) => rows,
        Err(error) => {
            let row = |method| ProbeRow { method, outcome: Err(format!("no file to measure with: {error}")) };
            PREFERRED.map(row).to_vec()
        }
    };
    // If this fails, the next probe overwrites the file.
    let _ = io.remove(&dir.join(NAME));
    Probe { picked: pick(&rows), rows }
}

/// The first method in the order that is not clearly slower than the fastest.
fn pick(rows: &[ProbeRow]) -> Method {
    let median = |row: &ProbeRow| match &row.outcome {
        Ok(timing) if timing.writes as usize >= MIN_SAMPLES => Some(timing.median),
        _ => None,
    };
    let Some(best) = rows.iter().filter_map(median).min() else {
        return Method::Auto;
    };
    let limit = best * (100 + MARGIN_PERCENT) / 100;
    let picked = rows.iter().find(|row| median(row).is_some_and(|median| median <= limit));
    picked.expect("the best one is within the limit").method
}

struct Candidate {
    method: Method,
    /// The open file, or why the method is unusable.
    file: Result<Box<dyn File>, String>,
    latencies: Vec<Duration>,
}

fn measure(dir: &Path, io: &dyn Io, clock: fn() -> Instant) -> io::Result<Vec<ProbeRow>> {
    let path = dir.join(NAME);
    fill(&path, io)?;
    let started = clock();
    let mut candidates = PREFERRED.map(|method| {
        let file = io.open(&path, Access::Write, method).map_err(|error| error.to_string());
        Candidate { method, file, latencies: Vec::new() }
    });

    let block = AlignedBuffer::new(BLOCK);
    let mut offset = 0;
    'rounds: for round in 0..WARM_UP + ROUNDS {
        for candidate in &mut candidates {
            let before = clock();
            if before.saturating_duration_since(started) > BUDGET {
                break 'rounds;
            }
            // The first write absorbs the effects of the previous method, and only the second is measured.
            candidate.write(offset, block.as_ref());
            let between = clock();
            candidate.write(offset, block.as_ref());
            if round >= WARM_UP && candidate.file.is_ok() {
                candidate.latencies.push(clock().saturating_duration_since(between));
            }
            offset += BLOCK as u64;
        }
    }
    Ok(candidates.into_iter().map(Candidate::row).collect())
}

/// Fills the file with zeros, like a segment.
fn fill(path: &Path, io: &dyn Io) -> io::Result<()> {
    let bytes = (PREFERRED.len() * (WARM_UP + ROUNDS) * BLOCK) as u64;
    let mut file = io.open(path, Access::Create, Method::DirectDsync)?;
    file.allocate(bytes)?;
    let zeros = AlignedBuffer::new(FILL_BYTES);
    let mut offset = 0;
    while offset < bytes {
        let chunk = (bytes - offset).min(FILL_BYTES as u64) as usize;
        if file.write(offset, &zeros.as_ref()[..chunk])? != chunk {
            return Err(io::ErrorKind::WriteZero.into());
        }
        offset += chunk as u64;
    }
    file.sync()
}

impl Candidate {
    fn write(&mut self, offset: u64, block: &[u8]) {
        let Ok(file) = &mut self.file else { return };
        let failure = match file.write_durable(offset, block) {
            Ok(written) if written == block.len() => {
                let chosen = file.chosen();
                if chosen.method == self.method {
                    return;
                }
                // The file has fallen back to another method.
                chosen.refused.unwrap_or_else(|| "refused".to_owned())
            }
            Ok(written) => format!("short write, {written} of {} bytes", block.len()),
            Err(error) => error.to_string(),
        };
        self.file = Err(failure);
    }

    fn row(mut self) -> ProbeRow {
        self.latencies.sort_unstable();
        let count = self.latencies.len();
        let outcome = match self.file {
            Err(why) => Err(why),
            Ok(_) if count == 0 => Err("the time ran out before it was measured".to_owned()),
            Ok(_) => Ok(Timing {
                writes: count as u32,
                median: self.latencies[(count - 1) / 2],
                p99: self.latencies[(count * 99).div_ceil(100) - 1],
            }),
        };
        ProbeRow { method: self.method, outcome }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows in order of preference; 0 microseconds means that the method failed.
    fn table(medians: [u64; 4], writes: u32) -> Vec<ProbeRow> {
        let row = |(method, micros): (Method, u64)| {
            let time = Duration::from_micros(micros);
            let timing = Timing { writes, median: time, p99: time * 3 };
            ProbeRow { method, outcome: if micros == 0 { Err("refused".to_owned()) } else { Ok(timing) } }
        };
        PREFERRED.into_iter().zip(medians).map(row).collect()
    }

    #[test]
    fn keeps_the_preferred_order_unless_another_is_clearly_faster() {
        let cases = [
            // All equal: the first wins.
            ([80, 80, 80, 80], Method::DirectDsync),
            // A difference up to the margin is noise.
            ([88, 80, 80, 80], Method::DirectDsync),
            // Beyond the margin.
            ([89, 80, 81, 82], Method::Dsync),
            ([200, 190, 150, 80], Method::Ring),
            // Within the margin of the fastest, and preferred to it.
            ([120, 85, 100, 80], Method::Dsync),
            // Failed methods are skipped.
            ([0, 90, 100, 95], Method::Dsync),
            ([0, 0, 100, 0], Method::Fdatasync),
            ([0, 0, 0, 0], Method::Auto),
        ];
        for (medians, picked) in cases {
            assert_eq!(pick(&table(medians, 48)), picked, "{medians:?}");
        }
    }

    #[test]
    fn ignores_too_few_samples() {
        assert_eq!(pick(&table([500, 400, 300, 100], MIN_SAMPLES as u32 - 1)), Method::Auto);
        assert_eq!(pick(&table([500, 400, 300, 100], MIN_SAMPLES as u32)), Method::Ring);
    }
}
