//! The store's counters, which are stored in the meta page and so become durable with the data.
//!
//! | offset | bytes | |
//! |---|---|---|
//! | 0 | 4 | version |
//! | 4 | 8 | revision |
//! | 12 | 8 | compact revision |
//! | 20 | 8 + 8 | unused: the revision after the compact one, and 0 |
//! | 36 | 8 + 8 | applied index, and its term |
//! | 52 | 8 + 8 | unused: the highest main and sub revision |
//! | 68 | 8 | dropped bytes |
//! | 76 | 8 | history bytes |
//! | 84 | 8 | saved bytes |
//! | 92 | 8 | flags: 1 for long keys, 4 for compressed values; 2 is unused |
//! | 100 | 8 + 8 + 8 | recent records: main and sub revision of the first, and their bytes |
//! | 124 | 4 x 8 | progress of compression: main and sub revision, pass, minimum dictionary |
//! | 156 | 7 x 8 | sorted base: start of the history, the floor (2 x 8), last blind put, next run, bytes, saved bytes |
//! | 212 | 3 x 8 | pages of the longest key, least number of such keys, bytes of keys to copy |
//! | 236 | 8 | bytes of the records that were replaced before the first compaction |
//! | 244 | 8 + 4 | the compact revision of the last erasure, and since when a later one waits |
//!
//! Numbers are little endian, and the fields fill the user meta. A new store is all zero.
//!
//! The version is 7. Earlier ones have no base, and `base/upgrade.rs` gives them one when they are opened:
//!
//! | version | the store |
//! |---|---|
//! | 3 | has no long keys |
//! | 4, 5 | may have long keys |
//! | 6 | has compressed values, and the flags tell whether it may have long keys |
//!
//! They use the two unused fields for the progress of their compaction, whose rest is left to the sweep. The oldest have
//! zeros for the history bytes, which are then counted. Zeros also start compression from the beginning, and mean that
//! nothing is erased.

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

const VERSION: u32 = 7;
const OLDEST_VERSION: u32 = 3;
const VERSION_WITH_LONG_KEYS: u32 = 4;
const VERSION_WITH_COMPRESSION: u32 = 6;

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
const HAS_COMPRESSED_VALUES: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    /// Main revision of the last request that changed something.
    pub(crate) revision: i64,
    /// Reads below this revision are rejected, because their records may have been dropped.
    pub(crate) compact: i64,
    pub(crate) applied: Applied,
    /// Bytes of the records that an earlier release has dropped, and that still occupy their extents.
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
    pub(crate) base: BaseState,
    pub(crate) erased: Erased,
}

impl State {
    pub(crate) const NEW: State = State {
        revision: FIRST_REVISION,
        compact: NEVER_COMPACTED,
        applied: Applied { index: 0, term: 0 },
        dropped_bytes: 0,
        history_bytes: 0,
        saved_bytes: 0,
        compressed: false,
        recent: Recent::NONE,
        progress: Progress::NONE,
        long_keys: false,
        base: BaseState::EMPTY,
        erased: Erased { compact_revision: 0, waiting_since: 0 },
    };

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
        put_field(&mut meta, VERSION_AT, VERSION.to_le_bytes());
        put_word(&mut meta, REVISION_AT, self.revision as u64);
        put_word(&mut meta, COMPACT_AT, self.compact as u64);
        put_revision(&mut meta, SCAN_AT, Revision::new(self.compact.saturating_add(1), 0));
        put_word(&mut meta, APPLIED_INDEX_AT, self.applied.index);
        put_word(&mut meta, APPLIED_TERM_AT, self.applied.term);
        put_revision(&mut meta, REPACK_AT, Revision::END);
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
        let base = &self.base;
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
        meta
    }

    fn flags(&self) -> u64 {
        (if self.long_keys { HAS_LONG_KEYS } else { 0 })
            | if self.compressed { HAS_COMPRESSED_VALUES } else { 0 }
    }

    /// Whether [`State::decode`] returns a state that only [`Store::upgrade`](crate::Store::upgrade) completes.
    pub(crate) fn needs_upgrade(meta: &UserMeta) -> bool {
        (OLDEST_VERSION..VERSION).contains(&u32::from_le_bytes(field_at(meta, VERSION_AT)))
    }

    pub(crate) fn decode(meta: &UserMeta) -> Result<State, Error> {
        if meta.iter().all(|&byte| byte == 0) {
            return Ok(State::NEW);
        }
        let version = u32::from_le_bytes(field_at(meta, VERSION_AT));
        if version > VERSION {
            return Err(Error::NewerFormat { found: version, supported: VERSION });
        }
        if version < OLDEST_VERSION {
            return Err(Error::OlderFormat { found: version, supported: OLDEST_VERSION });
        }

        let progress_words = std::array::from_fn(|index| word_at(meta, PROGRESS_AT + index * WORD_BYTES));
        let Some(progress) = Progress::decode(progress_words) else {
            return Err(inconsistent(format_args!("the progress of compression is malformed")));
        };
        let flags = word_at(meta, FLAGS_AT);
        let has_flags = version >= VERSION_WITH_COMPRESSION;
        let compact = word_at(meta, COMPACT_AT) as i64;
        let (base, compressed) = if version == VERSION {
            (base_at(meta), flags & HAS_COMPRESSED_VALUES != 0)
        } else {
            (BaseState { history_from: compact.max(0), ..BaseState::EMPTY }, has_flags)
        };
        let state = State {
            revision: word_at(meta, REVISION_AT) as i64,
            compact,
            applied: Applied { index: word_at(meta, APPLIED_INDEX_AT), term: word_at(meta, APPLIED_TERM_AT) },
            dropped_bytes: word_at(meta, DROPPED_BYTES_AT),
            history_bytes: word_at(meta, HISTORY_BYTES_AT),
            saved_bytes: word_at(meta, SAVED_BYTES_AT),
            compressed,
            recent: Recent { from: revision_at(meta, RECENT_FROM_AT), bytes: word_at(meta, RECENT_BYTES_AT) },
            progress,
            long_keys: if has_flags { flags & HAS_LONG_KEYS != 0 } else { version >= VERSION_WITH_LONG_KEYS },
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
        let base = &self.base;
        self.revision >= FIRST_REVISION
            && (NEVER_COMPACTED..=self.revision).contains(&self.compact)
            && self.recent.from >= Revision::new(0, 0)
            && (self.compact.max(0)..=self.compact.saturating_add(1)).contains(&base.history_from)
            && base.floor.main >= 0
            && base.floor.sub >= 0
            && base.floor <= base.limit()
    }
}

