//! The store's counters, which are stored in the meta page and so become durable with the data.
//!
//! ```text
//! version u32 | revision i64 | compact i64 | scan main i64 | scan sub i64 | applied index u64 | term u64
//!             | sweep main i64 | sweep sub i64 | dropped bytes u64 | history bytes u64
//!             | saved bytes u64 | flags u64 | recent: main i64, sub i64, bytes u64
//!             | progress of compression: main i64, sub i64, pass u64, minimum dictionary u64
//! ```
//!
//! Numbers are little endian, and the rest of the user meta is zero. A new store is all zero. The version is 3 at
//! first. It is 4 after the first long key, because older releases would treat labels (`long_keys.rs`) as keys. It is 5
//! after the first user or role, because older releases would not enforce authentication. Older releases
//! write zero for the history bytes, which are then counted when the store is opened. The version is 6 while any value
//! is compressed. Only then are the saved bytes, the flags and the recent bytes used: the flags are 1 for long keys and
//! 2 for users. Older releases ignore the progress and write zeros, which start compression from the beginning.

use crate::btree::UserMeta;
use crate::error::Error;
use crate::mvcc::Revision;
use crate::mvcc::compression::Progress;
use crate::mvcc::read::contents::inconsistent;
use crate::mvcc::read::data_bytes::Recent;

/// How far the log has been applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Applied {
    /// Index of the last applied entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
}

pub(crate) const FIRST_REVISION: i64 = 1;
pub(crate) const NEVER_COMPACTED: i64 = -1;

/// Heads include the location of the newest record.
const VERSION: u32 = 3;
/// Version 3, and the store may have long keys.
const VERSION_WITH_LONG_KEYS: u32 = 4;
/// Version 4, and the store may have users and roles.
const VERSION_WITH_USERS: u32 = 5;
/// Version 5, and the store has compressed values.
const VERSION_WITH_COMPRESSION: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    /// Main revision of the last request that changed something.
    pub(crate) revision: i64,
    /// Reads below this revision are rejected, because their records may have been dropped.
    pub(crate) compact: i64,
    /// The next record that compaction scans; above `compact` when the scan is finished.
    pub(crate) scan: Revision,
    pub(crate) applied: Applied,
    /// The next extent that compaction may repack; [`Revision::END`] if none remains.
    pub(crate) sweep: Revision,
    /// Bytes of dropped records that still occupy their extents.
    pub(crate) dropped_bytes: u64,
    /// Bytes of the records that are not dropped, with their directory entries, before compression.
    pub(crate) history_bytes: u64,
    /// The part of `history_bytes` that compression saves.
    pub(crate) saved_bytes: u64,
    /// Whether any extent has a compressed value.
    pub(crate) compressed: bool,
    /// Counted only while `compressed` is set.
    pub(crate) recent: Recent,
    pub(crate) progress: Progress,
    /// Whether a long key was ever put.
    pub(crate) long_keys: bool,
    /// Whether a user or a role was ever stored.
    pub(crate) users: bool,
}

impl State {
    pub(crate) const NEW: State = State {
        revision: FIRST_REVISION,
        compact: NEVER_COMPACTED,
        scan: Revision { main: 0, sub: 0 },
        applied: Applied { index: 0, term: 0 },
        sweep: Revision::END,
        dropped_bytes: 0,
        history_bytes: 0,
        saved_bytes: 0,
        compressed: false,
        recent: Recent::NONE,
        progress: Progress::NONE,
        long_keys: false,
        users: false,
    };

    pub(crate) fn compaction_pending(&self) -> bool {
        self.scan_pending() || self.sweep != Revision::END
    }

    pub(crate) fn scan_pending(&self) -> bool {
        self.scan.main <= self.compact
    }

    /// Updates the total when the dropped bytes of the extent at `first` change from `before` to `after`. The inputs
    /// come from disk and may be inconsistent despite valid checksums. That is an error, and changes nothing.
    pub(crate) fn update_dropped_bytes(
        &mut self,
        first: Revision,
        before: u32,
        after: u32,
    ) -> Result<(), Error> {
        let sum = self.dropped_bytes.checked_sub(before.into()).and_then(|sum| sum.checked_add(after.into()));
        self.dropped_bytes = sum.ok_or_else(|| {
            let all = self.dropped_bytes;
            inconsistent(format_args!(
                "{before} bytes were dropped at {first:?}, but the state stores a total of {all}"
            ))
        })?;
        Ok(())
    }

    pub(crate) fn encode(&self) -> UserMeta {
        let mut meta: UserMeta = [0; _];
        let version = match (self.users, self.long_keys) {
            _ if self.compressed => VERSION_WITH_COMPRESSION,
            (true, _) => VERSION_WITH_USERS,
            (false, true) => VERSION_WITH_LONG_KEYS,
            (false, false) => VERSION,
        };
        meta[..4].copy_from_slice(&version.to_le_bytes());
        let words = [
            self.revision as u64,
            self.compact as u64,
            self.scan.main as u64,
            self.scan.sub as u64,
            self.applied.index,
            self.applied.term,
            self.sweep.main as u64,
            self.sweep.sub as u64,
            self.dropped_bytes,
            self.history_bytes,
            self.saved_bytes,
            if self.compressed { u64::from(self.long_keys) | u64::from(self.users) << 1 } else { 0 },
            self.recent.from.main as u64,
            self.recent.from.sub as u64,
            self.recent.bytes,
        ];
        let words = words.into_iter().chain(self.progress.encode());
        for (chunk, word) in meta[4..].chunks_exact_mut(8).zip(words) {
            chunk.copy_from_slice(&word.to_le_bytes());
        }
        meta
    }

