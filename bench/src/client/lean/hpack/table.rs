//! The static and dynamic tables.

use std::collections::VecDeque;

/// The size that an entry adds to its name and value (RFC 7541, 4.1).
const OVERHEAD: usize = 32;

/// Appendix A. The first entry has index 1.
pub(super) const STATIC: [(&str, &str); 61] = [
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

type Entry = (Box<[u8]>, Box<[u8]>);

/// The entries are ordered newest first.
pub(super) struct DynamicTable {
    entries: VecDeque<Entry>,
    bytes: usize,
    max_bytes: usize,
}

impl DynamicTable {
    pub(super) fn new(max_bytes: usize) -> DynamicTable {
        DynamicTable { entries: VecDeque::new(), bytes: 0, max_bytes }
    }

    pub(super) fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    /// Whether an entry fits without an eviction.
    pub(super) fn has_capacity(&self, name: &[u8], value: &[u8]) -> bool {
        self.bytes + cost(name, value) <= self.max_bytes
    }

    /// Inserts an entry and evicts the oldest ones as needed. An entry larger than the table empties it and is not
    /// stored.
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8]) {
        let cost = cost(name, value);
        self.shrink(self.max_bytes.saturating_sub(cost));
        if cost <= self.max_bytes {
            self.entries.push_front((name.into(), value.into()));
            self.bytes += cost;
        }
    }

    pub(super) fn resize(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
        self.shrink(max_bytes);
    }

    fn shrink(&mut self, to: usize) {
        while self.bytes > to {
            let (name, value) = self.entries.pop_back().expect("a table with a size has entries");
            self.bytes -= cost(&name, &value);
        }
    }

    /// Looks up an index. Dynamic indexes follow the static ones.
    pub(super) fn get(&self, index: usize) -> Option<(&[u8], &[u8])> {
        match STATIC.get(index.checked_sub(1)?) {
            Some((name, value)) => Some((name.as_bytes(), value.as_bytes())),
            None => self.entries.get(index - 1 - STATIC.len()).map(|(name, value)| (&name[..], &value[..])),
        }
    }

    /// Finds the index of an exact match, or else of a field with the same name.
    pub(super) fn find(&self, name: &[u8], value: &[u8]) -> Lookup {
        let fixed = STATIC.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let own = self.entries.iter().map(|(name, value)| (&name[..], &value[..]));
        let mut found = Lookup::Nothing;
        for (at, (one, its_value)) in fixed.chain(own).enumerate() {
            if one == name && its_value == value {
                return Lookup::Field(at + 1);
            }
            if one == name && matches!(found, Lookup::Nothing) {
                found = Lookup::Name(at + 1);
            }
        }
        found
    }
}

pub(super) enum Lookup {
    /// The name and the value match.
    Field(usize),
    /// Only the name matches.
    Name(usize),
    Nothing,
}

fn cost(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + OVERHEAD
}
