//! The state of a key at a revision, from its head or from a walk back through its records.

use base::mutants::fault;

use super::contents::{Contents, decode_head};
use super::item::Item;
use super::prefetch::prefetch_record;
use super::records::RecordFinder;
use crate::error::Error;
use crate::mvcc::base::{Numbers, Probe};
use crate::mvcc::inconsistencies::{invalid_link, malformed_record};
use crate::mvcc::layout::extent::Location;
use crate::mvcc::layout::head::{Newest, StoredHead};
use crate::mvcc::layout::record::{KeyValue, Record};
use crate::mvcc::{Head, Revision};
use crate::short_bytes::is_equal;

/// A key that exists at a revision.
pub(crate) struct KeyState<'v> {
    pub(crate) head: Head,
    pub(crate) stored: Stored<'v>,
    /// The record is known to be the key's first, so it has no links.
    pub(crate) is_first: bool,
}

/// What a head alone tells about its key at a revision.
pub(crate) enum FromHead<'v> {
    Exists(KeyState<'v>),
    Absent,
    /// Also for a blind put.
    NeedsHistory,
}

/// What the young layer tells about a key at a revision.
pub(crate) enum YoungState<'v> {
    Exists(KeyState<'v>),
    /// It exists, but its create revision and its version ignore the base.
    Blind(KeyState<'v>),
    Absent,
    /// The base decides, if there is one.
    NoRecord,
}

/// How to get the record of a key.
#[derive(Clone, Copy)]
pub(crate) enum Stored<'v> {
    /// The location from the head.
    At(Location),
    /// The event, which was already read to find the state, and the value in it.
    Event(&'v [u8], &'v [u8]),
    /// The same, with a compressed value.
    Compressed(&'v [u8]),
    /// The event of a blind put, with the wrong create revision and version. Its value may be compressed.
    Renumbered(&'v [u8]),
    /// The record is found by its revision. It may be that of a blind put.
    Kept,
}

impl<'v> Stored<'v> {
    #[inline]
    pub(crate) fn of(event: &'v [u8], value: &'v [u8], is_compressed: bool) -> Stored<'v> {
        if is_compressed { Stored::Compressed(event) } else { Stored::Event(event, value) }
    }
}

impl<'v> KeyState<'v> {
    /// The state at revision `at` from an encoded head alone.
    #[inline(always)]
    pub(crate) fn from_head(bytes: &[u8], at: i64) -> FromHead<'v> {
        // The walk through the history reports a malformed head.
        let Some((newest, rest)) = Newest::decode(bytes) else { return FromHead::NeedsHistory };
        let Newest { head, deleted, location, link } = newest;
        if at > 0 && head.modified > at {
            return match newest.existed_at(rest, at) {
                Some(false) => FromHead::Absent,
                Some(true) | None => FromHead::NeedsHistory,
            };
        }
        if deleted {
            return FromHead::Absent;
        }
        if link.is_blind {
            return FromHead::NeedsHistory;
        }
        FromHead::Exists(KeyState {
            head,
            stored: Stored::At(location),
            is_first: Newest::is_only_record(rest),
        })
    }

    pub(crate) fn item<'k>(self, key: &'k [u8], contents: Contents<'v>) -> Item<'k, 'v> {
        Item::new(key, self.head, contents, self.stored)
    }
}

