//! The store's counters, which are stored in the meta page and so become durable with the data.
//!
//! | offset | bytes | |
//! |---|---|---|
//! | 0 | 4 | version |
//! | 4 | 8 | revision |
//! | 12 | 8 | compact revision |
//! | 20 | 8 + 8 | position of the compaction's scan: main and sub revision |
//! | 36 | 8 + 8 | applied index, and its term |
//! | 52 | 8 + 8 | position of the compaction's repacking: main and sub revision |
//! | 68 | 8 | dropped bytes |
//! | 76 | 8 | history bytes |
//! | 84 | 8 | saved bytes |
//! | 92 | 8 | flags: 1 for long keys, 2 for users, 4 for compressed values |
//! | 100 | 8 + 8 + 8 | recent records: main and sub revision of the first, and their bytes |
//! | 124 | 4 x 8 | progress of compression: main and sub revision, pass, minimum dictionary |
//! | 156 | 7 x 8 | sorted base: start of the history, the floor (2 x 8), last blind put, next run, bytes, saved bytes |
//! | 212 | 3 x 8 | with a base: pages of the longest key, least number of such keys, bytes of keys to copy |
//! | 236 | 8 | with a base: bytes of the records that were replaced before the first compaction |
//! | 244 | 8 + 4 | the compact revision of the last erasure, and since when a later one waits |
//!
//! Numbers are little endian, and the fields fill the user meta. A new store is all zero.
//!
//! The version is the lowest that keeps older releases from misreading the store:
//!
//! - It is 3 at first.
//! - It is 4 after the first long key, because older releases would treat labels (`long_keys.rs`) as keys.
//! - It is 5 after the first user or role, because older releases would not enforce authentication.
//! - It is 6 while any value is compressed. Only then are the saved bytes, the flags and the recent records used.
//! - It is 7 in a store with a sorted base.
//!
//! Older releases write zero for the history bytes, which are then counted when the store is opened. They also ignore
//! the progress and write zeros, which start compression from the beginning. Zeros also mean that nothing is erased.

use crate::btree::UserMeta;
use crate::error::Error;
use crate::mvcc::Revision;
use crate::mvcc::base::BaseState;
use crate::mvcc::compression::Progress;
use crate::mvcc::inconsistencies::inconsistent;
use crate::mvcc::read::data_bytes::Recent;
use crate::mvcc::reserve::LongestKeys;

/// How far the log has been applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Applied {
    /// Index of the last applied entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
}

/// How far compacted values have left the member's files. The engine only stores this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Erased {
    /// The compact revision at the start of the last complete erasure, or 0.
    pub compact_revision: i64,
    /// The Unix time in seconds since which a later compaction waits, or 0.
    pub waiting_since: u32,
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
/// The store has a sorted base, and the flags tell the rest.
const VERSION_WITH_BASE: u32 = 7;

/// Every field between the version and the last one consists of words of this size.
const WORD_BYTES: usize = size_of::<u64>();

// The offsets of the fields.
const VERSION_AT: usize = 0;
const REVISION_AT: usize = 4;
const COMPACT_AT: usize = 12;
const SCAN_AT: usize = 20;
const APPLIED_INDEX_AT: usize = 36;
const APPLIED_TERM_AT: usize = 44;
const REPACK_AT: usize = 52;
const DROPPED_BYTES_AT: usize = 68;
const HISTORY_BYTES_AT: usize = 76;
const SAVED_BYTES_AT: usize = 84;
const FLAGS_AT: usize = 92;
const RECENT_FROM_AT: usize = 100;
const RECENT_BYTES_AT: usize = 116;
const PROGRESS_AT: usize = 124;
const HISTORY_FROM_AT: usize = 156;
const FLOOR_AT: usize = 164;
const LAST_BLIND_PUT_AT: usize = 180;
const NEXT_RUN_AT: usize = 188;
const BASE_BYTES_AT: usize = 196;
const BASE_SAVED_BYTES_AT: usize = 204;
const LONGEST_KEY_PAGES_AT: usize = 212;
const LONGEST_KEYS_AT: usize = 220;
const COPIED_KEY_BYTES_AT: usize = 228;
const REPLACED_BYTES_AT: usize = 236;
const ERASED_REVISION_AT: usize = 244;
const WAITING_SINCE_AT: usize = 252;

