//! The cache of serializable reads.
//!
//! An entry belongs to one token and one request. It ends when a write through this proxy touches its range, when it
//! reaches its maximum age, or when newer entries need its room.
//!
//! A client never reads from the cache what an acknowledged write through this proxy has replaced. A miss reserves its
//! entry before the request is sent, so a write that completes meanwhile removes the reservation. And a response from
//! a member that has not yet applied an earlier write is not stored.

mod writes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use base::threads::lock;
use bytes::Bytes;
use prost::Message;

use crate::proxy::upstream::Credentials;
use writes::KeyRange;
pub(super) use writes::Writes;

const MAX_ENTRIES: usize = 2048;
const MAX_BYTES: usize = 64 << 20;
const MAX_RESPONSE_BYTES: usize = 4 << 20;
const MAX_REQUEST_BYTES: usize = 4 << 10;

pub(super) struct Cache {
    /// `None` if the cache is off.
    max_age: Option<Duration>,
    entries: Mutex<Entries>,
}

pub(super) enum Lookup {
    Hit(Bytes),
    Miss(Ticket),
    /// The request is not cached.
    Bypass,
}

/// The right to fill a reserved entry.
pub(super) struct Ticket {
    number: u64,
    min_revision: i64,
}

#[derive(Default)]
struct Entries {
    by_key: BTreeMap<Arc<Key>, Entry>,
    /// Oldest first.
    by_number: BTreeMap<u64, Arc<Key>>,
    next_number: u64,
    bytes: usize,
}

/// Ordered so that a write finds the entries of single keys without a scan.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    is_single: bool,
    range: KeyRange,
    credentials: Credentials,
    request: Vec<u8>,
}

struct Entry {
    number: u64,
    expires: Instant,
    /// `None` while it is only reserved.
    response: Option<Bytes>,
}

/// The start of a `RangeResponse`.
#[derive(Message)]
struct WithHeader {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

impl Cache {
    pub(super) fn new(max_age: Option<Duration>) -> Cache {
        Cache { max_age, entries: Mutex::default() }
    }

    pub(super) fn entry_count(&self) -> usize {
        lock(&self.entries).by_key.len()
    }

    /// `revision` returns the highest that clients have seen through this proxy. It is called under the lock, so a
    /// write is either included in it or removes the reservation.
    pub(super) fn look_up(
        &self,
        credentials: &Credentials,
        request: &Bytes,
        revision: impl FnOnce() -> i64,
        now: Instant,
    ) -> Lookup {
        let Some(max_age) = self.max_age.filter(|_| request.len() <= MAX_REQUEST_BYTES) else {
            return Lookup::Bypass;
        };
        let Ok(mut request) = RangeRequest::decode(request.clone()) else { return Lookup::Bypass };
        let is_serializable = std::mem::take(&mut request.serializable);
        let key = Key {
            is_single: request.range_end.is_empty(),
            range: KeyRange::new(&request.key, &request.range_end),
            credentials: credentials.clone(),
            request: request.encode_to_vec(),
        };
        let mut entries = lock(&self.entries);
        match entries.by_key.get(&key).filter(|entry| is_serializable && now < entry.expires) {
            Some(Entry { response: Some(response), .. }) => return Lookup::Hit(response.clone()),
            Some(&Entry { number, .. }) => return Lookup::Miss(Ticket { number, min_revision: revision() }),
            // A linearizable read may see newer data, and the next serializable one must not go back.
            None => entries.remove(&key),
        }
        if !is_serializable {
            return Lookup::Bypass;
        }
        let (number, key) = (entries.next_number, Arc::new(key));
        entries.next_number += 1;
        entries.by_number.insert(number, Arc::clone(&key));
        entries.by_key.insert(key, Entry { number, expires: now + max_age, response: None });
        entries.evict();
        Lookup::Miss(Ticket { number, min_revision: revision() })
    }

    pub(super) fn fill(&self, ticket: Ticket, response: &Bytes) {
        let revision = || Some(WithHeader::decode(response.clone()).ok()?.header?.revision);
        if response.len() > MAX_RESPONSE_BYTES
            || revision().is_none_or(|revision| revision < ticket.min_revision)
        {
            return;
        }
        // A copy, so that the entry does not keep a larger buffer alive.
        let response = Bytes::copy_from_slice(response);
        let entries = &mut *lock(&self.entries);
        let entry = entries.by_number.get(&ticket.number).and_then(|key| entries.by_key.get_mut(key));
        if let Some(entry) = entry.filter(|entry| entry.response.is_none()) {
            entries.bytes += response.len();
            entry.response = Some(response);
            entries.evict();
        }
    }