impl<'v> Contents<'v> {
    /// The state of a key at revision `at`.
    #[inline]
    pub(crate) fn state_of(
        &self,
        key: &[u8],
        at: i64,
        numbers: Numbers,
    ) -> Result<Option<KeyState<'v>>, Error> {
        self.probed_state(self.probe(key).inspect(|probe| probe.prefetch()), key, at, numbers)
    }

    /// The same, for a caller that will read the record.
    #[inline]
    pub(crate) fn state_for_value(
        &self,
        key: &[u8],
        at: i64,
        numbers: Numbers,
    ) -> Result<Option<KeyState<'v>>, Error> {
        self.probed_state_for_value(self.probe(key).inspect(|probe| probe.prefetch()), key, at, numbers)
    }

    #[inline]
    pub(super) fn is_head_likely(&self, probe: Option<Probe<'v>>, key: &[u8]) -> bool {
        probe.map_or(self.base().data_bytes == 0, |probe| probe.may_have_head(key))
    }

    #[inline]
    pub(super) fn probed_state_for_value(
        &self,
        probe: Option<Probe<'v>>,
        key: &[u8],
        at: i64,
        numbers: Numbers,
    ) -> Result<Option<KeyState<'v>>, Error> {
        if self.is_head_likely(probe, key)
            && let Some(found) = self.state_by_record(key, at)
        {
            return Ok(Some(found));
        }
        self.probed_state(probe, key, at, numbers)
    }

    /// For a reader that [verifies again](Contents::verifying_again). A record that has the checksum and the numbers of
    /// the key's head proves that head, except for its sub revision. That saves verifying its leaf. After `None` the caller
    /// reads as usual.
    #[inline]
    fn state_by_record(&self, key: &[u8], at: i64) -> Option<KeyState<'v>> {
        if !self.mode.verifies_again {
            return None;
        }
        let FromHead::Exists(found) = KeyState::from_head(self.trusting().head(key).ok()??, at) else {
            return None;
        };
        let (Stored::At(location), revision) = (found.stored, found.head.revision()) else { return None };
        let bytes = RecordFinder::new(self).unverified_record(revision, location).ok()??;
        prefetch_record(bytes);
        let record =
            Record::parse(revision, bytes).filter(|record| location.is_of(bytes) && !record.is_blind())?;
        let event = KeyValue::parse(record.event())?;
        let is_proven = is_equal(event.key, key) && event.head(revision.sub) == found.head;
        is_proven.then(|| KeyState {
            stored: Stored::of(record.event(), event.value, event.is_compressed),
            is_first: false,
            ..found
        })
    }

    #[inline]
    fn probed_state(
        &self,
        probe: Option<Probe<'v>>,
        key: &[u8],
        at: i64,
        numbers: Numbers,
    ) -> Result<Option<KeyState<'v>>, Error> {
        let head = if probe.is_none_or(|probe| probe.may_have_head(key)) { self.head(key)? } else { None };
        let young = match head {
            Some(bytes) => self.young_state(key, bytes, at)?,
            None => YoungState::NoRecord,
        };
        match young {
            YoungState::Blind(found) if numbers == Numbers::Exact => {
                Ok(Some(self.resolve_blind(key, found)?.0))
            }
            YoungState::Exists(found) | YoungState::Blind(found) => Ok(Some(found)),
            YoungState::Absent => Ok(None),
            YoungState::NoRecord => {
                self.probed_entry(probe, key, numbers)?.map_or(Ok(None), |entry| entry.state())
            }
        }
    }

    /// What a key's encoded head and its records tell about its state at revision `at`.
    #[inline]
    pub(crate) fn young_state(&self, key: &[u8], bytes: &[u8], at: i64) -> Result<YoungState<'v>, Error> {
        match KeyState::from_head(bytes, at) {
            FromHead::Exists(found) => Ok(YoungState::Exists(found)),
            FromHead::Absent => Ok(YoungState::Absent),
            FromHead::NeedsHistory => self.state_from_history(key, bytes, at),
        }
    }

    fn state_from_history(&self, key: &[u8], bytes: &[u8], at: i64) -> Result<YoungState<'v>, Error> {
        let stored = decode_head(key, bytes)?;
        if at <= 0 || stored.head.modified <= at {
            let found = KeyState { head: stored.head, stored: Stored::At(stored.location), is_first: false };
            return Ok(YoungState::Blind(found));
        }
        let Some(record) = self.record_at(&stored, at)? else { return Ok(YoungState::NoRecord) };
        if record.is_tombstone() {
            return Ok(YoungState::Absent);
        }
        let revision = record.revision;
        let kv = match KeyValue::parse(record.event()) {
            Some(kv) if kv.key == key && kv.modified == revision.main => kv,
            _ => return Err(malformed_record(revision)),
        };
        let head = kv.head(revision.sub);
        let found = KeyState {
            head,
            stored: Stored::of(record.event(), kv.value, kv.is_compressed),
            is_first: false,
        };
        Ok(if record.is_blind() { YoungState::Blind(found) } else { YoungState::Exists(found) })
    }

    /// The key's newest record at or below `at`, for a head that is newer than `at`. `None` if there is none, or if it
    /// has left the young layer.
    pub(crate) fn record_at(&self, stored: &StoredHead, at: i64) -> Result<Option<Record<'v>>, Error> {
        fault!(EngineFault::WalkTooFar, let at = at - 1);
        let Some(next) = self.walk_back(stored, at, |_| false)? else { return Ok(None) };
        let Some(link) = next.previous() else { return Ok(None) };
        let previous = link.map_err(|_| invalid_link(next.revision))?;
        self.record_if_kept(previous)
    }

    /// The key's oldest record after `at`, or the first record on the way there for which `stops` is true. The head is
    /// newer than `at`. `None` if the key is known to have no record at or below `at`.
    pub(super) fn walk_back(
        &self,
        stored: &StoredHead,
        at: i64,
        stops: impl Fn(&Record<'v>) -> bool,
    ) -> Result<Option<Record<'v>>, Error> {
        // The head points to the newest record of every level, and is itself the newest of level 0. Start at the
        // highest level whose newest record is still after `at`. Go down a level when the next step would not be.
        let beyond = |pointer: Revision| pointer.main > at;
        let skips = stored.skips.as_slice();
        let mut level = 0;
        let mut start = stored.revision();
        if let Some(highest) = skips.iter().rposition(|pointer| beyond(*pointer)) {
            // The skip pointers begin with level 1.
            level = highest + 1;
            start = skips[highest];
        }

        let mut record = self.record(start)?;
        while !stops(&record) {
            let pointer = record.pointer(level).transpose().map_err(|_| invalid_link(record.revision))?;
            match pointer {
                // The key's first record is after `at` too. It is not read, because it may have a large value.
                Some(pointer) if beyond(pointer) && stored.ordinal == 2 => return Ok(None),
                Some(pointer) if beyond(pointer) => record = self.record(pointer)?,
                _ if level == 0 => break,
                _ => level -= 1,
            }
        }
        Ok(Some(record))
    }
}

/// When a key was deleted.
impl Contents<'_> {
    /// The revision that deleted a key which does not exist at `at`. `None` if the key exists then, had never existed,
    /// or was deleted at or before the compact revision.
    pub fn deleted_at(&self, key: &[u8], at: i64) -> Result<Option<i64>, Error> {
        let Some(bytes) = self.head(key)? else { return Ok(None) };
        let stored = decode_head(key, bytes)?;
        let revision = if at <= 0 || stored.head.modified <= at {
            stored.deleted.then_some(stored.head.modified)
        } else {
            match self.record_at(&stored, at)? {
                Some(record) if record.is_tombstone() => Some(record.revision.main),
                _ => None,
            }
        };
        Ok(revision.filter(|revision| *revision > self.compact_revision()))
    }
}
