//! Durable writes through io_uring.
//!
//! Such a write can outlive its process, so the log's files are locked first (`earlier_writes.rs`).

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use io_uring::{IoUring, Probe, cqueue, opcode, squeue, types};
use rustix::io::Errno;

use super::descriptor::Descriptor;
use super::system::write_dsync;
use super::{AlignedBuffer, AsyncWrite, Unavailable, write_all};
use crate::sync::lock;

/// The kernel's `RWF_DSYNC`: the write is durable when it completes.
const RWF_DSYNC: i32 = 0x2;
/// The size of the log's rings, each of which takes one write at a time.
const RING_ENTRIES: u32 = 4;
/// The time between two checks for a completion, if the system call that waits for one is denied.
const POLL_INTERVAL: Duration = Duration::from_micros(50);

/// A ring for one write at a time.
pub(super) struct Ring {
    ring: IoUring,
}

fn set_up(entries: u32) -> io::Result<IoUring> {
    base::files::occupy_stdio();
    IoUring::builder().setup_coop_taskrun().build(entries)
}

impl Ring {
    /// Fails if io_uring is denied; containers often return `EPERM` or `ENOSYS`.
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { ring: set_up(RING_ENTRIES)? })
    }

    /// Writes durably and waits. Returns the bytes written.
    pub(super) fn write_durable(
        &mut self,
        file: &Descriptor,
        offset: u64,
        bytes: &[u8],
    ) -> io::Result<usize> {
        if file.avoids_ring.load(Ordering::Relaxed) || !file.lock() {
            return write_dsync(file, offset, bytes);
        }
        let length = u32::try_from(bytes.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
        let entry = opcode::Write::new(types::Fd(file.as_raw_fd()), bytes.as_ptr(), length)
            .offset(offset)
            .rw_flags(RWF_DSYNC)
            .build();
        // SAFETY: the kernel reads `bytes` and uses `file` until the completion arrives. Both are borrowed for the
        // whole call. `next_completion` neither returns nor unwinds before it has that completion: if waiting fails, it
        // aborts the process.
        unsafe { self.ring.submission().push(&entry) }.map_err(|_| io::Error::other("the ring is full"))?;
        let completion = next_completion(&mut self.ring);
        repeat_if_canceled(result_of(&completion), file, offset, bytes)
    }
}

/// Keeps the ring for asynchronous writes while no write is in flight.
#[derive(Clone, Default)]
pub(super) struct IdleRing(Arc<Mutex<IdleRingState>>);

#[derive(Default)]
enum IdleRingState {
    #[default]
    Untried,
    Ring(Box<IoUring>),
    /// A write in flight has the ring, or io_uring is denied.
    Unavailable,
}

impl IdleRing {
    pub(super) fn unavailable() -> Self {
        Self(Arc::new(Mutex::new(IdleRingState::Unavailable)))
    }

    pub(super) fn is_available(&self) -> bool {
        !matches!(*lock(&self.0), IdleRingState::Unavailable)
    }

    fn take(&self) -> Option<Box<IoUring>> {
        let mut state = lock(&self.0);
        match std::mem::replace(&mut *state, IdleRingState::Unavailable) {
            IdleRingState::Untried => match set_up_for_async_writes() {
                Ok(ring) => Some(Box::new(ring)),
                Err(error) => {
                    // A later write may find a free descriptor.
                    if Unavailable::of(&error).is_some() {
                        *state = IdleRingState::Untried;
                    }
                    None
                }
            },
            IdleRingState::Ring(ring) => Some(ring),
            IdleRingState::Unavailable => None,
        }
    }

    /// Closes the ring unless a write has it. The next write sets up another.
    pub(super) fn close(&self) {
        let mut state = lock(&self.0);
        if matches!(*state, IdleRingState::Ring(_)) {
            *state = IdleRingState::Untried;
        }
    }

    fn put(&self, ring: Box<IoUring>) {
        *lock(&self.0) = IdleRingState::Ring(ring);
    }

