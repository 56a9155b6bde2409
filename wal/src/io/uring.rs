//! Durable writes through io_uring. The only file of this crate with `unsafe`.
//!
//! Such a write can outlive its process, so the log's files are locked first (`earlier_writes.rs`).

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use io_uring::{IoUring, Probe, cqueue, opcode, squeue, types};
use rustix::io::Errno;

use super::descriptor::Descriptor;
use super::system::write_dsync;
use super::write_all::write_all;
use super::{AlignedBuffer, AsyncWrite};

/// The kernel's `RWF_DSYNC`: the write is durable when it completes.
const RWF_DSYNC: i32 = 0x2;
const POLL_INTERVAL: Duration = Duration::from_micros(50);

/// A ring for one write at a time.
pub(super) struct Ring {
    ring: IoUring,
}

fn set_up(entries: u32) -> io::Result<IoUring> {
    IoUring::builder().setup_coop_taskrun().build(entries)
}

impl Ring {
    /// Fails if io_uring is denied; containers often return `EPERM` or `ENOSYS`.
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { ring: set_up(4)? })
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
        repeat_if_canceled(result_of(&next_completion(&mut self.ring)), file, offset, bytes)
    }
}

/// Keeps the ring for asynchronous writes while no write is in flight.
#[derive(Clone, Default)]
pub(super) struct IdleRing(Arc<Mutex<RingSlot>>);

#[derive(Default)]
enum RingSlot {
    #[default]
    Untried,
    Ring(Box<IoUring>),
    /// A write in flight has the ring, or io_uring is denied.
    Unavailable,
}

impl IdleRing {
    pub(super) fn unavailable() -> Self {
        Self(Arc::new(Mutex::new(RingSlot::Unavailable)))
    }

    pub(super) fn is_available(&self) -> bool {
        !matches!(*self.0.lock().unwrap_or_else(PoisonError::into_inner), RingSlot::Unavailable)
    }

    fn take(&self) -> Option<Box<IoUring>> {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match std::mem::replace(&mut *slot, RingSlot::Unavailable) {
            RingSlot::Untried => set_up_for_async_writes().ok().map(Box::new),
            RingSlot::Ring(ring) => Some(ring),
            RingSlot::Unavailable => None,
        }
    }

    /// Closes the ring unless a write has it. The next write sets up another.
    pub(super) fn close(&self) {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*slot, RingSlot::Ring(_)) {
            *slot = RingSlot::Untried;
        }
    }

    fn put(&self, ring: Box<IoUring>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = RingSlot::Ring(ring);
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
    let ring = IoUring::new(4)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    if probe.is_supported(opcode::Write::CODE) { Ok(ring) } else { Err(io::ErrorKind::Unsupported.into()) }
}

/// Makes each system call of io_uring that the log uses, without a write.
pub(super) fn try_calls() -> io::Result<()> {
    let ring = IoUring::new(4)?;
    let probed = ring.submitter().register_probe(&mut Probe::new());
    ring.submit().and(probed)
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
        if let Some(mut ring) = self.ring.take() {
            if self.result.is_none() {
                let Some(completion) = completion_if_submitted(&mut ring) else {
                    // The entry goes away with the ring, and later writes block too.
                    let bytes = &self.buffer.as_ref()[..self.bytes];
                    let write = |from| write_dsync(&self.file, self.offset + from as u64, &bytes[from..]);
                    self.result = Some(write_all(bytes.len(), write));
                    return;
                };
                self.result = Some(result_of(&completion));
            }
            self.idle_ring.put(ring);
        }
    }
}

impl AsyncWrite for RingWrite {
    fn has_ended(&mut self) -> bool {
        if self.result.is_none()
            && let Some(ring) = &mut self.ring
        {
            self.result = ring.completion().next().as_ref().map(result_of);
        }
        self.result.is_some()
    }

