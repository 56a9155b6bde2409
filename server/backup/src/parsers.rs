//! All that reads bytes of a backup or of its settings, for tests that make some up.

use engine::{ChangeKind, Revision, SystemBucket};

use crate::catalog::Name;
use crate::effects::{Effect, Entry, Source};
use crate::{Key, Location, Mark, Time, piece};

const KEY: [u8; 64] = [b'7'; 64];

/// Good input for each parser. Pieces lack their checksums, which would stop all that is changed.
pub fn examples() -> Vec<Vec<u8>> {
    let mark = Mark { index: 9, term: 2, revision: 5, time: Time(1_769_868_300_000_001) };
    let (mut effects, mut entry) = (Vec::new(), Vec::new());
    Effect::change(Revision::new(5, 0), ChangeKind::Delete, b"\x0a\x01k").encode(&mut effects);
    Effect::System(SystemBucket::Lease, b"id", Some(b"lease")).encode(&mut effects);
    Effect::Compact(4).encode(&mut effects);
    Entry { mark, source: Source::Live, effects: &effects }.encode(&mut entry);
    let sealed =
        [None, Key::parse(&KEY)].into_iter().flat_map(|key| piece::seal("name", &entry, key.as_ref()));
    let mut all: Vec<Vec<u8>> = sealed.map(|piece| piece[..piece.len() - 32].to_vec()).collect();
    let names = [Name::Log { from: mark, to: mark }, Name::Part { at: mark, number: 3, is_last: true }];
    all.extend(names.map(|name| name.below("history").into_bytes()));
    all.extend(["s3://bucket/a/b", "file:///a%20b", "2026-01-31T15:05:00,5+01:00"].map(Vec::from));
    all.extend([entry, KEY.to_vec()]);
    all
}

/// Gives the bytes to each parser.
///
/// # Panics
/// If an effect that was read is written differently.
pub fn feed(bytes: &[u8]) {
    for key in [None, Key::parse(&KEY)] {
        let _ = piece::unwrap("name", bytes, key.as_ref());
    }
    let text = String::from_utf8_lossy(bytes);
    let _ = (Key::parse(bytes), Name::parse(&text), text.parse::<Location>(), text.parse::<Time>());
    if let Some(Entry { mark, effects, .. }) = Entry::take(&mut &*bytes) {
        let (mut rest, mut again) = (effects, Vec::new());
        std::iter::from_fn(|| Effect::take(&mut rest)).for_each(|effect| effect.encode(&mut again));
        assert!(effects.starts_with(&again), "{}", mark.name());
    }
}