    /// Starts a durable write of the buffer's first `bytes`. Returns the buffer if io_uring is denied, another write
    /// is in flight, or the file cannot be locked.
    pub(super) fn begin(
        &self,
        file: Arc<Descriptor>,
        offset: u64,
        buffer: AlignedBuffer,
        bytes: usize,
    ) -> Result<RingWrite, AlignedBuffer> {
        let Ok(length) = u32::try_from(bytes) else { return Err(buffer) };
        let Some(ring) = self.take() else { return Err(buffer) };
        if !file.lock() {
            self.put(ring);
            return Err(buffer);
        }
        let from = buffer.as_ref()[..bytes].as_ptr();
        let entry = opcode::Write::new(types::Fd(file.as_raw_fd()), from, length)
            .offset(offset)
            .rw_flags(RWF_DSYNC)
            .build();
        let mut begun = RingWrite {
            ring: Some(ring),
            file,
            buffer,
            offset,
            bytes,
            result: None,
            idle_ring: self.clone(),
        };
        let ring = begun.ring.as_mut().expect("the ring was just stored");
        // SAFETY: the kernel reads the buffer and uses `file` until the completion arrives. `begun` owns both, gives no
        // access to them, and neither returns nor drops them before it has that completion, or has dropped the
        // ring with the entry unsubmitted. The buffer is on the heap, so moving `begun` does not move it. Forgetting
        // `begun` leaks both.
        let pushed = unsafe { ring.submission().push(&entry) };
        pushed.expect("an idle ring has a free entry");
        // If this fails, waiting for the completion submits the write.
        let _ = ring.submit();
        Ok(begun)
    }
}

/// Completions interrupt the submitting thread, so that polling the queue needs no system call.
fn set_up_for_async_writes() -> io::Result<IoUring> {
    base::files::occupy_stdio();
    let ring = IoUring::new(RING_ENTRIES)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    if !probe.is_supported(opcode::Write::CODE) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(ring)
}

/// Makes each system call of io_uring that the log uses, without a write.
pub(super) fn try_calls() -> io::Result<()> {
    let ring = IoUring::new(RING_ENTRIES)?;
    let probed = ring.submitter().register_probe(&mut Probe::new());
    // The second call is made even if the first has failed.
    ring.submit()?;
    probed
}

pub(super) struct RingWrite {
    /// `None` once the write is finished.
    ring: Option<Box<IoUring>>,
    file: Arc<Descriptor>,
    buffer: AlignedBuffer,
    offset: u64,
    bytes: usize,
    /// Set when the write has completed.
    result: Option<io::Result<usize>>,
    idle_ring: IdleRing,
}

impl RingWrite {
    /// When this returns, the kernel no longer uses the buffer or the file.
    fn wait(&mut self) {
        let Some(mut ring) = self.ring.take() else { return };
        if self.result.is_none() {
            let Some(completion) = completion_if_submitted(&mut ring) else {
                // The entry goes away with the ring, and later writes block too.
                self.result = Some(self.write_blocking(0));
                return;
            };
            self.result = Some(result_of(&completion));
        }
        self.idle_ring.put(ring);
    }

    /// Writes all but the first `skipped` bytes without the ring, and returns how many it wrote.
    fn write_blocking(&self, skipped: usize) -> io::Result<usize> {
        let offset = self.offset + skipped as u64;
        let rest = &self.buffer.as_ref()[skipped..self.bytes];
        write_all(rest.len(), |from| write_dsync(&self.file, offset + from as u64, &rest[from..]))
    }

    /// Turns the result of the ring into that of the whole write: repeats a canceled write, and continues a short one.
    fn complete(&self, result: io::Result<usize>) -> io::Result<usize> {
        let bytes = &self.buffer.as_ref()[..self.bytes];
        let mut written = repeat_if_canceled(result, &self.file, self.offset, bytes)?;
        if written > 0 {
            written += self.write_blocking(written)?;
        }
        self.file.check_not_deleted()?;
        Ok(written)
    }
}

