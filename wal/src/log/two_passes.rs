//! Opens a log that may not fit into memory. The first pass verifies it, and the second delivers its entries one by
//! one. Each holds the contents of one segment at a time.

use std::mem;
use std::path::Path;
use std::sync::Arc;

use base::mutants::fault;

use super::{UnopenedLog, Wal};
use crate::batch::{Entry, Metadata};
use crate::error::Error;
use crate::inspect::Summary;
use crate::io::{Access, Io};
use crate::options::Options;
use crate::recovered::Recovered;
use crate::recovery::Recovery;
use crate::recovery::scan::{Frame, Successor};

impl Wal {
    /// The metadata, and an upper bound of the bytes of entries that [`Wal::open`] returns.
    pub fn read_headers(dir: &Path, io: &Arc<dyn Io>) -> Result<(Metadata, u64), Error> {
        let headers = Recovery { dir, io, access: Access::Read }.read_all_headers()?;
        Ok(headers.metadata_and_bytes())
    }

    /// Like [`Wal::open`], with the same checks, but [`Recovered`] has no entries: see [`Wal::read_entries`].
    pub fn open_without_entries(
        dir: &Path,
        io: Arc<dyn Io>,
        options: Options,
    ) -> Result<(Self, Recovered, Summary), Error> {
        UnopenedLog::find(dir, io)?.open_without_entries(options)
    }

    /// Passes each entry after the index `after` to `on_entry`, once and in order. `summary` is from opening this log
    /// in `dir`, and nothing may have been appended or released since.
    pub fn read_entries(
        &self,
        dir: &Path,
        summary: &Summary,
        after: u64,
        on_entry: &mut dyn FnMut(Entry),
    ) -> Result<(), Error> {
        let recovery = Recovery { dir, io: &self.io, access: Access::Read };
        let mut headers = Vec::new();
        for segment in self.segments.iter().skip_while(|segment| segment.highest <= after) {
            // All these segments were started. With a later file named, a missing header is an error.
            headers.extend(recovery.read_header(segment.id, Some(segment.id + 1))?);
        }

        let mut next = after.max(summary.start.index) + 1;
        // An entry that a later frame replaces has another term, or is the same entry. A torn frame comes after the
        // log's last entry has been delivered.
        let mut deliver = |frame: &mut Frame| {
            for entry in mem::take(&mut frame.entries) {
                let term = summary.term_at(next);
                fault!(ReplayFault::KeepsTruncatedEntries, let term = term.and(Some(entry.term)));
                if entry.index == next && term == Some(entry.term) {
                    next += 1;
                    on_entry(entry);
                }
            }
        };
        for (at, header) in headers.iter().enumerate() {
            let successor = headers.get(at + 1).map_or(Successor::Nothing, Successor::Started);
            recovery.scan_segment(header, &successor, &mut deliver)?;
        }

        if next <= summary.last_index {
            return Err(Error::Foreign {
                path: dir.to_path_buf(),
                expected: format!("the entries up to {}, as when the log was opened", summary.last_index),
                found: format!("no entry {next}"),
            });
        }
        Ok(())
    }
}
