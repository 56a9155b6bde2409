//! One feed, which is acknowledged alone or in transactions, and opened again.

use graven::{Error, Feed, Store};
use rand::RngExt as _;

use super::Test;
use super::naive::{Range, Record};

pub(super) const NAME: &str = "feed";

/// A feed that the store has.
pub(super) struct StoredFeed {
    range: Range,
    pub(super) acknowledged: i64,
    /// Its handle, and the revision up to which that has received the events.
    pub(super) open: Option<(Feed, i64)>,
}

impl Test<'_> {
    pub(super) fn use_feed(&mut self, store: &Store) {
        if self.feed.is_none() {
            let range = Range::Prefix([&b""[..], b"k", b"\0"][self.inputs.0.random_range(0..3)].into());
            self.feed = Some(StoredFeed { range, acknowledged: self.model.revision(), open: None });
        }
        let reopens = self.inputs.0.random();
        let revisions = self.inputs.0.random_range(0..20);
        match self.receive_from_feed(store, reopens, revisions) {
            Ok(()) => {}
            Err(Error::Compacted { .. }) if self.history.max_held_bytes.is_some() => {
                return self.remove_feed(store);
            }
            Err(error) => panic!("{error}"),
        }

        let feed = self.feed.as_mut().unwrap();
        let (handle, received) = feed.open.as_ref().unwrap();
        match self.inputs.0.random_range(0..6) {
            0 => self.remove_feed(store),
            1 | 2 => {
                handle.acknowledge(*received).unwrap();
                feed.acknowledged = *received;
            }
            _ => {}
        }
    }

    fn receive_from_feed(&mut self, store: &Store, reopens: bool, revisions: usize) -> graven::Result<()> {
        let feed = self.feed.as_mut().unwrap();
        if reopens || feed.open.is_none() {
            // Only one handle has the name at a time.
            feed.open = None;
            feed.open = Some((store.feed(NAME, feed.range.real())?, feed.acknowledged));
        }
        let (handle, received) = feed.open.as_mut().unwrap();
        for _ in 0..revisions {
            let found = handle.try_recv()?.map(|mut events| {
                events.sort_by(|one, other| one.key().cmp(other.key()));
                let changes =
                    events.iter().map(|event| (event.key().to_vec(), event.entry().map(Record::of)));
                (events[0].revision(), Vec::from_iter(changes))
            });
            let expected = self.model.next_changes(&feed.range, *received).map(|(revision, changes)| {
                (revision, Vec::from_iter(changes.into_iter().map(|(key, _, new)| (key, new))))
            });
            assert!(found == expected, "the feed has other events after {received}");
            let Some((revision, _)) = found else { break };
            *received = revision;
        }
        Ok(())
    }

    pub(super) fn remove_feed(&mut self, store: &Store) {
        let existed = self.feed.take().is_some();
        assert_eq!(store.remove_feed(NAME), Ok(existed));
    }

    /// Whether a compaction at `revision` would discard an event that is not acknowledged.
    pub(super) fn is_held_by_feed(&self, revision: i64) -> bool {
        let next =
            self.feed.as_ref().and_then(|feed| self.model.next_changes(&feed.range, feed.acknowledged));
        next.is_some_and(|(first, _)| first <= revision)
    }
}