    pub(crate) fn decode(meta: &UserMeta) -> Result<State, Error> {
        if meta.iter().all(|&byte| byte == 0) {
            return Ok(State::NEW);
        }
        let version = u32::from_le_bytes(meta[..4].try_into().expect("four bytes"));
        if version > VERSION_WITH_COMPRESSION {
            return Err(Error::NewerFormat { found: version, supported: VERSION_WITH_COMPRESSION });
        }
        if version < VERSION {
            return Err(Error::OlderFormat { found: version, supported: VERSION });
        }
        let mut words = meta[4..]
            .chunks_exact(8)
            .map(|word| u64::from_le_bytes(word.try_into().expect("chunks of eight bytes")));
        let mut word = || words.next().expect("the user meta holds more words than the state");
        let mut state = State {
            revision: word() as i64,
            compact: word() as i64,
            scan: Revision::new(word() as i64, word() as i64),
            applied: Applied { index: word(), term: word() },
            sweep: Revision::new(word() as i64, word() as i64),
            dropped_bytes: word(),
            history_bytes: word(),
            saved_bytes: word(),
            compressed: version == VERSION_WITH_COMPRESSION,
            long_keys: version >= VERSION_WITH_LONG_KEYS,
            users: version == VERSION_WITH_USERS,
            ..State::NEW
        };
        let flags = word();
        state.recent = Recent { from: Revision::new(word() as i64, word() as i64), bytes: word() };
        state.progress = Progress::decode([word(), word(), word(), word()])
            .ok_or_else(|| inconsistent(format_args!("the progress of compression is malformed")))?;
        if state.compressed {
            state.long_keys = flags & 1 != 0;
            state.users = flags & 2 != 0;
        }
        let valid = state.revision >= FIRST_REVISION
            && (NEVER_COMPACTED..=state.revision).contains(&state.compact)
            && state.scan >= Revision::new(0, 0)
            && state.recent.from >= Revision::new(0, 0)
            && state.sweep >= Revision::new(0, 0)
            && state.scan.main <= state.compact.saturating_add(1);
        if valid { Ok(state) } else { Err(inconsistent(format_args!("the store's state is {state:?}"))) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_inconsistent_dropped_bytes() {
        let first = Revision::new(7, 0);
        let mut state = State { dropped_bytes: 100, ..State::NEW };
        state.update_dropped_bytes(first, 60, 90).unwrap();
        assert_eq!(state.dropped_bytes, 130);
        state.update_dropped_bytes(first, 90, 0).unwrap();
        assert!(matches!(state.update_dropped_bytes(first, 41, 50), Err(Error::Inconsistent { .. })));
        assert_eq!(state.dropped_bytes, 40, "nothing changes");
        state.dropped_bytes = u64::MAX;
        assert!(matches!(state.update_dropped_bytes(first, 1, 2), Err(Error::Inconsistent { .. })));
    }

    #[test]
    fn round_trips_and_rejects_invalid_states() {
        assert_eq!(State::decode(&[0; _]).unwrap(), State::NEW);
        let state = State {
            revision: 900,
            compact: 450,
            scan: Revision::new(17, 3),
            applied: Applied { index: 5000, term: 7 },
            sweep: Revision::new(99, 1),
            dropped_bytes: 123_456,
            history_bytes: 654_321,
            ..State::NEW
        };
        assert_eq!(State::decode(&state.encode()).unwrap(), state);
        assert_eq!(state.encode()[0], 3, "releases without long keys can read it");
        let long = State { long_keys: true, ..state };
        assert_eq!(State::decode(&long.encode()).unwrap(), long);
        assert_eq!(long.encode()[0], 4, "releases without long keys reject it");
        let users = State { users: true, ..long };
        assert_eq!(State::decode(&users.encode()).unwrap(), users);
        assert_eq!(State { long_keys: false, ..users }.encode()[0], 5, "releases without users reject it");
        assert_eq!(State::decode(&State::NEW.encode()).unwrap(), State::NEW);
        assert!(State::decode(&State { compact: 901, ..state }.encode()).is_err());
        assert!(State::decode(&State { revision: 0, ..state }.encode()).is_err());
        for plain in [state, long, users] {
            let recent = Recent { from: Revision::new(451, 2), bytes: 8000 };
            let progress = Progress::decode([500, 1, 2, 9]).unwrap();
            let compressed = State { compressed: true, saved_bytes: 7, recent, progress, ..plain };
            assert_eq!(State::decode(&compressed.encode()).unwrap(), compressed);
            assert_eq!(compressed.encode()[0], 6, "releases without compression reject it");
        }
        let mut newer = state.encode();
        newer[0] = 7;
        assert!(matches!(State::decode(&newer), Err(Error::NewerFormat { found: 7, supported: 6 })));
        let mut older = state.encode();
        older[0] = 2;
        assert!(matches!(State::decode(&older), Err(Error::OlderFormat { found: 2, supported: 3 })));
    }
}
