//! The static and dynamic tables.

use std::collections::VecDeque;

/// The size of both dynamic tables, unless SETTINGS change it.
pub(super) const DEFAULT_TABLE_BYTES: usize = 4096;
/// The size that an entry adds to its name and value (RFC 7541, 4.1).
const OVERHEAD: usize = 32;

/// The index of the newest entry of the dynamic table.
pub(super) const NEWEST_INDEX: usize = STATIC.len() + 1;

/// Appendix A. The first entry has index 1.
static STATIC: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// The position of a name, and of the value that follows it, in [`DynamicTable::text`].
#[derive(Clone, Copy, Debug)]
struct Entry {
    start: u16,
    name_bytes: u16,
    value_bytes: u16,
}

// The evicted part of the text is never longer than a full table.
const _: () = assert!(2 * DEFAULT_TABLE_BYTES <= u16::MAX as usize);

/// All names and values share one buffer, so a table that has reached its size allocates no more.
#[derive(Debug)]
pub(super) struct DynamicTable {
    /// Oldest first. It may start with evicted entries.
    text: Vec<u8>,
    /// Newest first.
    entries: VecDeque<Entry>,
    bytes: usize,
    max_bytes: usize,
    generation: u64,
    insertions: u64,
}

impl DynamicTable {
    pub(super) fn new() -> DynamicTable {
        let (text, entries) = (Vec::new(), VecDeque::new());
        DynamicTable { text, entries, bytes: 0, max_bytes: DEFAULT_TABLE_BYTES, generation: 0, insertions: 0 }
    }

    pub(super) fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    /// Counts insertions and changes of size.
    #[inline]
    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether an entry fits without an eviction.
    pub(super) fn has_capacity(&self, name: &[u8], value: &[u8]) -> bool {
        self.bytes + cost(name, value) <= self.max_bytes
    }

    /// Inserts an entry and evicts the oldest ones as needed. An entry larger than the table empties it and is not
    /// stored.
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8]) {
        self.generation += 1;
        self.insertions += 1;
        let cost = cost(name, value);
        self.evict(self.max_bytes.saturating_sub(cost));
        if cost <= self.max_bytes {
            let (name_bytes, value_bytes) = (name.len() as u16, value.len() as u16);
            self.entries.push_front(Entry { start: self.text.len() as u16, name_bytes, value_bytes });
            self.text.extend_from_slice(name);
            self.text.extend_from_slice(value);
            self.bytes += cost;
        }
    }

    pub(super) fn resize(&mut self, max_bytes: usize) {
        assert!(max_bytes <= DEFAULT_TABLE_BYTES, "the caller checks the size");
        self.generation += u64::from(max_bytes != self.max_bytes);
        self.max_bytes = max_bytes;
        self.evict(max_bytes);
    }

    fn evict(&mut self, to_bytes: usize) {
        while self.bytes > to_bytes {
            let entry = self.entries.pop_back().expect("a table with a size has entries");
            self.bytes -= usize::from(entry.name_bytes + entry.value_bytes) + OVERHEAD;
        }
        // Moving the text only when half of it is evicted keeps the cost per inserted byte constant.
        let evicted = self.entries.back().map_or(self.text.len(), |oldest| usize::from(oldest.start));
        if evicted > self.text.len() / 2 {
            self.text.drain(..evicted);
            self.entries.iter_mut().for_each(|entry| entry.start -= evicted as u16);
        }
    }

    /// Looks up an index. Dynamic indexes follow the static ones.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<(&[u8], &[u8])> {
        match STATIC.get(index.checked_sub(1)?) {
            Some((name, value)) => Some((name.as_bytes(), value.as_bytes())),
            None => self.entries.get(index - 1 - STATIC.len()).map(|entry| self.field(entry)),
        }
    }

    /// A positive number that names the entry at a valid index. Unlike the index, it never changes its meaning.
    #[inline]
    pub(super) fn entry_id(&self, index: usize) -> u64 {
        match index.checked_sub(NEWEST_INDEX) {
            None => index as u64,
            Some(age) => STATIC.len() as u64 + self.insertions - age as u64,
        }
    }

    #[inline]
    fn field(&self, entry: &Entry) -> (&[u8], &[u8]) {
        let (name, rest) = self.text[usize::from(entry.start)..].split_at(usize::from(entry.name_bytes));
        (name, &rest[..usize::from(entry.value_bytes)])
    }

    /// Searches both tables.
    pub(super) fn find(&self, name: &[u8], value: &[u8]) -> Lookup {
        find(static_fields().chain(self.entries.iter().map(|entry| self.field(entry))), name, value)
    }
}

/// The result of a search: the index of an exact match, or else of a field with the same name.
pub(super) enum Lookup {
    /// The name and the value match.
    Field(usize),
    /// Only the name matches.
    Name(usize),
    Nothing,
}

/// Searches the static table.
pub(super) fn find_static(name: &[u8], value: &[u8]) -> Lookup {
    find(static_fields(), name, value)
}

fn static_fields<'t>() -> impl Iterator<Item = (&'t [u8], &'t [u8])> {
    STATIC.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()))
}

fn find<'t>(fields: impl Iterator<Item = (&'t [u8], &'t [u8])>, name: &[u8], value: &[u8]) -> Lookup {
    let mut found = Lookup::Nothing;
    for (at, (_, its_value)) in fields.enumerate().filter(|(_, field)| field.0 == name) {
        if its_value == value {
            return Lookup::Field(at + 1);
        }
        if matches!(found, Lookup::Nothing) {
            found = Lookup::Name(at + 1);
        }
    }
    found
}

/// The size of a field, in a table and in a header list.
#[inline]
pub(super) fn cost(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + OVERHEAD
}
