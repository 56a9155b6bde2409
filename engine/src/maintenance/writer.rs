//! The background thread that writes checkpoints and extents.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use std::{io, thread};

use base::threads::{Kind, Pool, Stage, StageClocks, Stall, lock};

use super::pacer::{CHECKPOINT_RATE, DeviceShare, Pacer};
use crate::error::Error;
use crate::mvcc::{BackgroundWrite, BackgroundWriteDone};

const PANICKED: &str = "the writer panicked: nothing can be stored";

/// A progress event from the background writer's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterEvent {
    /// The thread starts to wait for the device: for a chunk of at most 256 KiB, or for a sync.
    Waits(Instant),
    /// The wait has ended after this time.
    Waited(Duration),
}

/// Runs one background write at a time. On drop it finishes the current write without a rate limit, because the file
/// must not be reopened while it is being written.
pub struct BackgroundWriter {
    thread: Pool,
    /// The thread stays while it is idle.
    is_kept: bool,
    state: Arc<WriterState>,
    /// Receives the result of the write in progress.
    done: Option<Receiver<Done>>,
    checkpoint_time: Option<Duration>,
}

pub(super) type Written = Result<BackgroundWriteDone, Error>;
/// The result of a write, and its duration if it was a checkpoint.
type Done = (Written, Option<Duration>);

/// What the owner of a [`BackgroundWriter`] shares with the thread that runs its writes.
struct WriterState {
    /// The write that no thread has taken yet.
    queued: Mutex<Option<(BackgroundWrite, Sender<Done>)>>,
    /// No thread could start for it.
    lacks_thread: AtomicBool,
    /// Bytes per second.
    rate: AtomicU64,
    shares_device: AtomicBool,
    notify: Mutex<Box<dyn Fn(WriterEvent) + Send>>,
    on_done: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl WriterState {
    fn run(&self, rate: &AtomicU64) {
        let queued = lock(&self.queued).take();
        let Some((mut writing, report)) = queued else { return };

        let notify = lock(&self.notify);
        writing.allow_threads();
        let begun = Instant::now();
        let is_checkpoint = matches!(writing, BackgroundWrite::Checkpoint(_));
        let result = write(writing, rate, &self.shares_device, &**notify, Instant::now, thread::sleep);
        if report.send((result, is_checkpoint.then(|| begun.elapsed()))).is_ok() {
            self.wake_owner();
        }
    }

    fn wake_owner(&self) {
        if let Some(wake) = self.on_done.get() {
            wake();
        }
    }

    /// The calling thread has other work, so it does not pause.
    fn run_if_no_thread(&self) {
        if self.lacks_thread.swap(false, Ordering::AcqRel) {
            self.run(&AtomicU64::new(u64::MAX));
        }
    }
}

impl BackgroundWriter {
    /// A write starts the thread, which calls `notify` for each event, and ends when it is idle. If it cannot start,
    /// [`BackgroundWriter::wait`] or [`BackgroundWriter::fallback`] runs the write. At first there is no rate limit.
    pub fn new(notify: impl Fn(WriterEvent) + Send + 'static) -> BackgroundWriter {
        let state = WriterState {
            queued: Mutex::new(None),
            lacks_thread: AtomicBool::new(false),
            rate: AtomicU64::new(u64::MAX),
            shares_device: AtomicBool::new(false),
            notify: Mutex::new(Box::new(notify)),
            on_done: OnceLock::new(),
        };
        BackgroundWriter {
            thread: Pool::new(Kind::Writer, 1),
            is_kept: false,
            state: Arc::new(state),
            done: None,
            checkpoint_time: None,
        }
    }

    /// Makes the thread a required one.
    pub fn keep_thread(&mut self) -> io::Result<()> {
        self.thread.keep(1)?;
        self.is_kept = true;
        Ok(())
    }

    /// A function that runs the write for which no thread could start, if there is one.
    pub fn fallback(&self) -> Box<dyn Fn() + Send> {
        let state = Arc::clone(&self.state);
        Box::new(move || state.run_if_no_thread())
    }

    /// `wake` is called whenever [`BackgroundWriter::finished`] has a new result, or the fallback has work. Only the
    /// first call counts.
    pub fn on_done(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.state.on_done.get_or_init(|| Box::new(wake));
    }

    /// Sets the bytes per second, also for the write in progress. While the device is shared and the rate is the normal
    /// one, the thread pauses for as long as each chunk took.
    pub fn set_pace(&self, rate: u64, shares_device: bool) {
        self.state.rate.store(rate, Ordering::Relaxed);
        self.state.shares_device.store(shares_device, Ordering::Relaxed);
    }

    /// The last arguments of [`BackgroundWriter::set_pace`].
    #[cfg(feature = "testing")]
    pub fn pace(&self) -> (u64, bool) {
        (self.state.rate.load(Ordering::Relaxed), self.state.shares_device.load(Ordering::Relaxed))
    }

