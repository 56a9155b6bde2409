//! The methods of making a write durable, and the code that measures one visit with each.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bench::measure::{AlignedBuffer, BLOCK, DirectIo};
use rustix::fs::OFlags;
use rustix::io::ReadWriteFlags;
use serde::{Deserialize, Serialize};
use tokio_uring::buf::BoundedBuf;
use wal::{Method, RingSync, RingWriter};

use crate::writes::check_full_write;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum WriteMethod {
    Fdatasync,
    /// Reports use this name, which predates the server's name for the method.
    #[serde(rename = "rwf-dsync")]
    Dsync,
    DirectDsync,
    Ring,
    RingLinked,
    Ring2,
    Ring4,
    TokioUring,
}

impl WriteMethod {
    pub(crate) const ALL: [WriteMethod; 8] = [
        WriteMethod::Fdatasync,
        WriteMethod::Dsync,
        WriteMethod::DirectDsync,
        WriteMethod::Ring,
        WriteMethod::RingLinked,
        WriteMethod::Ring2,
        WriteMethod::Ring4,
        WriteMethod::TokioUring,
    ];

    /// The methods that the log can use.
    pub(super) const OF_LOG: [(WriteMethod, Method); 4] = [
        (WriteMethod::DirectDsync, Method::DirectDsync),
        (WriteMethod::Dsync, Method::Dsync),
        (WriteMethod::Fdatasync, Method::Fdatasync),
        (WriteMethod::Ring, Method::Ring),
    ];

    /// The name in tables. For the log's methods it is the value of the server's `--wal-sync-method`.
    pub(crate) fn name(self) -> &'static str {
        self.name_and_calls().0
    }

    pub(super) fn name_and_calls(self) -> (&'static str, &'static str) {
        match self {
            WriteMethod::Fdatasync => ("fdatasync", "pwrite, then fdatasync"),
            WriteMethod::Dsync => ("dsync", "pwritev2 with RWF_DSYNC through the page cache"),
            WriteMethod::DirectDsync => ("direct-dsync", "pwritev2 with O_DIRECT and RWF_DSYNC"),
            WriteMethod::Ring => ("ring", "io_uring, one O_DIRECT write with RWF_DSYNC"),
            WriteMethod::RingLinked => ("ring-linked", "io_uring, an O_DIRECT write linked to an fsync"),
            WriteMethod::Ring2 => ("ring-2", "like ring, two writes at a time"),
            WriteMethod::Ring4 => ("ring-4", "like ring, four writes at a time"),
            WriteMethod::TokioUring => {
                ("tokio-uring", "tokio-uring, one write to a file opened with O_DIRECT and O_DSYNC")
            }
        }
    }

    /// `None` if the log cannot use this method.
    pub(super) fn log_method(self) -> Option<Method> {
        WriteMethod::OF_LOG.into_iter().find_map(|(way, method)| (way == self).then_some(method))
    }

    /// The number of writes in flight.
    pub(crate) fn depth(self) -> u16 {
        match self {
            WriteMethod::Ring2 => 2,
            WriteMethod::Ring4 => 4,
            _ => 1,
        }
    }

    pub(super) fn is_direct(self) -> bool {
        !matches!(self, WriteMethod::Fdatasync | WriteMethod::Dsync)
    }
}

/// The measurements of one visit. They exclude the first writes, as many as the queue depth.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Visit {
    pub(super) latencies: Vec<Duration>,
    /// The writes that completed after the first. With a queue depth above one, this exceeds the number of latencies.
    pub(super) ended: usize,
    /// The time from the first completion to the last measured one.
    pub(super) took: Duration,
}

/// A visit ends after `writes` writes, or with the first write that completes after `time`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) writes: usize,
    pub(super) time: Duration,
}

pub(super) struct VisitRecorder {
    visit: Visit,
    bounds: Bounds,
    first_ended: Option<Instant>,
}

impl VisitRecorder {
    pub(super) fn new(bounds: Bounds) -> VisitRecorder {
        VisitRecorder { visit: Visit::default(), bounds, first_ended: None }
    }

    /// Records a completion and returns whether the visit is complete. `started` is `None` for a write submitted before
    /// the queue was full, which has no latency. The first completion starts the clock, and completions after the end
    /// are ignored.
    pub(super) fn ended(&mut self, started: Option<Instant>, now: Instant) -> bool {
        match self.first_ended {
            None => self.first_ended = Some(now),
            Some(first) if !self.is_complete() => {
                self.visit.ended += 1;
                self.visit.took = now - first;
                self.visit.latencies.extend(started.map(|started| now - started));
            }
            Some(_) => {}
        }
        self.is_complete()
    }

