//! The file in the data directory that ties a member to its history.
//!
//! The first line is the history's name. The second is the anchor in JSON; release cc8e807 wrote none.

use std::path::{Path, PathBuf};

use base::files;
use serde::{Deserialize, Serialize};

use crate::backup::catalog::is_history;
use crate::backup::digest::Digest;
use crate::backup::point::Point;

/// A state that both the history and this data directory have had, and the history's digest there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Anchor {
    pub(crate) point: Point,
    pub(crate) digest: Digest,
}

pub(crate) struct HistoryFile {
    path: PathBuf,
    history: Option<String>,
    anchor: Option<Anchor>,
    has_failed: bool,
}

impl HistoryFile {
    /// A missing or invalid file means that the member has no history.
    pub(crate) fn open(path: PathBuf) -> HistoryFile {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let mut lines = text.trim().lines();
        let history = lines.next().map(str::trim).filter(|name| is_history(name)).map(str::to_owned);
        let anchor = lines.next().and_then(|json| serde_json::from_str(json).ok());
        HistoryFile { path, history, anchor, has_failed: false }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn history(&self) -> Option<&str> {
        self.history.as_deref()
    }

    pub(crate) fn anchor(&self, history: &str) -> Option<Anchor> {
        self.anchor.filter(|_| self.history() == Some(history))
    }

    /// If the write fails, the next start may have to begin a new history.
    pub(crate) fn store(&mut self, history: &str, anchor: Option<Anchor>) {
        let without_time = |anchor: Anchor| (anchor.point.index, anchor.digest);
        let is_stored = self.history() == Some(history) && !self.has_failed;
        if is_stored && self.anchor.map(without_time) == anchor.map(without_time) {
            return;
        }
        (self.history, self.anchor) = (Some(history.to_owned()), anchor);
        let json = serde_json::to_string(&anchor).expect("numbers have a JSON form");
        let written = files::write_atomic(&self.path, 0o600, format!("{history}\n{json}\n").as_bytes());
        if let (Err(error), false) = (&written, self.has_failed) {
            tracing::warn!(path = %files::shown(&self.path), %error, "cannot store the name of the backup's history");
        }
        self.has_failed = written.is_err();
    }
}
