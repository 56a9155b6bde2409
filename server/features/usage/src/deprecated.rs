//! Items from earlier releases, kept so that programs that use them still compile.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;

use engine::Reader;

use crate::{Statistics, StatisticsUpdater};

/// Another name for [`Statistics`].
#[deprecated(note = "use `Statistics`")]
pub type Accounts = Statistics;

/// A thread that advances the statistics. Dropping it saves the times and ends the thread.
pub struct Recorder {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Recorder {
    /// Loads the times of revisions from the file, if the member with this cluster id and member id wrote them. Times are
    /// recorded only while `is_current` says that the store has the cluster's revision.
    ///
    /// # Errors
    /// If the thread cannot start.
    #[deprecated(note = "a member confirms each time with a ReadIndex request, which `is_current` cannot do")]
    pub fn start(
        statistics: Arc<Statistics>,
        reader: Reader,
        file: (PathBuf, [u64; 2]),
        mut is_current: Box<dyn FnMut() -> bool + Send>,
    ) -> io::Result<Recorder> {
        // A closed channel reports a failed read.
        let read_index = move || (!is_current()).then(|| mpsc::channel().1);
        let mut updater =
            StatisticsUpdater::open(statistics, reader, file, Box::new(read_index), Box::new(|| 0..0));
        let (stop, stopped) = mpsc::channel();
        let thread = threads::spawn(threads::Kind::Watchdog, move || {
            while stopped.recv_timeout(StatisticsUpdater::TICK) == Err(RecvTimeoutError::Timeout) {
                updater.step();
            }
        })?;
        Ok(Recorder { stop, thread: Some(thread) })
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        // Either fails only if the thread has panicked, which it has reported.
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