    fn finish(mut self: Box<Self>) -> (AlignedBuffer, io::Result<usize>) {
        self.wait();
        let result = self.result.take().expect("the write has completed");
        let mut result =
            repeat_if_canceled(result, &self.file, self.offset, &self.buffer.as_ref()[..self.bytes]);
        if let Ok(begun) = result
            && begun > 0
        {
            let RingWrite { file, buffer, offset, bytes, .. } = &*self;
            let rest = &buffer.as_ref()[begun..*bytes];
            result = write_all(rest.len(), |from| {
                write_dsync(file, offset + (begun + from) as u64, &rest[from..])
            })
            .map(|rest| begun + rest);
        }
        let result = result.and_then(|written| self.file.check_not_deleted().map(|()| written));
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
    match result.as_ref().map_err(Errno::from_io_error) {
        Err(Some(Errno::CANCELED | Errno::AGAIN | Errno::INTR)) => {
            file.avoids_ring.store(true, Ordering::Relaxed);
            write_dsync(file, offset, bytes)
        }
        _ => result,
    }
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
    /// For each slot: whether it is in flight, and the result of its write until the linked fsync completes.
    slots: Vec<Slot>,
}

#[derive(Clone, Copy, Default)]
struct Slot {
    in_flight: bool,
    written: Option<i32>,
}

/// Marks the user data of a write that is linked to an fsync. The lower bits are the slot.
const FSYNC_FOLLOWS: u64 = 1 << 32;

impl RingWriter {
    /// Sets up a ring for `depth` concurrent writes of at most `bytes.len()` bytes. Fails if io_uring is denied.
    pub fn new(file: OwnedFd, bytes: &[u8], depth: u16, sync: RingSync) -> io::Result<Self> {
        let mut aligned = AlignedBuffer::new(bytes.len());
        aligned.as_mut()[..bytes.len()].copy_from_slice(bytes);
        // A linked pair takes two entries.
        let ring = set_up(u32::from(depth).max(1) * 2)?;
        let slots = vec![Slot::default(); usize::from(depth)];
        Ok(Self { ring, file, bytes: aligned, sync, slots })
    }

    /// Queues a durable write of the first `length` bytes in a slot. The next [`RingWriter::finish`] submits it.
    ///
    /// # Panics
    ///
    /// If the slot is in flight or not below the depth, or if `length` exceeds the buffer.
    pub fn start(&mut self, slot: u16, offset: u64, length: usize) -> io::Result<()> {
        let state = &mut self.slots[usize::from(slot)];
        assert!(!state.in_flight, "the slot is free");
        assert!(length <= self.bytes.len(), "the length is within the buffer");
        let length = u32::try_from(length).map_err(|_| io::ErrorKind::InvalidInput)?;
        let file = types::Fd(self.file.as_raw_fd());
        let write = opcode::Write::new(file, self.bytes.as_ref().as_ptr(), length).offset(offset);
        let number = u64::from(slot);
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
        *state = Slot { in_flight: true, written: None };
        Ok(())
    }

    /// Waits until a write is durable. Returns its slot, and the bytes written or the error.
    ///
    /// # Panics
    ///
    /// If no write is in flight.
    pub fn finish(&mut self) -> (u16, io::Result<usize>) {
        assert!(self.slots.iter().any(|slot| slot.in_flight), "a write is in flight");
        loop {
            let completion = next_completion(&mut self.ring);
            let number = (completion.user_data() & u64::from(u16::MAX)) as u16;
            let slot = &mut self.slots[usize::from(number)];
            if completion.user_data() & FSYNC_FOLLOWS != 0 {
                slot.written = Some(completion.result());
                continue;
            }
            slot.in_flight = false;
            // The fsync after a failed write only reports that it was canceled.
            let result = match slot.written.take() {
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
        while self.slots.iter().any(|slot| slot.in_flight) {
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
                test_size::skip(&format!("no io_uring: {error}"));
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
            let Some(submitted) = begin(0) else { return test_size::skip("no io_uring") };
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
            for slot in 0..4 {
                writer.start(slot, u64::from(slot) * 4096, 4096).unwrap();
            }
            let mut seen = vec![];
            for next in 4..9 {
                let (slot, written) = writer.finish();
                assert_eq!(written.unwrap(), 4096);
                seen.push(slot);
                writer.start(slot, next * 4096, 4096).unwrap();
            }
            assert!(seen.iter().all(|slot| *slot < 4), "{seen:?}");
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
            let (slot, written) = writer.finish();
            let error = written.unwrap_err();
            assert_eq!((slot, error.raw_os_error()), (0, Some(Errno::BADF.raw_os_error())));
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