impl AsyncWrite for RingWrite {
    fn has_ended(&mut self) -> bool {
        if self.result.is_none()
            && let Some(ring) = &mut self.ring
            && let Some(completion) = ring.completion().next()
        {
            self.result = Some(result_of(&completion));
        }
        self.result.is_some()
    }

    fn finish(mut self: Box<Self>) -> (AlignedBuffer, io::Result<usize>) {
        self.wait();
        let result = self.result.take().expect("the write has completed");
        let result = self.complete(result);
        (std::mem::take(&mut self.buffer), result)
    }
}

impl Drop for RingWrite {
    fn drop(&mut self) {
        self.wait();
    }
}

/// Waits for the only entry of a ring, even if the system call is denied by now. `None` if the kernel never took it.
fn completion_if_submitted(ring: &mut IoUring) -> Option<cqueue::Entry> {
    loop {
        let waited = ring.submit_and_wait(1);
        if let Some(completion) = ring.completion().next() {
            return Some(completion);
        }
        if waited.is_err_and(|error| !is_transient(&error)) {
            if !ring.submission().is_empty() {
                return None;
            }
            // The completion arrives without a system call.
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Submits queued entries and waits. Never returns or unwinds without a completion: if waiting fails, the process
/// aborts.
fn next_completion(ring: &mut IoUring) -> cqueue::Entry {
    loop {
        let waited = ring.submit_and_wait(1);
        if let Some(completion) = ring.completion().next() {
            return completion;
        }
        match waited {
            Ok(_) => {}
            Err(error) if is_transient(&error) => {}
            // The write may be in flight, so its buffer must not be freed.
            Err(_) => std::process::abort(),
        }
    }
}

fn result_of(completion: &cqueue::Entry) -> io::Result<usize> {
    let result = completion.result();
    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}

/// io_uring passes a write that would block to a kernel thread, and cancels it if that cannot start, as under a limit on
/// tasks. These errors do not come from the device, so a plain write hides no failure.
fn repeat_if_canceled(
    result: io::Result<usize>,
    file: &Descriptor,
    offset: u64,
    bytes: &[u8],
) -> io::Result<usize> {
    let Err(error) = &result else { return result };
    let is_canceled =
        matches!(Errno::from_io_error(error), Some(Errno::CANCELED | Errno::AGAIN | Errno::INTR));
    if !is_canceled {
        return result;
    }
    file.avoids_ring.store(true, Ordering::Relaxed);
    write_dsync(file, offset, bytes)
}

fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock | io::ErrorKind::ResourceBusy
    )
}

/// How a [`RingWriter`] makes its writes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingSync {
    /// Each write carries `RWF_DSYNC`, as the log's do.
    Dsync,
    /// Each write is linked to an fsync of the data.
    LinkedFsync,
}

/// Concurrent durable writes through io_uring. The log does not use this; benchmarks compare the log's method with it.
///
/// The writer owns the file and the bytes, which are the same for every write, because the kernel uses both until a
/// write completes.
pub struct RingWriter {
    ring: IoUring,
    file: OwnedFd,
    bytes: AlignedBuffer,
    sync: RingSync,
    /// By their numbers, which the caller chooses below the depth.
    writes: Vec<WriteState>,
}

#[derive(Clone, Copy, Default)]
struct WriteState {
    in_flight: bool,
    /// The result of the write, until its linked fsync completes.
    written: Option<i32>,
}

/// Marks the user data of a write that is linked to an fsync. The lower bits are the write's number.
const FSYNC_FOLLOWS: u64 = 1 << 32;

impl RingWriter {
    /// Sets up a ring for `depth` concurrent writes of at most `bytes.len()` bytes. Fails if io_uring is denied.
    pub fn new(file: OwnedFd, bytes: &[u8], depth: u16, sync: RingSync) -> io::Result<Self> {
        let mut aligned = AlignedBuffer::new(bytes.len());
        aligned.as_mut()[..bytes.len()].copy_from_slice(bytes);
        // A linked pair takes two entries.
        let ring = set_up(u32::from(depth).max(1) * 2)?;
        let writes = vec![WriteState::default(); usize::from(depth)];
        Ok(Self { ring, file, bytes: aligned, sync, writes })
    }

