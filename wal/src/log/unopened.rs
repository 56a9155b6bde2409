//! Opens a log in steps, for a caller that needs its metadata first. The headers are read only once.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::mutants::fault;

use super::Wal;
use crate::batch::Metadata;
use crate::error::Error;
use crate::inspect::Summary;
use crate::io::{Access, Io};
use crate::options::Options;
use crate::recovered::Recovered;
use crate::recovery::{Headers, Keep, RecoveredState, Recovery};

/// A log of which only the headers have been read. Nothing may change its segments while this value lives.
pub struct UnopenedLog {
    dir: PathBuf,
    io: Arc<dyn Io>,
    headers: Headers,
}

impl UnopenedLog {
    /// First waits for the writes that a killed process has left in flight, because one of them may be a header.
    pub fn find(dir: &Path, io: Arc<dyn Io>) -> Result<UnopenedLog, Error> {
        await_earlier_writes(dir, &*io)?;
        let headers = Recovery { dir, io: &io, access: Access::Read }.read_all_headers()?;
        Ok(UnopenedLog { dir: dir.to_owned(), io, headers })
    }

    /// The result of [`Wal::read_headers`].
    pub fn metadata_and_bytes(&self) -> (Metadata, u64) {
        self.headers.metadata_and_bytes()
    }

    /// See [`Wal::open`].
    pub fn open(self, options: Options) -> Result<(Wal, Recovered), Error> {
        let state = self.recover(Keep::Entries)?;
        Wal::from_recovered(state, &self.dir, self.io, options)
    }

    /// See [`Wal::open_without_entries`].
    pub fn open_without_entries(self, options: Options) -> Result<(Wal, Recovered, Summary), Error> {
        let state = self.recover(Keep::Terms)?;
        let summary = Summary::of(&state);
        let (wal, recovered) = Wal::from_recovered(state, &self.dir, self.io, options)?;
        Ok((wal, recovered, summary))
    }

    fn recover(&self, keep: Keep) -> Result<RecoveredState, Error> {
        Recovery { dir: &self.dir, io: &self.io, access: Access::Write }.recover(&self.headers, keep)
    }
}

fn await_earlier_writes(dir: &Path, io: &dyn Io) -> Result<(), Error> {
    fault!(OperatorFault::IgnoresLateWrites, return Ok(()));
    io.await_earlier_writes(dir).map_err(|source| Error::io("wait for earlier writes to", dir, source))
}
