//! The state of a key at a revision, from its head or from a walk back through its records.

use mutants::fault;

use super::contents::{Contents, decode_head, inconsistent};
use super::item::Item;
use crate::error::Error;
use crate::mvcc::layout::extent::Location;
use crate::mvcc::layout::head::{Newest, StoredHead};
use crate::mvcc::layout::record::{KeyValue, Record};
use crate::mvcc::{Head, Revision};

pub(crate) struct KeyState<'v> {
    pub(crate) head: Head,
    pub(crate) stored: Stored<'v>,
    /// The record is known to be the key's first, so it has no links.
    pub(crate) is_first: bool,
}

/// How to get the record of a key.
#[derive(Clone, Copy)]
pub(crate) enum Stored<'v> {
    /// The location from the head.
    At(Location),
    /// The event, which was already read to find the state.
    Event(&'v [u8]),
    /// The same, with a compressed value.
    Compressed(&'v [u8]),
}

impl<'v> Stored<'v> {
    #[inline]
    pub(crate) fn of(event: &'v [u8], is_compressed: bool) -> Stored<'v> {
        if is_compressed { Stored::Compressed(event) } else { Stored::Event(event) }
    }
}

impl<'v> KeyState<'v> {
    /// The state at revision `at` from an encoded head alone. The outer `None` means that the history must be read.
    #[inline(always)]
    pub(crate) fn newest(bytes: &[u8], at: i64) -> Option<Option<KeyState<'v>>> {
        let (newest, rest) = Newest::decode(bytes)?;
        let Newest { head, deleted, location } = newest;
        if at > 0 && head.modified > at {
            return (!newest.existed_at(rest, at)?).then_some(None);
        }
        // The ordinal 1 and no skip pointers.
        let stored = Stored::At(location);
        let is_first = matches!(rest, [1]);
        Some((!deleted).then_some(KeyState { head, stored, is_first }))
    }

    pub(crate) fn item<'k>(self, key: &'k [u8], contents: Contents<'v>) -> Item<'k, 'v> {
        Item::new(key, self.head, contents, self.stored)
    }
}

impl<'v> Contents<'v> {
    /// The state of a key at revision `at`, starting from its encoded head.
    #[inline]
    pub(crate) fn resolve(&self, key: &[u8], bytes: &[u8], at: i64) -> Result<Option<KeyState<'v>>, Error> {
        match KeyState::newest(bytes, at) {
            Some(found) => Ok(found),
            None => self.resolve_older(key, bytes, at),
        }
    }

    fn resolve_older(&self, key: &[u8], bytes: &[u8], at: i64) -> Result<Option<KeyState<'v>>, Error> {
        let stored = decode_head(key, bytes)?;
        let Some(record) = self.record_at(&stored, at)? else { return Ok(None) };
        if record.is_tombstone() {
            return Ok(None);
        }
        let revision = record.revision;
        let kv = KeyValue::parse(record.event())
            .filter(|kv| kv.key == key && kv.modified == revision.main)
            .ok_or_else(|| {
            inconsistent(format_args!("the record of revision {revision:?} is malformed"))
        })?;
        let head = Head {
            create: kv.create,
            modified: kv.modified,
            sub: revision.sub,
            version: kv.version,
            lease: kv.lease,
        };
        Ok(Some(KeyState { head, stored: Stored::of(record.event(), kv.is_compressed), is_first: false }))
    }

    /// The key's newest record at or below `at`, for a head that is newer than `at`. `None` if there is none, or if it
    /// was a tombstone that compaction has dropped.
    pub(crate) fn record_at(&self, stored: &StoredHead, at: i64) -> Result<Option<Record<'v>>, Error> {
        fault!(EngineFault::WalkTooFar, let at = at - 1);
        let Some(next) = self.walk_back(stored, at, |_| false)? else { return Ok(None) };
        match next.previous().transpose().map_err(|_| invalid_link(next.revision))? {
            Some(previous) => self.record_if_kept(previous),
            None => Ok(None),
        }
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
        let (mut level, start) = match skips.iter().rposition(|pointer| beyond(*pointer)) {
            Some(highest) => (highest + 1, skips[highest]),
            None => (0, stored.revision()),
        };
        let mut record = self.record(start)?;
        while !stops(&record) {
            match record.pointer(level).transpose().map_err(|_| invalid_link(record.revision))? {
                // It points to the key's first record, which may have a large value.
                Some(pointer) if beyond(pointer) && stored.ordinal == 2 => return Ok(None),
                Some(pointer) if beyond(pointer) => record = self.record(pointer)?,
                _ if level == 0 => break,
                _ => level -= 1,
            }
        }
        Ok(Some(record))
    }
}

fn invalid_link(revision: Revision) -> Error {
    inconsistent(format_args!("revision {revision:?} has an invalid link"))
}
