//! Gives up the segments that the caller no longer needs.
//!
//! A release first changes only memory. The next frame records it, and the files go to maintenance once that frame is
//! durable (`in_flight.rs`). If they went earlier, recovery could miss a segment that the last frame names as needed.

use base::mutants::fault;

use super::Wal;
use crate::error::Error;
use crate::sync::lock;

impl Wal {
    /// Releases the segments whose entries are all before `index`. They are recycled once the next frame or seal has
    /// recorded the release.
    pub fn release_before(&mut self, index: u64) -> Result<(), Error> {
        self.ensure_usable()?;

        // The log keeps as many spares as it has used. If it stays shorter than before, the surplus of spares halves at
        // each release.
        let reduced_limit = (self.spare_limit + self.options.spares) / 2;
        self.set_spare_limit(self.segments.len().max(reduced_limit));

        // The tail segment stays. If its first frame is in flight, it may yet be abandoned for the previous one, which
        // therefore stays too.
        let unstarted = self.in_flight.iter().filter(|frame| frame.starts_segment()).count();
        while self.segments.len() > 1 + unstarted && self.segments[0].highest < index {
            let segment = self.segments.pop_front().expect("there are several segments");
            self.released.push(segment.id);
            fault!(WalFault::ReleasesEarly, self.maintainer.release(self.released.pop()));
        }
        self.terms.forget_before(self.lowest_replaceable_index() - 1);
        Ok(())
    }

    /// Removes all but [`Options::spares`](crate::Options::spares) of the released segments, and frees the buffers of a
    /// burst. Call it when the log is idle or space is needed elsewhere.
    pub fn trim_spares(&mut self) {
        self.set_spare_limit(self.options.spares);
        if self.in_flight.is_empty() && self.begun.is_none() {
            self.tail.free_buffers();
            lock(&self.encoder.payloads).free_buffers();
        }
    }

    pub(super) fn set_spare_limit(&mut self, limit: usize) {
        // An erasure keeps no spare, because it would have the old bytes.
        let limit = if self.first_clean.is_some() { 0 } else { limit };
        if limit != self.spare_limit {
            self.spare_limit = limit;
            self.maintainer.set_spare_limit(limit);
        }
    }
}