    /// Starts a write that a maintenance step has returned.
    pub fn begin(&mut self, writing: BackgroundWrite) {
        let (report, done) = channel();
        *lock(&self.state.queued) = Some((writing, report));
        self.done = Some(done);

        // Without a thread, the pool would write on the caller's stack, which may be small.
        if self.thread.keep(1).is_err() {
            self.state.lacks_thread.store(true, Ordering::Release);
            self.state.wake_owner();
            return;
        }
        let state = Arc::clone(&self.state);
        let clocks = StageClocks::current();
        self.thread.run(move || {
            let _store = StageClocks::enter(clocks);
            state.run(&state.rate);
        });
        let kept_threads = if self.is_kept { 1 } else { 0 };
        self.thread.keep_at_most(kept_threads);
    }

    /// The result of the write if it has finished, returned once.
    pub fn finished(&mut self) -> Option<Result<BackgroundWriteDone, Error>> {
        let received = self.done.as_ref()?.try_recv();
        if matches!(received, Err(TryRecvError::Empty)) {
            return None;
        }
        self.done = None;
        Some(self.receive(received.expect(PANICKED)))
    }

    /// Removes the rate limit and waits for the result of the write in progress, if there is one.
    pub fn wait(&mut self) -> Option<Result<BackgroundWriteDone, Error>> {
        self.state.rate.store(u64::MAX, Ordering::Relaxed);
        let done = self.done.take()?;
        let _stall = Stall::begin();
        self.state.run_if_no_thread();
        let done = done.recv().expect(PANICKED);
        Some(self.receive(done))
    }

    /// If the last result was of a checkpoint, how long that took with its pauses. It is returned once.
    pub fn take_checkpoint_time(&mut self) -> Option<Duration> {
        self.checkpoint_time.take()
    }

    fn receive(&mut self, (written, checkpoint_time): Done) -> Written {
        self.checkpoint_time = checkpoint_time;
        written
    }
}

impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        self.state.rate.store(u64::MAX, Ordering::Relaxed);
        self.thread.join();
    }
}

/// Runs a write, and sleeps after each chunk for as long as the rate and the log's share of the device require.
fn write(
    writing: BackgroundWrite,
    rate: &AtomicU64,
    shares_device: &AtomicBool,
    notify: &dyn Fn(WriterEvent),
    clock: impl Fn() -> Instant,
    mut sleep: impl FnMut(Duration),
) -> Result<BackgroundWriteDone, Error> {
    let mut since = clock();
    // At a higher rate, writes may soon wait for this thread.
    base::threads::set_paced(rate.load(Ordering::Relaxed) <= CHECKPOINT_RATE);
    let mut pacer = Pacer::new(CHECKPOINT_RATE, since);
    let rate_factor = writing.rate(1);
    let mut share = DeviceShare::default();

    notify(WriterEvent::Waits(since));
    let written = writing.run(&mut |bytes| {
        let now = clock();
        notify(WriterEvent::Waited(now - since));

        // Maintenance steps change the rate during the write.
        let rate = rate.load(Ordering::Relaxed);
        let is_normal_rate = rate <= CHECKPOINT_RATE;
        base::threads::set_paced(is_normal_rate);
        pacer.set_rate(rate.saturating_mul(rate_factor));

        let mut pause = pacer.pause(bytes, now);
        let for_log = share.pause(now - since, base::threads::take_yield_time());
        if is_normal_rate && shares_device.load(Ordering::Relaxed) {
            pause = pause.max(for_log);
        }
        if !pause.is_zero() {
            let _paused = Stage::pause();
            sleep(pause);
            let slept = clock() - now;
            share.overslept(slept.saturating_sub(pause));
        }

        since = clock();
        notify(WriterEvent::Waits(since));
    });
    notify(WriterEvent::Waited(clock() - since));
    written
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::tests::memory_file;
    use crate::{Options, Store};

    /// The pauses of a checkpoint in milliseconds, if each chunk takes 10 and each sleep ends 1 late.
    fn pauses(rate: u64, is_shared: bool) -> Vec<u128> {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        let mut change = store.begin();
        change.put(b"key", b"value", 0).unwrap();
        change.finish().unwrap();
        store.publish();
        let checkpoint = BackgroundWrite::Checkpoint(Box::new(store.begin_checkpoint().unwrap()));
        let now = Cell::new(Instant::now());
        let mut pauses = Vec::new();
        let notify = |event: WriterEvent| {
            if let WriterEvent::Waits(since) = event {
                now.set(since + Duration::from_millis(10));
            }
        };
        let sleep = |pause: Duration| {
            pauses.push(pause.as_millis());
            now.set(now.get() + pause + Duration::from_millis(1));
        };
        let rate = AtomicU64::new(rate);
        let is_shared = AtomicBool::new(is_shared);
        write(checkpoint, &rate, &is_shared, &notify, || now.get(), sleep).unwrap();
        pauses
    }

    #[test]
    fn pauses_for_the_log_only_on_a_shared_device_at_the_normal_rate() {
        assert_eq!(pauses(CHECKPOINT_RATE, true)[..2], [10, 9]);
        assert_eq!(pauses(CHECKPOINT_RATE, false).first(), None);
        assert_eq!(pauses(CHECKPOINT_RATE + 1, true).first(), None);
    }
}
