//! Keys that a read has found, borrowed from a view: with their values, or with a record that is read on demand.

use std::borrow::Cow;
use std::iter::FusedIterator;

use super::contents::Contents;
use super::key_state::Stored;
use crate::error::Error;
use crate::mvcc::compression::LastDictionary;
use crate::mvcc::inconsistencies::inconsistent;
use crate::mvcc::layout::record::{self, Event};
use crate::mvcc::{Head, Range, StoredRecord};

/// A key at a revision. The key is borrowed from the caller or the iterator, and the record from the view.
#[derive(Clone, Copy)]
pub struct Item<'k, 'v> {
    /// The key.
    pub key: &'k [u8],
    /// The key's revisions, version and lease.
    pub head: Head,
    contents: Contents<'v>,
    stored: Stored<'v>,
}

impl<'k, 'v> Item<'k, 'v> {
    #[inline]
    pub(crate) fn new(key: &'k [u8], head: Head, contents: Contents<'v>, stored: Stored<'v>) -> Item<'k, 'v> {
        Item { key, head, contents, stored }
    }

    /// The encoded `mvccpb.KeyValue`. If its value is compressed, the view keeps a copy: see
    /// [`View`](crate::View).
    #[inline]
    pub fn record(&self) -> Result<&'v [u8], Error> {
        match self.stored {
            Stored::Event(event, _) => Ok(event),
            _ => self.contents.retain_record(self.stored_record()?),
        }
    }

    /// Like [`Item::record`], but a compressed value is decompressed into `buffer`.
    #[inline]
    pub fn read_record<'b>(&self, buffer: &'b mut Vec<u8>) -> Result<&'b [u8], Error>
    where
        'v: 'b,
    {
        match self.stored {
            Stored::Event(event, _) => Ok(event),
            Stored::Renumbered(_) | Stored::Kept => {
                let event = self.event()?.bytes;
                self.contents.read_renumbered(self.as_stored(event), &self.head, buffer)
            }
            _ => self.contents.read_record(self.stored_record()?, buffer),
        }
    }

    /// Like [`Item::key_value`], but a compressed value is decompressed into `buffer`.
    #[inline]
    pub fn read_key_value<'b>(&self, buffer: &'b mut Vec<u8>) -> Result<KeyValueRef<'b>, Error>
    where
        'v: 'b,
    {
        let mut event = self.event()?;
        if event.is_compressed {
            let plain = self.contents.read_record(self.as_stored(event.bytes), buffer)?;
            event = self.parse(plain)?;
        }
        Ok(KeyValueRef { key: event.key, value: Cow::Borrowed(event.value), head: self.head })
    }

    /// The record, without decompressing it. That of a blind put is a copy, which the view keeps.
    #[inline]
    pub fn stored_record(&self) -> Result<StoredRecord<'v>, Error> {
        let event = match self.stored {
            Stored::Event(event, _) | Stored::Compressed(event) => event,
            Stored::At(location) => self.contents.event(self.key, &self.head, location)?.bytes,
            Stored::Renumbered(_) | Stored::Kept => {
                self.contents.retain_renumbered(self.as_stored(self.event()?.bytes), &self.head)?
            }
        };
        Ok(self.as_stored(event))
    }

    /// The length of the value, without decompressing it.
    pub fn value_len(&self) -> Result<usize, Error> {
        let event = self.event()?;
        let len_if_compressed = self.as_stored(event.bytes).compressed_value_len()?;
        Ok(len_if_compressed.unwrap_or(event.value.len()))
    }

    #[inline]
    fn as_stored(&self, event: &'v [u8]) -> StoredRecord<'v> {
        StoredRecord { revision: self.head.revision(), event }
    }

    #[inline]
    fn event(&self) -> Result<Event<'v>, Error> {
        match self.stored {
            Stored::Event(bytes, value) if let Some(key) = record::key_of(bytes) => {
                Ok(Event { bytes, key, value, is_compressed: false })
            }
            Stored::At(location) => self.contents.event(self.key, &self.head, location),
            Stored::Event(event, _) | Stored::Compressed(event) | Stored::Renumbered(event) => {
                self.parse(event)
            }
            Stored::Kept => self.parse(self.contents.record(self.head.revision())?.event()),
        }
    }

    #[inline]
    fn parse<'b>(&self, event: &'b [u8]) -> Result<Event<'b>, Error> {
        let revision = self.head.modified;
        match Event::parse(event, revision) {
            Some(event) if event.key == self.key => Ok(event),
            _ => Err(inconsistent(format_args!("the record of revision {revision} is malformed"))),
        }
    }

    /// The value. If it is compressed, the view keeps a copy: see [`View`](crate::View).
    pub fn value(&self) -> Result<&'v [u8], Error> {
        let event = self.event()?;
        if !event.is_compressed {
            return Ok(event.value);
        }
        Ok(self.parse(self.contents.retain_record(self.as_stored(event.bytes))?)?.value)
    }

    /// The key and the value. The view keeps no copy of a compressed value.
    #[inline]
    pub fn key_value(&self) -> Result<KeyValueRef<'v>, Error> {
        self.contents.key_value_of(self.event()?, self.head, &mut LastDictionary::default())
    }

    /// A copy of the value, to be stored again. The stored value is verified after the copy is made, and compared with
    /// it.
    pub fn copy_value(&self) -> Result<Vec<u8>, Error> {
        let mut buffer = Vec::new();
        let copy = self.read_key_value(&mut buffer)?.value.to_vec();
        let revision = self.head.modified;
        match self.contents.verifying().get_for_value(self.key, revision)? {
            Some(stored) if stored.read_key_value(&mut buffer)?.value == copy => Ok(copy),
            _ => Err(inconsistent(format_args!(
                "the record of revision {revision} changed while it was copied"
            ))),
        }
    }
}