    /// Removes the entries that a completed request may have changed.
    pub(super) fn invalidate(&self, writes: impl FnOnce() -> Writes) {
        if self.entry_count() == 0 {
            return;
        }
        let writes = writes();
        let mut entries = lock(&self.entries);
        match writes {
            Writes::Ranges(ranges) => ranges.iter().for_each(|range| entries.remove_overlapping(range)),
            Writes::Everything => {
                *entries = Entries { next_number: entries.next_number, ..Entries::default() }
            }
        }
    }
}

impl Entries {
    fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.by_key.remove(key) {
            self.by_number.remove(&entry.number);
            self.bytes -= entry.response.map_or(0, |response| response.len());
        }
    }

    fn remove_overlapping(&mut self, written: &KeyRange) {
        let range = KeyRange { start: written.start.clone(), end: None };
        let first_single =
            Key { is_single: true, range, credentials: Credentials::default(), request: Vec::new() };
        let singles = self.by_key.range::<Key, _>(&first_single..).map(|(key, _)| key);
        let singles = singles.take_while(|key| key.range.overlaps(written));
        let ranges =
            self.by_key.keys().take_while(|key| !key.is_single).filter(|key| key.range.overlaps(written));
        for key in singles.chain(ranges).cloned().collect::<Vec<_>>() {
            self.remove(&key);
        }
    }

    fn evict(&mut self) {
        while (self.by_key.len() > MAX_ENTRIES || self.bytes > MAX_BYTES)
            && let Some((_, oldest)) = self.by_number.pop_first()
        {
            self.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::RangeResponse;
    use api::mvccpb::KeyValue;

    use super::*;

    const AGE: Duration = Duration::from_secs(5);

    struct Fixture {
        cache: Cache,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Fixture {
            Fixture { cache: Cache::new(Some(AGE)), now: Instant::now() }
        }

        /// Reads `key..end` after revision 7. Returns the ticket of a miss.
        fn read(&self, range: &str) -> Option<Ticket> {
            let (key, end) = range.split_once("..").unwrap_or((range, ""));
            let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
            let request = RangeRequest { key, range_end, serializable: true, ..RangeRequest::default() };
            match self.cache.look_up(&Credentials::default(), &request.encode_to_vec().into(), || 7, self.now)
            {
                Lookup::Hit(_) => None,
                Lookup::Miss(ticket) => Some(ticket),
                Lookup::Bypass => panic!("{range} is not cached"),
            }
        }

        fn fill(&self, ticket: Option<Ticket>, revision: i64, bytes: usize) {
            let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
            let kvs = vec![KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() }];
            let response = RangeResponse { header, kvs, ..RangeResponse::default() };
            self.cache.fill(ticket.unwrap(), &response.encode_to_vec().into());
        }

        fn write(&self, key: &str, end: &str) {
            self.cache.invalidate(|| Writes::Ranges(vec![KeyRange::new(key.as_bytes(), end.as_bytes())]));
        }
    }

    #[test]
    fn a_write_removes_exactly_the_entries_that_it_overlaps() {
        let reads = ["a", "b", "c", "a..b", "a..c", "c..\0"];
        for (key, end, removed) in [
            ("b", "", &["b", "a..c"][..]),
            ("a", "c", &["a", "b", "a..b", "a..c"]),
            ("bb", "\0", &["c", "a..c", "c..\0"]),
            ("0", "a", &[]),
        ] {
            let fixture = Fixture::new();
            reads.iter().for_each(|read| fixture.fill(fixture.read(read), 7, 1));
            fixture.write(key, end);
            let missed: Vec<_> = reads.into_iter().filter(|read| fixture.read(read).is_some()).collect();
            assert_eq!(missed, removed, "{key}..{end}");
        }
    }

    #[test]
    fn a_response_that_may_predate_a_write_is_not_stored() {
        let fixture = Fixture::new();
        let before_write = fixture.read("a");
        fixture.write("a", "");
        let _after_write = fixture.read("a");
        fixture.fill(before_write, 7, 1);
        // The member lags.
        fixture.fill(fixture.read("a"), 6, 1);
        fixture.fill(fixture.read("a"), 7, 1);
        assert!(fixture.read("a").is_none());
    }

    #[test]
    fn entries_expire() {
        let mut fixture = Fixture::new();
        fixture.fill(fixture.read("a"), 7, 1);
        assert!(fixture.read("a").is_none());
        fixture.now += AGE;
        assert!(fixture.read("a").is_some());
    }

    #[test]
    fn entries_and_bytes_are_bounded() {
        let fixture = Fixture::new();
        (0..=MAX_ENTRIES).for_each(|n| fixture.fill(fixture.read(&n.to_string()), 7, 1));
        assert_eq!(fixture.cache.entry_count(), MAX_ENTRIES);
        assert!(fixture.read("1").is_none() && fixture.read("0").is_some());
        (0..30).for_each(|n| fixture.fill(fixture.read(&format!("large{n}")), 7, 3 << 20));
        assert_eq!(fixture.cache.entry_count(), MAX_BYTES / (3 << 20));
        fixture.fill(fixture.read("huge"), 7, MAX_RESPONSE_BYTES);
        assert!(fixture.read("huge").is_some());
    }
}
