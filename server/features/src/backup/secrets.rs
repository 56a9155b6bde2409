//! Finds the effects that hold secrets: users with their passwords, and keys with certain prefixes.

use std::ops::Range;

use engine::SystemBucket;

use crate::backup::catalog::Name;
use crate::backup::effects::{Effect, Entry};

/// The byte ranges of the secrets in the contents of the object at `path`, ascending and not adjacent.
pub(crate) fn find(path: &str, contents: &[u8], prefixes: &[Vec<u8>]) -> Vec<Range<usize>> {
    let mut secrets: Vec<Range<usize>> = Vec::new();
    // `end` is the offset of the end of `effects`.
    let mut search = |mut effects: &[u8], end: usize| {
        while !effects.is_empty() {
            base::threads::pace_item(0);
            let start = end - effects.len();
            let is_secret = match Effect::decode(&mut effects) {
                Some(Effect::Record(record)) => state::snapshot::is_secret_record(record.stored, prefixes),
                Some(Effect::System(bucket, ..)) => bucket == SystemBucket::AuthUsers,
                Some(Effect::Clear | Effect::Compact(_)) => false,
                None => {
                    effects = &[];
                    true
                }
            };
            if is_secret {
                let start = secrets.pop_if(|last| last.end == start).map_or(start, |last| last.start);
                secrets.push(start..end - effects.len());
            }
        }
    };
    match Name::parse(path) {
        Some(Name::Part { .. }) => search(contents, contents.len()),
        Some(Name::Log { .. }) => {
            let mut rest = contents;
            while let Some(entry) = Entry::decode(&mut rest) {
                search(entry.effects, contents.len() - rest.len());
            }
        }
        None => {}
    }
    secrets
}