impl<'v> Contents<'v> {
    #[inline]
    pub(super) fn key_value_of(
        &self,
        event: Event<'v>,
        head: Head,
        last: &mut LastDictionary<'v>,
    ) -> Result<KeyValueRef<'v>, Error> {
        let value = if event.is_compressed {
            let record = StoredRecord { revision: head.revision(), event: event.bytes };
            Cow::Owned(self.decompress_value(record, last)?)
        } else {
            Cow::Borrowed(event.value)
        };
        Ok(KeyValueRef { key: event.key, value, head })
    }
}

/// A key and its value at a revision. Both may live as long as the view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValueRef<'v> {
    /// The key.
    pub key: &'v [u8],
    /// The value. It is owned if it was decompressed.
    pub value: Cow<'v, [u8]>,
    /// The key's revisions, version and lease.
    pub head: Head,
}

/// An iterator over the keys and values of a [`Range`]. It ends after an error.
pub struct KeyValues<'v> {
    range: Range<'v>,
    is_finished: bool,
}

impl<'v> Range<'v> {
    /// The remaining keys with their values, as a standard iterator.
    #[inline]
    pub fn key_values(self) -> KeyValues<'v> {
        KeyValues { range: self, is_finished: false }
    }
}

impl<'v> Iterator for KeyValues<'v> {
    type Item = Result<KeyValueRef<'v>, Error>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.is_finished {
            return None;
        }
        let next = self.range.next_key_value();
        self.is_finished = !matches!(next, Ok(Some(_)));
        next.transpose()
    }
}

