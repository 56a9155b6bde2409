//! The background thread that writes checkpoints and extents.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use threads::{Kind, Pool};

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
    /// A checkpoint has ended after this time, including its pauses.
    Checkpoint(Duration),
}

/// Runs one background write at a time. On drop it finishes the current write without a rate limit, because the file
/// must not be reopened while it is being written.
pub struct BackgroundWriter {
    thread: Pool,
    is_kept: bool,
    shared: Arc<Shared>,
    /// Receives the result of the write in progress.
    done: Option<Receiver<Written>>,
}

type Written = Result<BackgroundWriteDone, Error>;

struct Shared {
    /// The write that no thread has taken yet.
    queued: Mutex<Option<(BackgroundWrite, Sender<Written>)>>,
    /// No thread could start for it.
    lacks_thread: AtomicBool,
    /// Bytes per second.
    rate: Arc<AtomicU64>,
    shares_device: AtomicBool,
    notify: Mutex<Box<dyn Fn(WriterEvent) + Send>>,
    on_done: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Shared {
    fn run(&self, rate: &AtomicU64) {
        let queued = self.queued.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some((mut writing, report)) = queued else { return };
        let notify = self.notify.lock().unwrap_or_else(PoisonError::into_inner);
        writing.allow_threads();
        let begun = Instant::now();
        let is_checkpoint = matches!(writing, BackgroundWrite::Checkpoint(_));
        let result = write(writing, rate, &self.shares_device, &**notify, Instant::now, thread::sleep);
        if is_checkpoint {
            notify(WriterEvent::Checkpoint(begun.elapsed()));
        }
        if report.send(result).is_ok() {
            self.on_done.get().inspect(|wake| wake());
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
    /// Starts the thread, which writes at [`Maintainer::rate`](super::Maintainer::rate). The thread calls `prepare`
    /// before its first write, and `notify` for each event. It reads the system clock and sleeps. Its name is always
    /// `graven-writer`.
    pub fn start(
        _name: &str,
        rate: Arc<AtomicU64>,
        prepare: impl FnOnce() + Send + 'static,
        notify: impl Fn(WriterEvent) + Send + 'static,
    ) -> io::Result<BackgroundWriter> {
        let prepare = Cell::new(Some(prepare));
        let mut writer = BackgroundWriter::on_demand(rate, move |event| {
            prepare.take().into_iter().for_each(|prepare| prepare());
            notify(event);
        });
        writer.keep_thread().map(|()| writer)
    }

    /// Like [`BackgroundWriter::start`], but a write starts the thread, which ends when it is idle. If it cannot start,
    /// [`BackgroundWriter::wait`] or [`BackgroundWriter::fallback`] runs the write.
    #[doc(hidden)]
    pub fn on_demand(
        rate: Arc<AtomicU64>,
        notify: impl Fn(WriterEvent) + Send + 'static,
    ) -> BackgroundWriter {
        let (queued, lacks_thread, shares_device, on_done) = Default::default();
        let shared = Shared {
            queued,
            lacks_thread,
            rate,
            shares_device,
            notify: Mutex::new(Box::new(notify)),
            on_done,
        };
        BackgroundWriter {
            thread: Pool::new(Kind::Writer, 1),
            is_kept: false,
            shared: Arc::new(shared),
            done: None,
        }
    }

    /// Makes the thread a required one.
    #[doc(hidden)]
    pub fn keep_thread(&mut self) -> io::Result<()> {
        self.thread.keep(1).map(|()| self.is_kept = true)
    }

    /// A function that runs the write for which no thread could start, if there is one.
    #[doc(hidden)]
    pub fn fallback(&self) -> Box<dyn Fn() + Send> {
        let shared = Arc::clone(&self.shared);
        Box::new(move || shared.run_if_no_thread())
    }

    /// `wake` is called whenever [`BackgroundWriter::finished`] has a new result, or the fallback has work. Only the
    /// first call counts.
    #[doc(hidden)]
    pub fn on_done(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.shared.on_done.get_or_init(|| Box::new(wake));
    }

    /// While this is set and the rate is the normal one, the thread pauses for as long as each chunk took.
    #[doc(hidden)]
    pub fn share_device(&self, is_shared: bool) {
        self.shared.shares_device.store(is_shared, Ordering::Relaxed);
    }

    /// The last argument of [`BackgroundWriter::share_device`].
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn shares_device(&self) -> bool {
        self.shared.shares_device.load(Ordering::Relaxed)
    }

    /// Starts a write that a maintenance step has returned.
    pub fn begin(&mut self, writing: BackgroundWrite) {
        let ((report, done), shared) = (channel(), Arc::clone(&self.shared));
        *shared.queued.lock().unwrap_or_else(PoisonError::into_inner) = Some((writing, report));
        self.done = Some(done);
        // Without a thread, the pool would write on the caller's stack, which may be small.
        if self.thread.keep(1).is_ok() {
            self.thread.run(move || shared.run(&shared.rate));
            self.thread.keep_at_most(self.is_kept.into());
        } else {
            self.shared.lacks_thread.store(true, Ordering::Release);
            self.shared.on_done.get().inspect(|wake| wake());
        }
    }

    /// The result of the write if it has finished, returned once.
    pub fn finished(&mut self) -> Option<Result<BackgroundWriteDone, Error>> {
        match self.done.as_ref()?.try_recv() {
            Err(TryRecvError::Empty) => None,
            done => self.done.take().and(Some(done.expect(PANICKED))),
        }
    }

    /// Removes the rate limit and waits for the result of the write in progress, if there is one.
    pub fn wait(&mut self) -> Option<Result<BackgroundWriteDone, Error>> {
        self.shared.rate.store(u64::MAX, Ordering::Relaxed);
        self.shared.run_if_no_thread();
        self.done.take().map(|done| done.recv().expect(PANICKED))
    }
}

impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        self.shared.rate.store(u64::MAX, Ordering::Relaxed);
        self.thread.join();
    }
}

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
    threads::set_paced(rate.load(Ordering::Relaxed) <= CHECKPOINT_RATE);
    let mut pace = Pacer::new(CHECKPOINT_RATE, since);
    let factor = writing.rate(1);
    let mut share = DeviceShare::default();
    notify(WriterEvent::Waits(since));
    let written = writing.run(&mut |bytes| {
        let now = clock();
        notify(WriterEvent::Waited(now - since));
        let rate = rate.load(Ordering::Relaxed);
        threads::set_paced(rate <= CHECKPOINT_RATE);
        pace.set_rate(rate.saturating_mul(factor));
        let mut pause = pace.pause(bytes, now);
        let for_log = share.pause(now - since, threads::take_yield_time());
        if rate <= CHECKPOINT_RATE && shares_device.load(Ordering::Relaxed) {
            pause = pause.max(for_log);
        }
        if !pause.is_zero() {
            sleep(pause);
            share.overslept((clock() - now).saturating_sub(pause));
        }
        since = clock();
        notify(WriterEvent::Waits(since));
    });
    notify(WriterEvent::Waited(clock() - since));
    written
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn an_unused_thread_is_not_prepared() {
        let (prepared, calls) = channel();
        let prepare = move || prepared.send(()).unwrap();
        drop(BackgroundWriter::start("writer", Arc::default(), prepare, |_| ()).unwrap());
        assert_eq!(calls.try_recv(), Err(TryRecvError::Disconnected));
    }
}
