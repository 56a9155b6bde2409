//! Marker files: empty files in the log's directory that record a fact for the next start. The name holds all the
//! information, so a marker cannot be partly written.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::config::Config;
use crate::entry::Position;
use crate::error::Error;

/// An empty file in the log's directory that records a fact for the next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MarkerFile {
    /// `installing-INDEX-TERM`: a state at this position may be ahead of the log without any entry being lost.
    Installing(Position),
    /// `recovering`: the log lacks data that this member has acknowledged; see `node/recovery.rs`.
    Recovering,
    /// `wiped`: a new log was created for a member that already had one.
    Wiped,
    /// `diverged`: this member's history is not its cluster's; see `raft_core/divergence.rs`.
    Diverged,
}

impl MarkerFile {
    /// The file name.
    pub fn name(self) -> String {
        match self {
            MarkerFile::Installing(at) => format!("installing-{}-{}", at.index, at.term),
            MarkerFile::Recovering => "recovering".to_owned(),
            MarkerFile::Wiped => "wiped".to_owned(),
            MarkerFile::Diverged => "diverged".to_owned(),
        }
    }

    /// Parses a file name.
    pub fn from_name(name: &str) -> Option<MarkerFile> {
        let installing = || {
            let (index, term) = name.strip_prefix("installing-")?.split_once('-')?;
            Some(MarkerFile::Installing(Position { index: index.parse().ok()?, term: term.parse().ok()? }))
        };
        [Self::Recovering, Self::Wiped, Self::Diverged]
            .into_iter()
            .chain(installing())
            .find(|marker| marker.name() == name)
    }
}

/// The markers of one log. Changes are durable on return.
pub struct Markers {
    dir: PathBuf,
    io: Arc<dyn wal::Io>,
    set: Vec<MarkerFile>,
}

impl Markers {
    /// Lists the markers in the log's directory.
    pub fn read(config: &Config, io: &Arc<dyn wal::Io>) -> Result<Markers, Error> {
        let dir = config.wal_dir.clone();
        let names = io.list(&dir).map_err(|source| failed("list", dir.clone(), source))?;
        let set = names.iter().filter_map(|name| MarkerFile::from_name(name)).collect();
        Ok(Markers { set, dir, io: Arc::clone(io) })
    }

    /// Whether the marker exists.
    pub fn has(&self, marker: MarkerFile) -> bool {
        self.set.contains(&marker)
    }

    /// The highest term in the markers of an installation at this index; see `raft_core/snapshots.rs`.
    pub fn term_of_installation(&self, index: u64) -> Option<u64> {
        let term = |marker: &MarkerFile| match marker {
            MarkerFile::Installing(at) if at.index == index => Some(at.term),
            _ => None,
        };
        self.set.iter().filter_map(term).max()
    }

    /// Creates the marker durably.
    pub fn set(&mut self, marker: MarkerFile) -> Result<(), Error> {
        self.create(marker)?;
        if !self.has(marker) {
            self.set.push(marker);
        }
        Ok(())
    }

    /// Like `set`, but returns false if the disk is full.
    pub fn try_set(&mut self, marker: MarkerFile) -> Result<bool, Error> {
        match self.set(marker) {
            Err(Error::Wal(wal::Error::Io { source, .. }))
                if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                Ok(false)
            }
            set => set.map(|()| true),
        }
    }

    /// Removes the markers that `which` selects.
    pub fn clear(&mut self, which: impl Fn(MarkerFile) -> bool) -> Result<(), Error> {
        let cleared: Vec<_> = self.set.extract_if(.., |marker| which(*marker)).collect();
        cleared.into_iter().try_for_each(|marker| self.remove(marker))
    }

    /// Writes only the file, because the member stops next.
    pub fn set_diverged(&self) -> Result<(), Error> {
        self.create(MarkerFile::Diverged)
    }

    /// Fails if an earlier run has called `set_diverged`. A forced cluster takes this member's history instead.
    pub fn check_diverged(&self, config: &Config) -> Result<(), Error> {
        match (self.has(MarkerFile::Diverged), &config.force_new_cluster) {
            (false, _) => Ok(()),
            (true, Some(_)) => self.remove(MarkerFile::Diverged),
            (true, None) => Err(Error::MarkedDiverged { marker: self.dir.join(MarkerFile::Diverged.name()) }),
        }
    }

    fn create(&self, marker: MarkerFile) -> Result<(), Error> {
        let path = self.dir.join(marker.name());
        let made = self.io.open(&path, wal::Access::Create, wal::Method::Fdatasync);
        let synced = made.and_then(|mut file| file.sync()).and_then(|()| self.io.sync_dir(&self.dir));
        synced.map_err(|source| failed("create", path, source))
    }

    fn remove(&self, marker: MarkerFile) -> Result<(), Error> {
        let path = self.dir.join(marker.name());
        let removed = self.io.remove(&path).and_then(|()| self.io.sync_dir(&self.dir));
        removed.map_err(|source| failed("remove", path, source))
    }

    /// Records that the state and the log are consistent again.
    pub fn end_installing(&mut self) -> Result<(), Error> {
        self.clear(|marker| matches!(marker, MarkerFile::Installing(_)))
    }
}

fn failed(operation: &'static str, path: PathBuf, source: io::Error) -> Error {
    wal::Error::Io { operation, path, offset: 0, source }.into()
}