impl FusedIterator for KeyValues<'_> {}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::Stored;
    use crate::btree::Weight;
    use crate::limits::EXTENT_MIN_BYTES;
    use crate::mvcc::layout::extent::Location;
    use crate::mvcc::layout::head::StoredHead;
    use crate::mvcc::read::records::{Located, RecordFinder};
    use crate::{Error, KeyRange, Options, OsFile, Store, schema};

    fn put(store: &mut Store, key: &[u8], value: &[u8]) -> StoredHead {
        let mut write = store.begin();
        write.put(key, value, 0).unwrap();
        write.finish().unwrap();
        StoredHead::decode(store.working.tree.get(schema::KEYS, key).unwrap().unwrap()).unwrap()
    }

    fn checkpoint(store: &mut Store) {
        store.publish();
        let done = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
        store.end_checkpoint(done).unwrap();
        store.publish();
    }

    /// The history is `a`, `b`, `a`, `c`. Whatever wrong location the head of `a` has, a read must fail instead of
    /// returning other bytes.
    fn assert_wrong_locations_fail(store: &mut Store, heads: [StoredHead; 3]) {
        let [before, other, newest] = heads;
        assert_eq!(store.contents().audit().unwrap(), [""; 0]);
        let Location { offset, len, checksum } = newest.location;
        let locations = [
            before.location,
            other.location,
            Location { offset: offset + 1, len, checksum },
            Location { offset: offset + 1, len: len - 1, checksum },
            Location { offset, len: len - 1, checksum },
            Location { offset, len: len + 1, checksum },
            Location { offset, len: 1 << 30, checksum },
            Location { offset: u16::MAX, len, checksum },
            Location::default(),
        ];
        for location in locations {
            let mut bytes = Vec::new();
            StoredHead { location, ..newest }.encode(&mut bytes);
            store.working.tree.put(schema::KEYS, b"a", &bytes, Weight::Live).unwrap();
            let contents = store.contents();
            let alone = contents.get(b"a", 0).unwrap().unwrap().record();
            assert!(matches!(alone, Err(Error::Inconsistent { .. })), "{location:?}: {alone:?}");
            let mut range = contents.range(&KeyRange::prefix(b""), 0);
            let item = range.try_next().unwrap().unwrap();
            assert_eq!(item.key, b"a");
            assert!(matches!(item.record(), Err(Error::Inconsistent { .. })), "{location:?} in a range");
            let item = range.try_next().unwrap().unwrap();
            assert!(item.key == b"b" && item.value().unwrap() == b"2", "the next key is unaffected");
            assert_eq!(contents.audit().unwrap().len(), 1, "{location:?}");
        }
        let mut bytes = Vec::new();
        newest.encode(&mut bytes);
        store.working.tree.put(schema::KEYS, b"a", &bytes, Weight::Live).unwrap();
        assert_eq!(store.contents().audit().unwrap(), [""; 0]);
    }

    #[test]
    fn a_head_with_a_wrong_location_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let open =
            |name| Store::open(Arc::new(OsFile::open(&dir.path().join(name)).unwrap()), Options::default());
        // A small extent is inline in its leaf. A large one has its own pages.
        for (name, bytes) in [("small", 1), ("large", EXTENT_MIN_BYTES)] {
            let mut store = open(name).unwrap();
            let value = vec![b'v'; bytes];
            let heads =
                [put(&mut store, b"a", b"1"), put(&mut store, b"b", b"2"), put(&mut store, b"a", &value)];
            put(&mut store, b"c", b"4");
            // In the open extent, then after a checkpoint, then after reopening the file.
            assert_wrong_locations_fail(&mut store, heads);
            checkpoint(&mut store);
            assert_wrong_locations_fail(&mut store, heads);
            checkpoint(&mut store);
            drop(store);
            assert_wrong_locations_fail(&mut open(name).unwrap(), heads);
        }
    }

    #[test]
    fn finds_a_repacked_record() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsFile::open(&dir.path().join("db")).unwrap();
        let mut store = Store::open(Arc::new(file), Options::default()).unwrap();
        let value = vec![b'v'; 300];
        for round in 0..40 {
            for key in 0..30_u8 {
                put(&mut store, &[b'k', key], if (key + round) % 3 == 0 { &value } else { b"small" });
            }
        }
        checkpoint(&mut store);
        // The sweep ends within the last extent, which is copied without the earlier records.
        store.compact(store.revision() - 30).unwrap();
        while store.compaction_pending() {
            store.compact_slice(64).unwrap();
        }
        checkpoint(&mut store);
        let contents = store.contents();
        let mut repacked = 0;
        for key in 0..30_u8 {
            let name = [b'k', key];
            let item = contents.get(&name, 0).unwrap().unwrap();
            let expected: &[u8] = if (key + 39) % 3 == 0 { &value } else { b"small" };
            assert_eq!(item.value().unwrap(), expected);
            let Stored::At(location) = item.stored else { panic!("the newest one") };
            let locate = RecordFinder::new(&contents).locate(item.head.revision(), location);
            repacked += usize::from(matches!(locate.unwrap(), Located::Extent(..)));
        }
        assert!(repacked > 0, "nothing was repacked");
        assert_eq!(contents.audit().unwrap(), [""; 0]);
    }
}