    fn is_complete(&self) -> bool {
        let Visit { latencies, took, .. } = &self.visit;
        latencies.len() >= self.bounds.writes || (*took > self.bounds.time && !latencies.is_empty())
    }
}

/// A file opened for one method.
pub(super) enum Writer {
    Calls { way: WriteMethod, file: File, bytes: AlignedBuffer },
    Ring { ring: Box<RingWriter>, depth: u16 },
    Tokio(TokioWriter),
}

impl Writer {
    /// Opens an existing file. Each write uses a prefix of `bytes`. Fails if the method is unsupported.
    pub(super) fn open(way: WriteMethod, path: &Path, bytes: &[u8]) -> Result<Writer, String> {
        let flags = if way == WriteMethod::TokioUring { OFlags::DSYNC } else { OFlags::empty() };
        let file = OpenOptions::new().write(true).custom_flags(flags.bits() as i32).open(path);
        let file = file.map_err(|error| error.to_string())?;
        if way.is_direct() {
            DirectIo::enable(&file)?;
        }
        let writer = match way {
            WriteMethod::Fdatasync | WriteMethod::Dsync | WriteMethod::DirectDsync => {
                let mut own = AlignedBuffer::new(bytes.len());
                own.as_mut_slice().copy_from_slice(bytes);
                return Ok(Writer::Calls { way, file, bytes: own });
            }
            WriteMethod::Ring | WriteMethod::RingLinked | WriteMethod::Ring2 | WriteMethod::Ring4 => {
                let sync =
                    if way == WriteMethod::RingLinked { RingSync::LinkedFsync } else { RingSync::Dsync };
                let ring = RingWriter::new(OwnedFd::from(file), bytes, way.depth(), sync);
                ring.map(|ring| Writer::Ring { ring: Box::new(ring), depth: way.depth() })
            }
            WriteMethod::TokioUring => TokioWriter::new(file, bytes).map(Writer::Tokio),
        };
        writer.map_err(|error| format!("io_uring: {error}"))
    }

    /// Writes `length` bytes durably at each offset.
    pub(super) fn visit(&mut self, offsets: &[u64], length: usize, bounds: Bounds) -> io::Result<Visit> {
        match self {
            Writer::Calls { way, file, bytes } => {
                calls(*way, file, &bytes.as_slice()[..length], offsets, bounds)
            }
            Writer::Ring { ring, depth } => in_flight(ring, *depth, offsets, length, bounds),
            Writer::Tokio(writer) => writer.visit(offsets, length, bounds),
        }
    }
}

fn calls(way: WriteMethod, file: &File, bytes: &[u8], offsets: &[u64], bounds: Bounds) -> io::Result<Visit> {
    let mut recorder = VisitRecorder::new(bounds);
    for &offset in offsets {
        let before = Instant::now();
        let written = if way == WriteMethod::Fdatasync {
            let written = rustix::io::pwrite(file, bytes, offset)?;
            rustix::fs::fdatasync(file)?;
            written
        } else {
            rustix::io::pwritev2(file, &[IoSlice::new(bytes)], offset, ReadWriteFlags::DSYNC)?
        };
        let now = Instant::now();
        check_full_write(written, bytes.len())?;
        if recorder.ended(Some(before), now) {
            break;
        }
    }
    Ok(recorder.visit)
}

/// Keeps `depth` writes in flight. Writes submitted before the ring was full are not measured.
fn in_flight(
    ring: &mut RingWriter,
    depth: u16,
    offsets: &[u64],
    length: usize,
    bounds: Bounds,
) -> io::Result<Visit> {
    let mut recorder = VisitRecorder::new(bounds);
    let mut started: Vec<Option<Instant>> = vec![None; usize::from(depth)];
    let (mut offsets, mut pending) = (offsets.iter().copied(), 0);
    for (slot, offset) in (0..depth).zip(&mut offsets) {
        ring.start(slot, offset, length)?;
        pending += 1;
    }
    let mut failed = None;
    while pending > 0 {
        let (slot, written) = ring.finish();
        let now = Instant::now();
        pending -= 1;
        if let Err(error) = written.and_then(|written| check_full_write(written, length)) {
            failed.get_or_insert(error);
        }
        if failed.is_some() {
            continue;
        }
        // The last writes are drained but not measured, because the queue is no longer full.
        if !recorder.ended(started[usize::from(slot)], now)
            && let Some(offset) = offsets.next()
        {
            started[usize::from(slot)] = Some(Instant::now());
            ring.start(slot, offset, length)?;
            pending += 1;
        }
    }
    failed.map_or(Ok(recorder.visit), Err)
}

