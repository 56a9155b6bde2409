//! Parses and validates a leaf or branch.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Buf as _;

use crate::bolt::Error;
use crate::bolt::page::{HEADER_BYTES, IS_BUCKET, Kind, PageHeader, element_offset};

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

/// Where an element says that its key and its value are, relative to the start of the run.
#[derive(Clone, Copy)]
struct Element {
    key_start: u64,
    key_bytes: u64,
    /// 0 in a branch.
    value_bytes: u64,
    /// 0 in a branch.
    flags: u32,
    /// 0 in a leaf.
    child: u64,
}

impl Element {
    /// `table` contains the header and all elements.
    fn decode(kind: Kind, table: &[u8], index: usize) -> Element {
        let at = element_offset(index);
        let mut fields = &table[at..];
        let is_branch = kind == Kind::Branch;
        let flags = if is_branch { 0 } else { fields.get_u32_le() };
        let key_start = at as u64 + u64::from(fields.get_u32_le());
        let key_bytes = u64::from(fields.get_u32_le());
        let (value_bytes, child) =
            if is_branch { (0, fields.get_u64_le()) } else { (u64::from(fields.get_u32_le()), 0) };
        Element { key_start, key_bytes, value_bytes, flags, child }
    }

    fn key_end(self) -> u64 {
        self.key_start + self.key_bytes
    }

    fn end(self) -> u64 {
        self.key_end() + self.value_bytes
    }

    fn key(self) -> Range<usize> {
        checked_offset(self.key_start)..checked_offset(self.key_end())
    }

    fn value(self) -> Range<usize> {
        checked_offset(self.key_end())..checked_offset(self.end())
    }
}

fn checked_offset(offset: u64) -> usize {
    usize::try_from(offset).expect("bounds were checked")
}

/// Whether a header is a branch's or a leaf's. Any other kind is an error.
pub(crate) fn kind(header: PageHeader) -> Result<Kind, String> {
    match header.kind {
        kind if kind == Kind::Branch as u16 => Ok(Kind::Branch),
        kind if kind == Kind::Leaf as u16 => Ok(Kind::Leaf),
        other => Err(format!("its kind is {other:#x}, neither a branch nor a leaf")),
    }
}

/// Bytes up to the end of the elements, without keys and values.
pub(crate) fn table_bytes(header: PageHeader) -> usize {
    element_offset(usize::from(header.count))
}

/// The end of the last key or value, relative to the start of `table`, which contains all elements.
pub(crate) fn end_of(kind: Kind, table: &[u8], count: usize) -> u64 {
    let Some(last) = count.checked_sub(1) else { return HEADER_BYTES as u64 };
    Element::decode(kind, table, last).end()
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
        let keys = (0..node.count).map(|index| node.element(index).key());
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
        if table_bytes(header) > bytes.len() {
            return Err(corrupt(format!("{} elements do not fit into {} bytes", header.count, bytes.len())));
        }

        let node = Self { page, kind, count: usize::from(header.count), bytes, keys: None };
        let mut previous_end = table_bytes(header) as u64;
        for index in 0..node.count {
            let element = node.element(index);
            if element.key_start < previous_end || element.end() > length {
                return Err(corrupt(format!("element {index} is out of bounds")));
            }
            if element.key_bytes == 0 {
                return Err(corrupt(format!("element {index} has no key")));
            }
            if element.flags > IS_BUCKET {
                return Err(corrupt(format!("element {index} has unknown flags")));
            }
            if element.value_bytes > MAX_VALUE_BYTES {
                let bytes = element.value_bytes;
                return Err(corrupt(format!(
                    "element {index} has {bytes} bytes; up to {MAX_VALUE_BYTES} are read"
                )));
            }
            previous_end = element.end();
        }
        Ok(node)
    }

    fn check_order(self) -> Result<Self, Error> {
        for index in 1..self.count {
            if self.key(index - 1) >= self.key(index) {
                let reason = format!("the key of element {index} does not follow the one before");
                return Err(Error::corrupt(self.page, reason));
            }
        }
        Ok(self)
    }

    fn element(&self, index: usize) -> Element {
        assert!(index < self.count, "page {} has {} elements", self.page, self.count);
        Element::decode(self.kind, &self.bytes, index)
    }

    pub(crate) fn key(&self, index: usize) -> &[u8] {
        match &self.keys {
            Some(keys) => &keys[index],
            None => &self.bytes[self.element(index).key()],
        }
    }

    /// For a leaf.
    pub(crate) fn value(&self, index: usize) -> Value<'_> {
        let location = self.element(index).value();
        if self.keys.is_some() { Value::InFile(location) } else { Value::Cached(&self.bytes[location]) }
    }

    /// For a leaf: whether the value is a bucket.
    pub(crate) fn is_bucket(&self, index: usize) -> bool {
        self.element(index).flags == IS_BUCKET
    }

    /// For a branch: the child's page.
    pub(crate) fn child(&self, index: usize) -> u64 {
        self.element(index).child
    }
}
