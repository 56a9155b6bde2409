//! Entry points to all parsers of backup data and settings, for fuzz tests.

use engine::{ChangeKind, Revision, SystemBucket};

use crate::backup::aws_profile;
use crate::backup::catalog::Name;
use crate::backup::effects::{Effect, Entry, Source};
use crate::backup::head::Head;
use crate::backup::location::Location;
use crate::backup::object::{self, Key};
use crate::backup::point::{Point, Time};

const KEY: [u8; 64] = [b'7'; 64];

/// Valid input for each parser. Objects lack their checksums, which would reject every mutation.
pub fn examples() -> Vec<Vec<u8>> {
    let point = Point { index: 9, term: 2, revision: 5, time: Time(1_769_868_300_000_001) };
    let (mut effects, mut entry) = (Vec::new(), Vec::new());
    Effect::change(Revision::new(5, 0), ChangeKind::Delete, b"\x0a\x01k").encode(&mut effects);
    Effect::System(SystemBucket::Lease, b"id", Some(b"lease")).encode(&mut effects);
    Effect::Compact(4).encode(&mut effects);
    Entry { point, source: Source::Live, effects: &effects }.encode(&mut entry);
    let stored = [None, Key::parse(&KEY)]
        .into_iter()
        .flat_map(|key| object::finish("name", &entry, &[], key.as_ref()));
    let mut all: Vec<Vec<u8>> = stored.map(|object| object[..object.len() - 32].to_vec()).collect();
    let names = [Name::Log { from: point, to: point }, Name::Part { at: point, number: 3, is_last: true }];
    all.extend(names.map(|name| name.path("history").into_bytes()));
    all.extend(["s3://bucket/a/b", "file:///a%20b", "2026-01-31T15:05:00,5+01:00"].map(Vec::from));
    all.push(b"[profile a]\nregion = b # c\ns3 =\n  endpoint_url = d\n".to_vec());
    all.extend([entry, KEY.to_vec()]);
    all
}

/// Passes the bytes to each parser.
///
/// # Panics
/// If a decoded effect encodes to different bytes.
pub fn feed(bytes: &[u8]) {
    for key in [None, Key::parse(&KEY)] {
        let _ = object::decode("name", bytes, key.as_ref());
    }
    let text = String::from_utf8_lossy(bytes);
    let _ = (Key::parse(bytes), Name::parse(&text), text.parse::<Location>(), text.parse::<Time>());
    let _ = (aws_profile::parse(&text), Head::is_name(&text));
    if let Some(Entry { point, effects, .. }) = Entry::decode(&mut &*bytes) {
        let (mut rest, mut again) = (effects, Vec::new());
        std::iter::from_fn(|| Effect::decode(&mut rest)).for_each(|effect| effect.encode(&mut again));
        assert!(effects.starts_with(&again), "{}", point.name());
    }
}