    /// Queues a durable write of the first `length` bytes, under a number that identifies it while it is in flight. The
    /// next [`RingWriter::finish`] submits it.
    ///
    /// # Panics
    ///
    /// If the number is in use or not below the depth, or if `length` exceeds the buffer.
    pub fn start(&mut self, number: u16, offset: u64, length: usize) -> io::Result<()> {
        let state = &mut self.writes[usize::from(number)];
        assert!(!state.in_flight, "no write in flight has this number");
        assert!(length <= self.bytes.len(), "the length is within the buffer");
        let length = u32::try_from(length).map_err(|_| io::ErrorKind::InvalidInput)?;
        let file = types::Fd(self.file.as_raw_fd());
        let write = opcode::Write::new(file, self.bytes.as_ref().as_ptr(), length).offset(offset);
        let number = u64::from(number);
        let entries = match self.sync {
            RingSync::Dsync => vec![write.rw_flags(RWF_DSYNC).build().user_data(number)],
            RingSync::LinkedFsync => vec![
                write.build().flags(squeue::Flags::IO_LINK).user_data(number | FSYNC_FOLLOWS),
                opcode::Fsync::new(file).flags(types::FsyncFlags::DATASYNC).build().user_data(number),
            ],
        };
        // SAFETY: the kernel reads `bytes` and uses `file` until the completion arrives. This writer owns both. Neither
        // is changed, moved (the buffer is on the heap) or freed before `drop` has every completion. Forgetting the
        // writer leaks them.
        unsafe { self.ring.submission().push_multiple(&entries) }
            .map_err(|_| io::Error::other("the ring is full"))?;
        *state = WriteState { in_flight: true, written: None };
        Ok(())
    }

    /// Waits until a write is durable. Returns its number, and the bytes written or the error.
    ///
    /// # Panics
    ///
    /// If no write is in flight.
    pub fn finish(&mut self) -> (u16, io::Result<usize>) {
        assert!(self.writes.iter().any(|write| write.in_flight), "a write is in flight");
        loop {
            let completion = next_completion(&mut self.ring);
            let number = (completion.user_data() & u64::from(u16::MAX)) as u16;
            let write = &mut self.writes[usize::from(number)];
            if completion.user_data() & FSYNC_FOLLOWS != 0 {
                write.written = Some(completion.result());
                continue;
            }
            write.in_flight = false;
            // The fsync after a failed write only reports that it was canceled.
            let result = match write.written.take() {
                Some(written) if written < 0 => Err(io::Error::from_raw_os_error(-written)),
                Some(written) => result_of(&completion).map(|_| written as usize),
                None => result_of(&completion),
            };
            return (number, result);
        }
    }
}