// The bits of the flags.
const HAS_LONG_KEYS: u64 = 1;
const HAS_USERS: u64 = 2;
const HAS_COMPRESSED_VALUES: u64 = 4;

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
    pub(crate) repack: Revision,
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
    /// With a base, compaction neither scans nor repacks.
    pub(crate) base: Option<BaseState>,
    pub(crate) erased: Erased,
}

impl State {
    pub(crate) const NEW: State = State {
        revision: FIRST_REVISION,
        compact: NEVER_COMPACTED,
        scan: Revision { main: 0, sub: 0 },
        applied: Applied { index: 0, term: 0 },
        repack: Revision::END,
        dropped_bytes: 0,
        history_bytes: 0,
        saved_bytes: 0,
        compressed: false,
        recent: Recent::NONE,
        progress: Progress::NONE,
        long_keys: false,
        users: false,
        base: None,
        erased: Erased { compact_revision: 0, waiting_since: 0 },
    };

    pub(crate) fn compaction_pending(&self) -> bool {
        self.scan_pending() || self.repack != Revision::END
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
        let all = self.dropped_bytes;
        let others = all.checked_sub(before.into());
        let Some(sum) = others.and_then(|others| others.checked_add(after.into())) else {
            return Err(inconsistent(format_args!(
                "{before} bytes were dropped at {first:?}, but the state stores a total of {all}"
            )));
        };
        self.dropped_bytes = sum;
        Ok(())
    }

    pub(crate) fn encode(&self) -> UserMeta {
        let mut meta: UserMeta = [0; _];
        put_field(&mut meta, VERSION_AT, self.version().to_le_bytes());
        put_word(&mut meta, REVISION_AT, self.revision as u64);
        put_word(&mut meta, COMPACT_AT, self.compact as u64);
        put_revision(&mut meta, SCAN_AT, self.scan);
        put_word(&mut meta, APPLIED_INDEX_AT, self.applied.index);
        put_word(&mut meta, APPLIED_TERM_AT, self.applied.term);
        put_revision(&mut meta, REPACK_AT, self.repack);
        put_word(&mut meta, DROPPED_BYTES_AT, self.dropped_bytes);
        put_word(&mut meta, HISTORY_BYTES_AT, self.history_bytes);
        put_word(&mut meta, SAVED_BYTES_AT, self.saved_bytes);
        put_word(&mut meta, FLAGS_AT, self.flags());
        put_revision(&mut meta, RECENT_FROM_AT, self.recent.from);
        put_word(&mut meta, RECENT_BYTES_AT, self.recent.bytes);
        for (index, word) in self.progress.encode().into_iter().enumerate() {
            put_word(&mut meta, PROGRESS_AT + index * WORD_BYTES, word);
        }
        put_word(&mut meta, ERASED_REVISION_AT, self.erased.compact_revision as u64);
        put_field(&mut meta, WAITING_SINCE_AT, self.erased.waiting_since.to_le_bytes());
        if let Some(base) = &self.base {
            put_word(&mut meta, HISTORY_FROM_AT, base.history_from as u64);
            put_revision(&mut meta, FLOOR_AT, base.floor);
            put_word(&mut meta, LAST_BLIND_PUT_AT, base.last_blind_put as u64);
            put_word(&mut meta, NEXT_RUN_AT, base.next_run);
            put_word(&mut meta, LONGEST_KEY_PAGES_AT, base.longest_keys.pages);
            put_word(&mut meta, LONGEST_KEYS_AT, base.longest_keys.count);
            put_word(&mut meta, COPIED_KEY_BYTES_AT, base.copied_key_bytes);
            put_word(&mut meta, REPLACED_BYTES_AT, base.replaced_bytes);
            put_word(&mut meta, BASE_BYTES_AT, base.data_bytes);
            put_word(&mut meta, BASE_SAVED_BYTES_AT, base.saved_bytes);
        }
        meta
    }

