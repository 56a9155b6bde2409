//! The library's named feeds: for each, a range of keys and the revision up to which its consumer needs no history.
//!
//! A feed is an entry of the bucket `meta`. Its changes are further fields of a log entry, after the request. So they are
//! atomic with any write, and take no revision. A server applies them when it replays a library's log, but its
//! compactions do not wait for a feed.

use bytes::Bytes;
use engine::{Contents, End, Error, KeyRange, Store, SystemBucket};
use prost::Message as _;

/// The field of a [`FeedChange`] in `InternalRaftRequest`. It is not etcd's.
pub(crate) const FIELD: u32 = 20100;
/// A feed's key is this, followed by its name.
const KEY_PREFIX: &[u8] = b"feed/";

/// A stored feed.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Feed {
    /// The consumer needs the changes after this revision. The feed has ended if that is below the oldest revision.
    #[prost(int64, tag = "1")]
    pub position: i64,
    #[prost(bytes = "bytes", tag = "2")]
    start: Bytes,
    /// Exclusive. It counts only if the range is neither unbounded nor a single key.
    #[prost(bytes = "bytes", tag = "3")]
    end: Bytes,
    #[prost(bool, tag = "4")]
    is_single_key: bool,
    #[prost(bool, tag = "5")]
    is_unbounded: bool,
}

impl Feed {
    /// The keys whose changes it delivers.
    pub fn range(&self) -> KeyRange {
        let end = match (self.is_single_key, self.is_unbounded) {
            (true, _) => End::Single,
            (false, true) => End::Unbounded,
            (false, false) => End::Before(self.end.clone()),
        };
        KeyRange { start: self.start.clone(), end }
    }

    /// The feed with this name, if it exists.
    pub fn get(contents: Contents<'_>, name: &str) -> Result<Option<Feed>, Error> {
        contents.system_get(SystemBucket::Meta, &key_of(name))?.map(Feed::parse).transpose()
    }

    /// All feeds, in the order of their names.
    pub fn all(contents: Contents<'_>) -> Result<Vec<(String, Feed)>, Error> {
        let mut feeds = Vec::new();
        contents.system_entries_with_prefix::<Error>(SystemBucket::Meta, KEY_PREFIX, |key, value| {
            feeds.push((String::from_utf8_lossy(&key[KEY_PREFIX.len()..]).into_owned(), Feed::parse(value)?));
            Ok(())
        })?;
        Ok(feeds)
    }

    fn parse(stored: &[u8]) -> Result<Feed, Error> {
        Feed::decode(stored).map_err(|error| Error::Inconsistent {
            file: "the database".into(),
            reason: format!("a feed is malformed: {error}"),
        })
    }
}

/// Creates, advances or removes a feed.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FeedChange {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    created: Option<Feed>,
    #[prost(int64, tag = "3")]
    position: i64,
    #[prost(bool, tag = "4")]
    is_removed: bool,
}

impl FeedChange {
    /// Creates a feed at the revision at which this is applied, unless it exists.
    pub fn create(name: &str, range: &KeyRange) -> FeedChange {
        let end = if let End::Before(end) = &range.end { end.clone() } else { Bytes::new() };
        let (is_single_key, is_unbounded) = (range.end == End::Single, range.end == End::Unbounded);
        let created =
            Some(Feed { position: 0, start: range.start.clone(), end, is_single_key, is_unbounded });
        FeedChange { name: name.to_owned(), created, ..FeedChange::default() }
    }

    /// Raises the position of a feed, if it exists. A late change cannot affect a new feed of that name, which begins
    /// at a later revision.
    pub fn advance(name: &str, position: i64) -> FeedChange {
        FeedChange { name: name.to_owned(), position, ..FeedChange::default() }
    }

    /// Removes a feed, if it exists.
    pub fn remove(name: &str) -> FeedChange {
        FeedChange { name: name.to_owned(), is_removed: true, ..FeedChange::default() }
    }

    /// The highest position among the advances of one write, or 0.
    pub fn highest_position(advances: &[FeedChange]) -> i64 {
        advances.iter().map(|advance| advance.position).max().unwrap_or(0)
    }

    /// Adds it to the advances of one write, which keep only the highest for each feed.
    pub fn add_to(self, advances: &mut Vec<FeedChange>) {
        match advances.iter_mut().find(|earlier| earlier.name == self.name) {
            Some(earlier) => earlier.position = earlier.position.max(self.position),
            None => advances.push(self),
        }
    }

    /// Adds it to an encoded entry of the log.
    pub fn append_to(&self, entry: &mut Vec<u8>) {
        prost::encoding::message::encode(FIELD, self, entry);
    }

    /// The changes that [`FeedChange::append_to`] has added to an entry.
    pub(crate) fn of_entry(entry: &[u8]) -> Vec<FeedChange> {
        let fields = api::fields(entry).filter(|(field, ..)| *field == FIELD);
        fields.filter_map(|(_, _, bytes)| FeedChange::decode(bytes?).ok()).collect()
    }

    /// Changes the store, without an entry of the log.
    pub fn apply(&self, store: &mut Store) -> Result<(), Error> {
        let key = key_of(&self.name);
        if key.len() > KEY_PREFIX.len() + MAX_NAME_BYTES {
            return Ok(());
        }
        if self.is_removed {
            return store.system_delete(SystemBucket::Meta, &key).map(drop);
        }
        let feed = match (Feed::get(store.contents(), &self.name)?, &self.created, self.position) {
            (None, Some(created), _) => Feed { position: store.revision(), ..created.clone() },
            (Some(feed), None, position) if position > feed.position => Feed { position, ..feed },
            _ => return Ok(()),
        };
        store.system_put(SystemBucket::Meta, &key, &feed.encode_to_vec())
    }
}

/// The longest name of a feed.
pub const MAX_NAME_BYTES: usize = 255;

fn key_of(name: &str) -> Vec<u8> {
    [KEY_PREFIX, name.as_bytes()].concat()
}

/// The keys of all feeds, in order, for the bucket `meta` of a snapshot.
pub(crate) fn snapshot_keys(contents: Contents<'_>) -> Result<Vec<Vec<u8>>, Error> {
    Ok(Feed::all(contents)?.iter().map(|(name, _)| key_of(name)).collect())
}

/// If a key of a snapshot's bucket `meta` is a feed's, stores that feed as ended. Its consumer may have processed changes
/// that the snapshot lacks, and without an entry it would silently get a new feed.
pub(crate) fn restore(store: &mut Store, key: &[u8]) -> Result<(), Error> {
    if key.strip_prefix(KEY_PREFIX).is_some_and(|name| name.len() <= MAX_NAME_BYTES) {
        store.system_put(SystemBucket::Meta, key, &Feed::default().encode_to_vec())?;
    }
    Ok(())
}