impl Drop for RingWriter {
    fn drop(&mut self) {
        while self.writes.iter().any(|write| write.in_flight) {
            // Whatever the result, the kernel no longer uses the buffer.
            let _ = self.finish();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    /// `None` if io_uring is denied, as in many containers.
    fn writer(file: File, depth: u16, sync: RingSync) -> Option<RingWriter> {
        match RingWriter::new(file.into(), &[7; 8192], depth, sync) {
            Ok(writer) => Some(writer),
            Err(error) => {
                harness::test_size::skip(&format!("no io_uring: {error}"));
                None
            }
        }
    }

    #[test]
    fn finish_continues_a_short_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let mut buffer = AlignedBuffer::new(8192);
        buffer.as_mut()[..8192].fill(7);
        let file = Arc::new(Descriptor::new(File::create(&path).unwrap().into()));
        let result = Some(Ok(4096));
        let idle_ring = IdleRing::default();
        let begun = RingWrite { ring: None, file, buffer, offset: 4096, bytes: 8192, result, idle_ring };
        assert_eq!(Box::new(begun).finish().1.unwrap(), 8192);
        let found = std::fs::read(&path).unwrap();
        assert!(found.len() == 12288 && found[..8192].iter().all(|byte| *byte == 0));
        assert!(found[8192..].iter().all(|byte| *byte == 7));
    }

    #[test]
    fn asynchronous_writes_complete_if_the_ring_is_denied_later() {
        use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};
        const IO_URING_ENTER: i64 = 426;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let idle_ring = IdleRing::default();
        let file = Arc::new(Descriptor::new(File::create(&path).unwrap().into()));
        let begin = |block: u8| {
            let mut buffer = AlignedBuffer::new(4096);
            buffer.as_mut()[..4096].fill(block + 1);
            idle_ring.begin(Arc::clone(&file), u64::from(block) * 4096, buffer, 4096).ok().map(Box::new)
        };
        // The filter holds only for the thread that installs it.
        let run = || {
            let Some(submitted) = begin(0) else { return harness::test_size::skip("no io_uring") };
            let rules = [(IO_URING_ENTER, Vec::new())];
            let arch = TargetArch::try_from(std::env::consts::ARCH);
            let filter = SeccompFilter::new(
                rules.into(),
                SeccompAction::Allow,
                SeccompAction::Errno(1),
                arch.unwrap(),
            );
            seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
            assert_eq!(submitted.finish().1.unwrap(), 4096);
            assert_eq!(begin(1).unwrap().finish().1.unwrap(), 4096);
            assert!(begin(2).is_none(), "the ring is given up");
            assert_eq!(std::fs::read(&path).unwrap(), [[1; 4096], [2; 4096]].concat());
        };
        std::thread::scope(|scope| _ = scope.spawn(run));
    }

    #[test]
    fn completes_concurrent_writes() {
        let dir = tempfile::tempdir().unwrap();
        for sync in [RingSync::Dsync, RingSync::LinkedFsync] {
            let path = dir.path().join(format!("{sync:?}"));
            let Some(mut writer) = writer(File::create(&path).unwrap(), 4, sync) else { return };
            for number in 0..4 {
                writer.start(number, u64::from(number) * 4096, 4096).unwrap();
            }
            let mut seen = vec![];
            for next in 4..9 {
                let (number, written) = writer.finish();
                assert_eq!(written.unwrap(), 4096);
                seen.push(number);
                writer.start(number, next * 4096, 4096).unwrap();
            }
            assert!(seen.iter().all(|number| *number < 4), "{seen:?}");
            // Four writes are still in flight.
            drop(writer);
            assert_eq!(std::fs::read(&path).unwrap(), vec![7; 9 * 4096]);
        }
    }

    #[test]
    fn reports_the_error_of_a_failed_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, "content").unwrap();
        for sync in [RingSync::Dsync, RingSync::LinkedFsync] {
            // Open for reading only.
            let Some(mut writer) = writer(File::open(&path).unwrap(), 1, sync) else { return };
            writer.start(0, 0, 4096).unwrap();
            let (number, written) = writer.finish();
            let error = written.unwrap_err();
            assert_eq!((number, error.raw_os_error()), (0, Some(Errno::BADF.raw_os_error())));
        }
    }

    #[test]
    fn a_canceled_write_is_repeated_and_a_failed_one_is_not() {
        for (errno, written) in [
            (Errno::CANCELED, Some(4096)),
            (Errno::AGAIN, Some(4096)),
            (Errno::INTR, Some(4096)),
            (Errno::IO, None),
        ] {
            let file = Arc::new(Descriptor::new(tempfile::tempfile().unwrap().into()));
            let result = Some(Err(errno.into()));
            let buffer = AlignedBuffer::new(4096);
            let idle_ring = IdleRing::default();
            let begun = RingWrite {
                ring: None,
                file: Arc::clone(&file),
                buffer,
                offset: 0,
                bytes: 4096,
                result,
                idle_ring,
            };
            assert_eq!(Box::new(begun).finish().1.ok(), written, "{errno}");
            assert_eq!(file.metadata().unwrap().len() as usize, written.unwrap_or(0));
            assert_eq!(file.avoids_ring.load(Ordering::Relaxed), written.is_some());
        }
    }
}