    fn version(&self) -> u32 {
        if self.base.is_some() {
            VERSION_WITH_BASE
        } else if self.compressed {
            VERSION_WITH_COMPRESSION
        } else if self.users {
            VERSION_WITH_USERS
        } else if self.long_keys {
            VERSION_WITH_LONG_KEYS
        } else {
            VERSION
        }
    }

    /// Versions 6 and 7 do not tell whether the store has long keys or users, so the flags do.
    fn flags(&self) -> u64 {
        let has_flags = self.version() >= VERSION_WITH_COMPRESSION;
        let mut flags = 0;
        if self.base.is_some() && self.compressed {
            flags |= HAS_COMPRESSED_VALUES;
        }
        if has_flags && self.long_keys {
            flags |= HAS_LONG_KEYS;
        }
        if has_flags && self.users {
            flags |= HAS_USERS;
        }
        flags
    }

    pub(crate) fn decode(meta: &UserMeta) -> Result<State, Error> {
        if meta.iter().all(|&byte| byte == 0) {
            return Ok(State::NEW);
        }
        let version = u32::from_le_bytes(field_at(meta, VERSION_AT));
        if version > VERSION_WITH_BASE {
            return Err(Error::NewerFormat { found: version, supported: VERSION_WITH_BASE });
        }
        if version < VERSION {
            return Err(Error::OlderFormat { found: version, supported: VERSION });
        }

        let progress_words = std::array::from_fn(|index| word_at(meta, PROGRESS_AT + index * WORD_BYTES));
        let Some(progress) = Progress::decode(progress_words) else {
            return Err(inconsistent(format_args!("the progress of compression is malformed")));
        };
        let flags = word_at(meta, FLAGS_AT);
        let has_flags = version >= VERSION_WITH_COMPRESSION;
        let base = (version == VERSION_WITH_BASE).then(|| BaseState {
            history_from: word_at(meta, HISTORY_FROM_AT) as i64,
            floor: revision_at(meta, FLOOR_AT),
            last_blind_put: word_at(meta, LAST_BLIND_PUT_AT) as i64,
            next_run: word_at(meta, NEXT_RUN_AT),
            longest_keys: LongestKeys::new(
                word_at(meta, LONGEST_KEY_PAGES_AT),
                word_at(meta, LONGEST_KEYS_AT),
            ),
            copied_key_bytes: word_at(meta, COPIED_KEY_BYTES_AT),
            replaced_bytes: word_at(meta, REPLACED_BYTES_AT),
            data_bytes: word_at(meta, BASE_BYTES_AT),
            saved_bytes: word_at(meta, BASE_SAVED_BYTES_AT),
        });
        let compressed = if base.is_some() { flags & HAS_COMPRESSED_VALUES != 0 } else { has_flags };
        let state = State {
            revision: word_at(meta, REVISION_AT) as i64,
            compact: word_at(meta, COMPACT_AT) as i64,
            scan: revision_at(meta, SCAN_AT),
            applied: Applied { index: word_at(meta, APPLIED_INDEX_AT), term: word_at(meta, APPLIED_TERM_AT) },
            repack: revision_at(meta, REPACK_AT),
            dropped_bytes: word_at(meta, DROPPED_BYTES_AT),
            history_bytes: word_at(meta, HISTORY_BYTES_AT),
            saved_bytes: word_at(meta, SAVED_BYTES_AT),
            compressed,
            recent: Recent { from: revision_at(meta, RECENT_FROM_AT), bytes: word_at(meta, RECENT_BYTES_AT) },
            progress,
            long_keys: if has_flags { flags & HAS_LONG_KEYS != 0 } else { version >= VERSION_WITH_LONG_KEYS },
            users: if has_flags { flags & HAS_USERS != 0 } else { version == VERSION_WITH_USERS },
            base,
            erased: Erased {
                compact_revision: word_at(meta, ERASED_REVISION_AT) as i64,
                waiting_since: u32::from_le_bytes(field_at(meta, WAITING_SINCE_AT)),
            },
        };

        if !state.has_valid_revisions() {
            return Err(inconsistent(format_args!("the store's state is {state:?}")));
        }
        Ok(state)
    }

