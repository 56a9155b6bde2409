//! All members have the same data, during the run and at its end.

use std::collections::BTreeMap;

use super::store::Store;
use super::{CheckResult, require};
use crate::history::{History, KeyRange};

pub(super) fn check(history: &History, store: &Store<'_>) -> CheckResult {
    let mut firsts = BTreeMap::new();
    for hash in &history.hashes {
        let first = firsts.entry((hash.compacted, hash.revision)).or_insert(hash);
        require!(first.hash == hash.hash, Equal, "m{} has {} against {first:?}", hash.member, hash.hash);
    }
    let expected: Vec<_> = store.range(&KeyRange::ALL, store.newest()).collect();
    for (member, held) in &history.contents {
        for at in 0..held.len().max(expected.len()) {
            let (held, expected) = (held.get(at), expected.get(at).copied());
            require!(held == expected, Equal, "m{member} ends with {held:?} instead of {expected:?}");
        }
    }
    Ok(())
}
