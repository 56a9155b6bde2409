//! The thread that prefetches the pages for upcoming maintenance slices, as in the server.

use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread;

use engine::{READ_AHEAD_BYTES, ReadAhead, Reader};

use crate::error::{Error, Result};

/// The thread should run only when the CPU is otherwise idle.
const NICENESS: i32 = 15;

/// Prefetches one range at a time. The thread only reads, so it is not joined on drop.
pub(crate) struct Prefetcher {
    jobs: Sender<(ReadAhead, Reader)>,
    results: Receiver<std::result::Result<ReadAhead, engine::Error>>,
}

impl Prefetcher {
    pub(crate) fn start() -> Result<Prefetcher> {
        let (jobs, work) = channel::<(ReadAhead, Reader)>();
        let (report, results) = channel();
        thread::Builder::new()
            .name("warmer".to_owned())
            .spawn(move || {
                // A failure is harmless.
                let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS);
                for (ahead, reader) in work {
                    if report.send(ahead.read(&reader.view(), READ_AHEAD_BYTES)).is_err() {
                        break;
                    }
                }
            })
            .map_err(|error| Error::Runtime(format!("cannot start the prefetch thread: {error}")))?;
        Ok(Prefetcher { jobs, results })
    }

    pub(crate) fn finished(&self) -> Result<Option<ReadAhead>> {
        match self.results.try_recv() {
            Ok(ahead) => Ok(Some(ahead?)),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => Err(thread_exited()),
        }
    }

    pub(crate) fn read(&self, ahead: ReadAhead, reader: Reader) -> Result<()> {
        self.jobs.send((ahead, reader)).map_err(|_| thread_exited())
    }
}

fn thread_exited() -> Error {
    Error::Runtime("the prefetch thread has exited".to_owned())
}
