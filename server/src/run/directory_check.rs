//! The thread `graven-datadir`, which stops a member whose directory was moved or deleted.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result};
use state::data_dir::DataDir;

use crate::apply::FailStop;

const INTERVAL: Duration = Duration::from_millis(100);

/// A part of the data directory is no longer at its path.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct DirectoryGone(pub(super) io::Error);

/// Dropping it ends the thread.
pub(super) struct DirectoryCheck {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl DirectoryCheck {
    pub(super) fn start(data_dir: Arc<DataDir>, fail_stop: FailStop) -> Result<DirectoryCheck> {
        data_dir.check()?;
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = data_dir.check() {
                    return fail_stop(&DirectoryGone(error));
                }
            }
        };
        let thread = thread::Builder::new().name("graven-datadir".into()).spawn(run);
        let thread = thread.context("cannot start the thread that checks the data directory")?;
        Ok(DirectoryCheck { stop, thread: Some(thread) })
    }
}

impl Drop for DirectoryCheck {
    fn drop(&mut self) {
        // The thread may have ended already, and has then reported why.
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
