//! Parses and validates a leaf or branch.

use std::borrow::Cow;
use std::ops::Range;

use crate::Error;
use crate::page::{ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, Kind, PageHeader, u32_at, u64_at};

/// The maximum memory that a node caches. bbolt splits a node with more than one page and four keys.
pub(crate) const MAX_CACHED_BYTES: u64 = 256 << 10;
/// The largest value that is read. etcd advises against requests above 10 MiB.
pub(crate) const MAX_VALUE_BYTES: u64 = 64 << 20;

#[derive(Debug)]
pub(crate) struct Node<'f> {
    /// Its page number, or for an inline bucket that of the enclosing leaf.
    pub(crate) page: u64,
    pub(crate) kind: Kind,
    pub(crate) count: usize,
    /// The whole node, or only the header and elements of a large run.
    bytes: Cow<'f, [u8]>,
    /// The keys of a large run, whose values are read on demand.
    keys: Option<Vec<Cow<'f, [u8]>>>,
}

pub(crate) enum Value<'n> {
    Cached(&'n [u8]),
    /// A byte range relative to the start of the run.
    InFile(Range<usize>),
}

struct ElementRanges {
    key: Range<usize>,
    value: Range<usize>,
}

/// Whether a header is a branch's or a leaf's. Any other kind is an error.
pub(crate) fn kind(header: PageHeader) -> Result<Kind, String> {
    match header.kind {
        1 => Ok(Kind::Branch),
        2 => Ok(Kind::Leaf),
        other => Err(format!("its kind is {other:#x}, neither a branch nor a leaf")),
    }
}

/// Bytes up to the end of the elements, without keys and values.
pub(crate) fn table_bytes(header: PageHeader) -> usize {
    HEADER_BYTES + usize::from(header.count) * ELEMENT_BYTES
}

/// The end of the last key or value, relative to the start of `table`, which contains all elements.
pub(crate) fn end_of(kind: Kind, table: &[u8], count: usize) -> u64 {
    let Some(last) = count.checked_sub(1) else { return HEADER_BYTES as u64 };
    let at = HEADER_BYTES + last * ELEMENT_BYTES;
    let (position, key, value) = numbers(kind, table, at);
    at as u64 + position + key + value
}

/// The position, key length and value length of the element at `at`.
fn numbers(kind: Kind, bytes: &[u8], at: usize) -> (u64, u64, u64) {
    let number = |index: usize| u64::from(u32_at(bytes, at + index * 4));
    match kind {
        Kind::Branch => (number(0), number(1), 0),
        _ => (number(1), number(2), number(3)),
    }
}

impl<'f> Node<'f> {
    /// Validates a whole page or run: its elements lie within it without overlap, and their keys ascend.
    pub(crate) fn new(page: u64, bytes: Cow<'f, [u8]>) -> Result<Self, Error> {
        let length = bytes.len() as u64;
        Self::with_checked_bounds(page, bytes, length)?.check_order()
    }

    /// Like `new`, for a run of `length` bytes that is too large to cache. `read` returns parts of it.
    pub(crate) fn large(
        page: u64,
        table: Cow<'f, [u8]>,
        length: u64,
        read: impl Fn(Range<usize>) -> Result<Cow<'f, [u8]>, Error>,
    ) -> Result<Self, Error> {
        let mut node = Self::with_checked_bounds(page, table, length)?;
        let keys = (0..node.count).map(|index| node.location(index).key);
        let kept = node.bytes.len() + keys.clone().map(|key| key.len()).sum::<usize>();
        if kept as u64 > MAX_CACHED_BYTES {
            return Err(Error::corrupt(
                page,
                format!("its keys take {kept} bytes; up to {MAX_CACHED_BYTES} are read"),
            ));
        }
        node.keys = Some(keys.map(read).collect::<Result<_, _>>()?);
        node.check_order()
    }

    /// Validates only the header and the elements.
    fn with_checked_bounds(page: u64, bytes: Cow<'f, [u8]>, length: u64) -> Result<Self, Error> {
        let corrupt = |reason: String| Error::corrupt(page, reason);
        if bytes.len() < HEADER_BYTES {
            return Err(corrupt(format!("{} bytes are too few for its header", bytes.len())));
        }
        let header = PageHeader::decode(&bytes);
        let kind = kind(header).map_err(corrupt)?;
        let mut free = table_bytes(header);
        if free > bytes.len() {
            return Err(corrupt(format!("{} elements do not fit into {} bytes", header.count, bytes.len())));
        }
        let node = Self { page, kind, count: usize::from(header.count), bytes, keys: None };
        for index in 0..node.count {
            let at = HEADER_BYTES + index * ELEMENT_BYTES;
            let (position, key, value) = numbers(kind, &node.bytes, at);
            let start = at as u64 + position;
            if start < free as u64 || start + key + value > length {
                return Err(corrupt(format!("element {index} is out of bounds")));
            }
            if key == 0 {
                return Err(corrupt(format!("element {index} has no key")));
            }
            if kind == Kind::Leaf && u32_at(&node.bytes, at) > IS_BUCKET {
                return Err(corrupt(format!("element {index} has unknown flags")));
            }
            if value > MAX_VALUE_BYTES {
                return Err(corrupt(format!(
                    "element {index} has {value} bytes; up to {MAX_VALUE_BYTES} are read"
                )));
            }
            free = usize::try_from(start + key + value).expect("bounds were checked");
        }
        Ok(node)
    }

    fn check_order(self) -> Result<Self, Error> {
        let Some(index) = (1..self.count).find(|index| self.key(index - 1) >= self.key(*index)) else {
            return Ok(self);
        };
        Err(Error::corrupt(self.page, format!("the key of element {index} does not follow the one before")))
    }

    fn location(&self, index: usize) -> ElementRanges {
        assert!(index < self.count, "page {} has {} elements", self.page, self.count);
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        let (position, key, value) = numbers(self.kind, &self.bytes, at);
        let [position, key, value] =
            [position, key, value].map(|number| usize::try_from(number).expect("bounds were checked"));
        let start = at + position;
        ElementRanges { key: start..start + key, value: start + key..start + key + value }
    }

    pub(crate) fn key(&self, index: usize) -> &[u8] {
        match &self.keys {
            Some(keys) => &keys[index],
            None => &self.bytes[self.location(index).key],
        }
    }

    /// For a leaf.
    pub(crate) fn value(&self, index: usize) -> Value<'_> {
        let location = self.location(index).value;
        if self.keys.is_some() { Value::InFile(location) } else { Value::Cached(&self.bytes[location]) }
    }

    /// For a leaf: whether the value is a bucket.
    pub(crate) fn is_bucket(&self, index: usize) -> bool {
        u32_at(&self.bytes, HEADER_BYTES + index * ELEMENT_BYTES) == IS_BUCKET
    }

    /// For a branch: the child's page.
    pub(crate) fn child(&self, index: usize) -> u64 {
        u64_at(&self.bytes, HEADER_BYTES + index * ELEMENT_BYTES + 8)
    }
}
