//! The file in the data directory that ties a member to its history.
//!
//! The first line is the history's name. The second is the anchor in JSON; release cc8e807 wrote none.

use std::path::PathBuf;

use base::files;

use super::catalog::is_history;
use super::descent::Anchor;

pub(super) struct HistoryFile {
    pub(super) path: PathBuf,
    pub(super) history: Option<String>,
    anchor: Option<Anchor>,
    has_failed: bool,
}

impl HistoryFile {
    /// A missing or invalid file means that the member has no history.
    pub(super) fn open(path: PathBuf) -> HistoryFile {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let mut lines = text.trim().lines();
        let history = lines.next().map(str::trim).filter(|name| is_history(name)).map(str::to_owned);
        let anchor = lines.next().and_then(|json| serde_json::from_str(json).ok());
        HistoryFile { path, history, anchor, has_failed: false }
    }

    pub(super) fn anchor(&self, history: &str) -> Option<Anchor> {
        self.anchor.filter(|_| self.history.as_deref() == Some(history))
    }

    /// If the write fails, the next start may have to begin a new history.
    pub(super) fn store(&mut self, history: &str, anchor: Option<Anchor>) {
        let without_time = |anchor: Anchor| (anchor.point.index, anchor.digest);
        let is_stored = self.history.as_deref() == Some(history) && !self.has_failed;
        if is_stored && self.anchor.map(without_time) == anchor.map(without_time) {
            return;
        }
        (self.history, self.anchor) = (Some(history.to_owned()), anchor);
        let json = serde_json::to_string(&anchor).expect("numbers have a JSON form");
        let written = files::write_atomic(&self.path, format!("{history}\n{json}\n").as_bytes());
        if let (Err(error), false) = (&written, self.has_failed) {
            tracing::warn!(path = %files::shown(&self.path), %error, "cannot store the name of the backup's history");
        }
        self.has_failed = written.is_err();
    }
}
