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
pub enum MarkerFile {
    /// `installing-INDEX-TERM`: a state at this position may be ahead of the log without any entry being lost.
    Installing(Position),
    /// `recovering`: the log lacks data that this member has acknowledged, so it must not vote yet.
    Recovering,
    /// `wiped`: a new log was created for a member that already had one.
    Wiped,
    /// `diverged`: this member's history is not its cluster's, so it must not start again.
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
        let marker = match name {
            "recovering" => MarkerFile::Recovering,
            "wiped" => MarkerFile::Wiped,
            "diverged" => MarkerFile::Diverged,
            _ => {
                let (index, term) = name.strip_prefix("installing-")?.split_once('-')?;
                MarkerFile::Installing(Position { index: index.parse().ok()?, term: term.parse().ok()? })
            }
        };
        // A number such as `+7` or `07` parses too, but the marker could not be removed by its name.
        (marker.name() == name).then_some(marker)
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
    pub(crate) fn read(config: &Config, io: &Arc<dyn wal::Io>) -> Result<Markers, Error> {
        let dir = config.wal_dir.clone();
        let names = io.list(&dir).map_err(|source| failed("list", dir.clone(), source))?;
        let set = names.iter().filter_map(|name| MarkerFile::from_name(name)).collect();
        Ok(Markers { set, dir, io: Arc::clone(io) })
    }

    /// Whether the marker exists.
    pub fn has(&self, marker: MarkerFile) -> bool {
        self.set.contains(&marker)
    }

    /// The highest term in the markers of an installation at this index. A second marker holds the term of the leader
    /// that has sent the snapshot, if the log did not have that term.
    pub(crate) fn term_of_installation(&self, index: u64) -> Option<u64> {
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
            Ok(()) => Ok(true),
            Err(Error::Wal(wal::Error::Io { source, .. })) if is_disk_full(&source) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes the markers that `which` selects.
    pub fn clear(&mut self, which: impl Fn(MarkerFile) -> bool) -> Result<(), Error> {
        let cleared: Vec<_> = self.set.extract_if(.., |marker| which(*marker)).collect();
        for marker in cleared {
            self.remove(marker)?;
        }
        Ok(())
    }

    /// Writes only the file, because the member stops next.
    pub fn set_diverged(&self) -> Result<(), Error> {
        self.create(MarkerFile::Diverged)
    }

    /// Fails if an earlier run has called `set_diverged`. A forced cluster takes this member's history instead.
    pub fn check_diverged(&self, config: &Config) -> Result<(), Error> {
        if !self.has(MarkerFile::Diverged) {
            return Ok(());
        }
        if config.force_new_cluster.is_some() {
            return self.remove(MarkerFile::Diverged);
        }
        Err(Error::MarkedDiverged { marker: self.dir.join(MarkerFile::Diverged.name()) })
    }

    /// Records that the state and the log are consistent again.
    pub fn end_installing(&mut self) -> Result<(), Error> {
        self.clear(|marker| matches!(marker, MarkerFile::Installing(_)))
    }

    fn create(&self, marker: MarkerFile) -> Result<(), Error> {
        let path = self.dir.join(marker.name());
        let not_created = |source| failed("create", path.clone(), source);
        let mut file =
            self.io.open(&path, wal::Access::Create, wal::Method::Fdatasync).map_err(not_created)?;
        file.sync().map_err(not_created)?;
        drop(file);
        self.io.sync_dir(&self.dir).map_err(not_created)
    }

    fn remove(&self, marker: MarkerFile) -> Result<(), Error> {
        let path = self.dir.join(marker.name());
        let not_removed = |source| failed("remove", path.clone(), source);
        self.io.remove(&path).map_err(not_removed)?;
        self.io.sync_dir(&self.dir).map_err(not_removed)
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn failed(operation: &'static str, path: PathBuf, source: io::Error) -> Error {
    wal::Error::Io { operation, path, offset: 0, source }.into()
}
