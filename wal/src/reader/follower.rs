//! Reads the entries that another process appends to a log.
//!
//! The follower takes no lock, so the writer may release or recycle a segment at any moment. That causes an error, never
//! wrong or missing entries. Unlike recovery, the follower does not judge what follows the last valid frame, because
//! that may be a write in flight.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Cursor, ENTRY_BYTES, SegmentFile, Stop, missing};
use crate::batch::Entry;
use crate::error::Error;
use crate::io::{Access, Io};
use crate::recovery::Recovery;
use crate::segment::header::SegmentHeader;

/// A position in a log that another process writes.
pub struct Follower {
    dir: PathBuf,
    io: Arc<dyn Io>,
    /// The entries up to this index are not wanted, or were returned.
    after: u64,
    /// The end of the last read, unless that has failed.
    cursor: Option<Cursor>,
}

impl Follower {
    /// Follows the log from the entry after the index `after`.
    pub fn new(dir: &Path, io: Arc<dyn Io>, after: u64) -> Follower {
        Follower { dir: dir.to_owned(), io, after, cursor: None }
    }

    /// The next entries, in order and without a gap. They are durable, and include all that were acknowledged before the
    /// call. Fails if the log has released one of them, or has changed its files during the call. `None` if they need more than
    /// `max_bytes` of memory.
    pub fn read_new(&mut self, max_bytes: u64) -> Result<Option<Vec<Entry>>, Error> {
        let recovery = Recovery { dir: &self.dir, io: &self.io, access: Access::Read };
        // The headers are read first: a segment that has a successor by then is complete.
        let mut headers = recovery.read_all_headers()?.started;
        let last_read = self.cursor.take().filter(|cursor| headers.contains(&cursor.header));
        if let [.., _, newest] = &headers[..]
            && last_read.as_ref().is_none_or(|cursor| cursor.header != *newest)
            && !has_first_frame(&recovery, newest)?
        {
            headers.pop();
        }

        let mut cursor = match last_read {
            Some(cursor) => cursor,
            None => match headers.iter().rfind(|header| header.start.index <= self.after) {
                Some(header) => Cursor::at_start(header.clone()),
                None => return Err(missing(&self.dir, self.after + 1, "only later entries")),
            },
        };
        let mut entries = Vec::new();
        let mut bytes_left = max_bytes;
        loop {
            let successor = headers.iter().find(|header| header.id > cursor.header.id);
            self.read_segment(&recovery, &mut cursor, successor, &mut entries, &mut bytes_left)?;
            if bytes_left == 0 {
                return Ok(None);
            }
            let Some(successor) = successor else { break };
            cursor = Cursor::at_start(successor.clone());
        }

        // A segment that is recycled during the read seems to end early. It loses its name before its contents.
        if recovery.read_header(cursor.header.id, None)?.as_ref() != Some(&cursor.header) {
            return Err(missing(&self.dir, self.after + 1, "a segment that was replaced"));
        }
        self.after += entries.len() as u64;
        self.cursor = Some(cursor);
        Ok(Some(entries))
    }

    /// Adds the rest of the cursor's segment to `entries`, but stops when they have used up `bytes_left`.
    fn read_segment(
        &self,
        recovery: &Recovery<'_>,
        cursor: &mut Cursor,
        successor: Option<&SegmentHeader>,
        entries: &mut Vec<Entry>,
        bytes_left: &mut u64,
    ) -> Result<(), Error> {
        let mut file = SegmentFile::open_stamped(recovery, cursor.header.id)?;
        let mut has_new_entries = false;
        // Frames that were in flight at a crash may follow the end that the successor records.
        while successor.is_none_or(|successor| cursor.end.position < successor.previous_end) {
            match cursor.next_frame(&mut file) {
                Ok(()) => {}
                Err(Stop::NoFrame(_)) => break,
                Err(Stop::Failed(error)) => return Err(error),
            }
            for entry in cursor.entries.drain(..) {
                // In the log of a former member of a cluster, an entry may replace those from its index on.
                let position = entry.index.saturating_sub(self.after + 1) as usize;
                if position > entries.len() {
                    return Err(missing(&file.path, self.after + entries.len() as u64 + 1, "a later entry"));
                }
                entries.truncate(position);
                if entry.index > self.after {
                    *bytes_left = bytes_left.saturating_sub(entry.data.len() as u64 + ENTRY_BYTES);
                    entries.push(entry);
                    has_new_entries = true;
                }
            }
            if *bytes_left == 0 {
                return Ok(());
            }
        }

        if successor.is_some_and(|successor| successor.previous_chain_end() != cursor.end) {
            let next_index = self.after + entries.len() as u64 + 1;
            return Err(missing(&file.path, next_index, "an end that the next segment does not continue"));
        }
        // A frame can be read before its write is durable. The next segment is started only after that.
        if has_new_entries && successor.is_none() {
            file.file.sync().map_err(|source| Error::io("sync", &file.path, source))?;
        }
        Ok(())
    }
}

/// A segment counts only with its first frame. If a crash has torn that, the next writer creates the file again.
fn has_first_frame(recovery: &Recovery<'_>, header: &SegmentHeader) -> Result<bool, Error> {
    let mut file = SegmentFile::open_stamped(recovery, header.id)?;
    match Cursor::at_start(header.clone()).next_frame(&mut file) {
        Ok(()) => Ok(true),
        Err(Stop::NoFrame(_)) => Ok(false),
        Err(Stop::Failed(error)) => Err(error),
    }
}