    fn has_valid_revisions(&self) -> bool {
        let lowest = Revision::new(0, 0);
        self.revision >= FIRST_REVISION
            && (NEVER_COMPACTED..=self.revision).contains(&self.compact)
            && self.scan >= lowest
            && self.recent.from >= lowest
            && self.repack >= lowest
            && self.scan.main <= self.compact.saturating_add(1)
            && self.base.is_none_or(|base| {
                let starts = self.compact.max(0)..=self.compact.saturating_add(1);
                starts.contains(&base.history_from)
                    && base.floor.main >= 0
                    && base.floor.sub >= 0
                    && base.floor <= base.limit()
            })
    }
}

#[inline(always)]
fn put_field<const N: usize>(meta: &mut UserMeta, at: usize, field: [u8; N]) {
    meta[at..at + N].copy_from_slice(&field);
}

#[inline(always)]
fn put_word(meta: &mut UserMeta, at: usize, word: u64) {
    put_field(meta, at, word.to_le_bytes());
}

#[inline(always)]
fn put_revision(meta: &mut UserMeta, at: usize, revision: Revision) {
    put_word(meta, at, revision.main as u64);
    put_word(meta, at + WORD_BYTES, revision.sub as u64);
}

fn field_at<const N: usize>(meta: &UserMeta, at: usize) -> [u8; N] {
    *meta[at..].first_chunk().expect("the user meta is longer than the state")
}

fn word_at(meta: &UserMeta, at: usize) -> u64 {
    u64::from_le_bytes(field_at(meta, at))
}

fn revision_at(meta: &UserMeta, at: usize) -> Revision {
    let main = word_at(meta, at) as i64;
    let sub = word_at(meta, at + WORD_BYTES) as i64;
    Revision::new(main, sub)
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
    fn matches_the_documented_layout() {
        let state = State {
            revision: 900,
            compact: 450,
            scan: Revision::new(17, 4),
            applied: Applied { index: 5000, term: 7 },
            repack: Revision::new(99, 5),
            dropped_bytes: 11,
            history_bytes: 12,
            saved_bytes: 13,
            compressed: true,
            recent: Recent { from: Revision::new(451, 6), bytes: 14 },
            progress: Progress::decode([500, 8, 1, 9]).unwrap(),
            long_keys: false,
            users: true,
            ..State::NEW
        };
        let mut expected = 6_u32.to_le_bytes().to_vec();
        for word in [900_u64, 450, 17, 4, 5000, 7, 99, 5, 11, 12, 13, 2, 451, 6, 14, 500, 8, 1, 9] {
            expected.extend(word.to_le_bytes());
        }
        expected.resize(size_of::<UserMeta>(), 0);
        assert_eq!(state.encode()[..], expected);
    }

    #[test]
    fn round_trips_and_rejects_invalid_states() {
        assert_eq!(State::decode(&[0; _]).unwrap(), State::NEW);
        let state = State {
            revision: 900,
            compact: 450,
            scan: Revision::new(17, 3),
            applied: Applied { index: 5000, term: 7 },
            repack: Revision::new(99, 1),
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
        newer[0] = 8;
        assert!(matches!(State::decode(&newer), Err(Error::NewerFormat { found: 8, supported: 7 })));
        let mut older = state.encode();
        older[0] = 2;
        assert!(matches!(State::decode(&older), Err(Error::OlderFormat { found: 2, supported: 3 })));
    }
}
