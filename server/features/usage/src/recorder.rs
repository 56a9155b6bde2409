//! The thread `graven-accounts`, which advances the accounts and saves the times of revisions.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use engine::Reader;

use crate::accounts::Accounts;
use crate::lock::lock;
use crate::times::{ReadIndex, RevisionTimes, Sampler, TimesFile};

const TICK: Duration = Duration::from_millis(100);
const TICKS_PER_SAVE: u64 = 10;

/// Dropping it saves the times and ends the thread.
pub struct Recorder {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Recorder {
    /// Loads the times of revisions from `path`, if the member with this cluster id and member id wrote them. A file that
    /// cannot be read or written costs only a warning and the older times. A time is recorded only after `read_index`
    /// has confirmed that the store had the cluster's revision.
    ///
    /// # Errors
    /// If the thread cannot start.
    #[doc(hidden)]
    pub fn with_read_index(
        accounts: Arc<Accounts>,
        reader: Reader,
        (path, ids): (PathBuf, [u64; 2]),
        read_index: ReadIndex,
    ) -> io::Result<Recorder> {
        let (mut file, marks) = TimesFile::open(path, ids);
        *lock(&accounts.times) = RevisionTimes::new(marks);
        *lock(&accounts.sampler) = Some(Sampler::new(read_index));
        accounts.tick(&reader);
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            for tick in 1u64.. {
                let is_last = stopped.recv_timeout(TICK) != Err(RecvTimeoutError::Timeout);
                accounts.tick(&reader);
                if is_last || tick.is_multiple_of(TICKS_PER_SAVE) {
                    file.save(&accounts.times);
                }
                if is_last {
                    *lock(&accounts.sampler) = None;
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("graven-accounts".to_owned()).spawn(run)?;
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