fn base_at(meta: &UserMeta) -> BaseState {
    BaseState {
        history_from: word_at(meta, HISTORY_FROM_AT) as i64,
        floor: revision_at(meta, FLOOR_AT),
        last_blind_put: word_at(meta, LAST_BLIND_PUT_AT) as i64,
        next_run: word_at(meta, NEXT_RUN_AT),
        longest_keys: LongestKeys::new(word_at(meta, LONGEST_KEY_PAGES_AT), word_at(meta, LONGEST_KEYS_AT)),
        copied_key_bytes: word_at(meta, COPIED_KEY_BYTES_AT),
        replaced_bytes: word_at(meta, REPLACED_BYTES_AT),
        data_bytes: word_at(meta, BASE_BYTES_AT),
        saved_bytes: word_at(meta, BASE_SAVED_BYTES_AT),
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

    fn meta_of(version: u32, words: &[u64]) -> UserMeta {
        let mut bytes = version.to_le_bytes().to_vec();
        bytes.extend(words.iter().flat_map(|word| word.to_le_bytes()));
        bytes.resize(size_of::<UserMeta>(), 0);
        bytes.try_into().unwrap()
    }

    fn example() -> State {
        State {
            revision: 900,
            compact: 450,
            applied: Applied { index: 5000, term: 7 },
            dropped_bytes: 11,
            history_bytes: 12,
            saved_bytes: 13,
            compressed: true,
            recent: Recent { from: Revision::new(451, 6), bytes: 14 },
            progress: Progress::decode([500, 8, 1, 9]).unwrap(),
            long_keys: true,
            base: BaseState {
                history_from: 450,
                floor: Revision::new(300, 2),
                last_blind_put: 15,
                next_run: 16,
                data_bytes: 17,
                saved_bytes: 18,
                longest_keys: LongestKeys::new(19, 20),
                copied_key_bytes: 21,
                replaced_bytes: 22,
            },
            erased: Erased { compact_revision: 23, waiting_since: 0 },
        }
    }

    #[test]
    fn matches_the_documented_layout() {
        let Revision { main, sub } = Revision::END;
        let young =
            [900, 450, 451, 0, 5000, 7, main as u64, sub as u64, 11, 12, 13, 5, 451, 6, 14, 500, 8, 1, 9];
        let base = [450, 300, 2, 15, 16, 17, 18, 19, 20, 21, 22];
        assert_eq!(example().encode(), meta_of(7, &[&young[..], &base, &[23]].concat()));
    }

    #[test]
    fn an_earlier_version_has_an_empty_base_at_its_compact_revision() {
        for (version, flags, long_keys) in
            [(3, 0, false), (4, 0, true), (5, 0, true), (6, 2, false), (6, 1, true)]
        {
            let meta = meta_of(version, &[900, 450, 17, 4, 5000, 7, 99, 5, 11, 12, 0, flags]);
            let expected = State {
                revision: 900,
                compact: 450,
                applied: Applied { index: 5000, term: 7 },
                dropped_bytes: 11,
                history_bytes: 12,
                compressed: version == 6,
                long_keys,
                base: BaseState { history_from: 450, ..BaseState::EMPTY },
                ..State::NEW
            };
            assert_eq!(State::decode(&meta).unwrap(), expected);
            assert!(State::needs_upgrade(&meta) && !State::needs_upgrade(&expected.encode()));
        }
    }

    #[test]
    fn round_trips_and_rejects_invalid_states() {
        assert_eq!(State::decode(&[0; _]).unwrap(), State::NEW);
        let state = example();
        for valid in
            [State::NEW, state, State { long_keys: false, ..state }, State { compressed: false, ..state }]
        {
            assert_eq!(State::decode(&valid.encode()).unwrap(), valid);
        }
        assert!(State::decode(&State { compact: 901, ..state }.encode()).is_err());
        assert!(State::decode(&State { revision: 0, ..state }.encode()).is_err());
        let mut newer = state.encode();
        newer[0] = 8;
        assert!(matches!(State::decode(&newer), Err(Error::NewerFormat { found: 8, supported: 7 })));
        let mut older = state.encode();
        older[0] = 2;
        assert!(matches!(State::decode(&older), Err(Error::OlderFormat { found: 2, supported: 3 })));
    }
}
