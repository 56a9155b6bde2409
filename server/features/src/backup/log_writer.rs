//! Uploads buffered entries as log objects, and gives them their history times.

use crate::backup::buffer::Entries;
use crate::backup::catalog::Name;
use crate::backup::effects::Entry;
use crate::backup::head::if_valid;
use crate::backup::object::TARGET_OBJECT_BYTES;
use crate::backup::point::{Point, Time};
use crate::backup::remote::Remote;
use crate::backup::shared::{BackupState, WriterSession};
use crate::backup::{Result, checkpoint};

/// Advances a session with each object that it stores.
pub(crate) struct LogWriter<'a> {
    pub(crate) shared: &'a BackupState,
    pub(crate) remote: &'a Remote,
    pub(crate) session: &'a mut WriterSession,
}

impl LogWriter<'_> {
    /// Uploads the entries after the session's end, up to the first one that is lost.
    pub(crate) fn put_all(&mut self, recent: &Entries) -> Result<()> {
        for segment in recent.segments() {
            let stored = self.session.stored;
            if stored.index < segment.base.index {
                let Some(effects) = checkpoint::reconstruct(&self.shared.buffer, stored, segment)? else {
                    break;
                };
                self.put_entries([Entry::reconstructed(segment.base, &effects)].into_iter())?;
            }
            self.put_entries(segment.after(self.session.stored.index))?;
            if let Some(lost_at) = segment.next_lost_at.filter(|_| segment.end().is_same(self.session.stored))
            {
                self.session.stored.time = self.history_time(lost_at.plus(-1));
                self.shared.publish_session(self.session);
            }
        }
        Ok(())
    }

    /// Before a gap: stores an empty object whose name says until when the last state was current.
    pub(crate) fn put_end_marker(&self) -> Result<()> {
        let WriterSession { history, stored, .. } = &*self.session;
        let name = Name::Log { from: *stored, to: *stored }.path(history);
        // An earlier attempt, or an earlier writer, may have stored it.
        match if_valid(self.remote.get(&name))? {
            Some(None) => self.shared.put(self.remote, &name, &[]),
            _ => Ok(()),
        }
    }

    fn put_entries<'e>(&mut self, entries: impl Iterator<Item = Entry<'e>>) -> Result<()> {
        let (mut entries, mut object) = (entries.peekable(), Vec::new());
        let (mut digest, mut end) = (self.session.digest, self.session.stored);
        while let Some(entry) = entries.next() {
            digest.add(entry.effects, end.revision);
            end = Point { time: self.history_time(entry.point.time), ..entry.point };
            Entry { point: end, ..entry }.encode(&mut object);
            if object.len() >= TARGET_OBJECT_BYTES || entries.peek().is_none() {
                let name = Name::Log { from: self.session.stored, to: end }.path(&self.session.history);
                self.shared.put(self.remote, &name, &object)?;
                (self.session.stored, self.session.digest) = (end, digest);
                self.shared.publish_session(self.session);
                self.shared.buffer.release(end.index);
                object.clear();
            }
        }
        Ok(())
    }

    /// Never before the session's end, which another member's clock may have given.
    fn history_time(&self, uptime: Time) -> Time {
        self.session.timeline.at_uptime(uptime).max(self.session.stored.time)
    }
}