/// Writes through the tokio-uring crate, with one task on a runtime on the calling thread.
///
/// The file must be opened with `O_DSYNC`, because tokio-uring has no per-write flags.
pub(super) struct TokioWriter {
    /// Declared before the runtime, so that it closes first.
    file: tokio_uring::fs::File,
    /// The runtime takes the buffer by value and returns it.
    memory: Vec<u8>,
    /// The offset of the aligned data in `memory`.
    start: usize,
    runtime: tokio_uring::Runtime,
}

impl TokioWriter {
    /// Fails if the kernel denies io_uring.
    pub(super) fn new(file: File, bytes: &[u8]) -> io::Result<TokioWriter> {
        let runtime = tokio_uring::Runtime::new(&tokio_uring::builder())?;
        let mut memory = vec![0; bytes.len() + BLOCK];
        let start = memory.as_ptr().align_offset(BLOCK);
        memory[start..start + bytes.len()].copy_from_slice(bytes);
        Ok(TokioWriter { file: tokio_uring::fs::File::from_std(file), memory, start, runtime })
    }

    pub(super) fn visit(&mut self, offsets: &[u64], length: usize, bounds: Bounds) -> io::Result<Visit> {
        let TokioWriter { file, memory, start, runtime } = self;
        runtime.block_on(async {
            let mut recorder = VisitRecorder::new(bounds);
            for &offset in offsets {
                let chunk = std::mem::take(memory).slice(*start..*start + length);
                let before = Instant::now();
                let (written, chunk) = file.write_at(chunk, offset).submit().await;
                let now = Instant::now();
                *memory = chunk.into_inner();
                check_full_write(written?, length)?;
                if recorder.ended(Some(before), now) {
                    break;
                }
            }
            Ok(recorder.visit)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates writes that take 2 ms each and complete 1 ms apart.
    fn taken(bounds: Bounds, ends: usize) -> (Visit, Option<usize>) {
        let (begin, ms) = (Instant::now(), Duration::from_millis(1));
        let mut recorder = VisitRecorder::new(bounds);
        let enough = |number: &u32| recorder.ended(Some(begin + ms * *number), begin + ms * (number + 2));
        let enough = (0..ends as u32).filter(enough).map(|number| number as usize).collect::<Vec<_>>();
        (recorder.visit, enough.first().copied())
    }

    #[test]
    fn a_visit_runs_from_the_first_completion_to_its_limit() {
        let ms = Duration::from_millis(1);
        // Count limit: the first write and those after the limit are not measured.
        let (visit, enough) = taken(Bounds { writes: 5, time: ms * 100 }, 9);
        assert_eq!((visit.latencies, visit.ended, visit.took, enough), (vec![ms * 2; 5], 5, ms * 5, Some(5)));
        // Time limit: the first write that completes after it is the last one measured.
        let (visit, enough) = taken(Bounds { writes: 50, time: ms * 3 }, 9);
        assert_eq!((visit.latencies.len(), visit.ended, visit.took, enough), (4, 4, ms * 4, Some(4)));
        // Even with no time there is one latency.
        assert_eq!(taken(Bounds { writes: 50, time: Duration::ZERO }, 9).0.latencies.len(), 1);
    }

    #[test]
    fn a_write_submitted_before_the_ring_is_full_has_no_latency() {
        let (begin, ms) = (Instant::now(), Duration::from_millis(1));
        let mut recorder = VisitRecorder::new(Bounds { writes: 1, time: ms });
        for end in 1..=4 {
            assert!(!recorder.ended(None, begin + ms * end), "the time is over, but there is no latency");
        }
        assert!(recorder.ended(Some(begin + ms), begin + ms * 5));
        let visit = recorder.visit;
        assert_eq!((visit.ended, visit.took, visit.latencies), (4, ms * 4, vec![ms * 4]));
    }
}
