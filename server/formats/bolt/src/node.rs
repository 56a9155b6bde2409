//! A leaf or a branch as it was read, compared with what bbolt writes.

use std::borrow::Cow;
use std::ops::Range;

use crate::Error;
use crate::page::{ELEMENT_BYTES, HEAD_BYTES, Head, IS_BUCKET, Kind, u32_at, u64_at};

/// What a node keeps in memory at most. bbolt splits a node that has more than a page and four keys.
pub(crate) const KEPT_BYTES: u64 = 256 << 10;
/// The longest value that is read. etcd advises against requests of more than 10 MiB.
pub(crate) const LONGEST_VALUE: u64 = 64 << 20;

/// A page, or run of pages, whose elements can be asked for.
#[derive(Debug)]
pub(crate) struct Node<'f> {
    /// Where it was found: its own number, or that of the leaf which it lies in.
    pub(crate) page: u64,
    pub(crate) kind: Kind,
    pub(crate) count: usize,
    /// All of it; of a long run only head and elements.
    bytes: Cow<'f, [u8]>,
    /// Of a long run, whose values stay in the file until they are asked for.
    keys: Option<Vec<Cow<'f, [u8]>>>,
}

/// A value of a leaf.
pub(crate) enum Value<'n> {
    Kept(&'n [u8]),
    /// Counted from the start of the run.
    InFile(Range<usize>),
}

/// Where an element's key and value lie.
struct Place {
    key: Range<usize>,
    value: Range<usize>,
}

/// Which of the two kinds of a tree's pages a head says; else the reason why it is neither.
pub(crate) fn kind(head: Head) -> Result<Kind, String> {
    match head.kind {
        1 => Ok(Kind::Branch),
        2 => Ok(Kind::Leaf),
        other => Err(format!("its kind is {other:#x}, neither a branch nor a leaf")),
    }
}

/// Bytes up to the end of the elements, without keys and values.
pub(crate) fn table_bytes(head: Head) -> usize {
    HEAD_BYTES + usize::from(head.count) * ELEMENT_BYTES
}

/// Where the last key or value ends, counted from the start of `table`, which has all elements.
pub(crate) fn end_of(kind: Kind, table: &[u8], count: usize) -> u64 {
    let Some(last) = count.checked_sub(1) else { return HEAD_BYTES as u64 };
    let at = HEAD_BYTES + last * ELEMENT_BYTES;
    let (position, key, value) = numbers(kind, table, at);
    at as u64 + position + key + value
}

/// Position, length of the key and of the value of the element at `at`.
fn numbers(kind: Kind, bytes: &[u8], at: usize) -> (u64, u64, u64) {
    let number = |index: usize| u64::from(u32_at(bytes, at + index * 4));
    match kind {
        Kind::Branch => (number(0), number(1), 0),
        _ => (number(1), number(2), number(3)),
    }
}

impl<'f> Node<'f> {
    /// Takes the bytes of a whole page or run if all elements lie in it, one after the other, and their keys ascend.
    pub(crate) fn new(page: u64, bytes: Cow<'f, [u8]>) -> Result<Self, Error> {
        let length = bytes.len() as u64;
        Self::placed(page, bytes, length)?.ordered()
    }

    /// The same for a run of `length` bytes that is too long to be kept. `read` gives parts of it.
    pub(crate) fn long(
        page: u64,
        table: Cow<'f, [u8]>,
        length: u64,
        read: impl Fn(Range<usize>) -> Result<Cow<'f, [u8]>, Error>,
    ) -> Result<Self, Error> {
        let mut node = Self::placed(page, table, length)?;
        let keys = (0..node.count).map(|index| node.place(index).key);
        let kept = node.bytes.len() + keys.clone().map(|key| key.len()).sum::<usize>();
        if kept as u64 > KEPT_BYTES {
            return Err(Error::damaged(
                page,
                format!("its keys take {kept} bytes; up to {KEPT_BYTES} are read"),
            ));
        }
        node.keys = Some(keys.map(read).collect::<Result<_, _>>()?);
        node.ordered()
    }

    /// Looks at head and elements only.
    fn placed(page: u64, bytes: Cow<'f, [u8]>, length: u64) -> Result<Self, Error> {
        let damaged = |reason: String| Error::damaged(page, reason);
        if bytes.len() < HEAD_BYTES {
            return Err(damaged(format!("{} bytes are too few for its head", bytes.len())));
        }
        let head = Head::decode(&bytes);
        let kind = kind(head).map_err(damaged)?;
        let mut free = table_bytes(head);
        if free > bytes.len() {
            return Err(damaged(format!("{} elements do not fit into {} bytes", head.count, bytes.len())));
        }
        let node = Self { page, kind, count: usize::from(head.count), bytes, keys: None };
        for index in 0..node.count {
            let at = HEAD_BYTES + index * ELEMENT_BYTES;
            let (position, key, value) = numbers(kind, &node.bytes, at);
            let start = at as u64 + position;
            if start < free as u64 || start + key + value > length {
                return Err(damaged(format!("element {index} lies outside of its place")));
            }
            if key == 0 {
                return Err(damaged(format!("element {index} has no key")));
            }
            if kind == Kind::Leaf && u32_at(&node.bytes, at) > IS_BUCKET {
                return Err(damaged(format!("element {index} has unknown flags")));
            }
            if value > LONGEST_VALUE {
                return Err(damaged(format!(
                    "element {index} has {value} bytes; up to {LONGEST_VALUE} are read"
                )));
            }
            free = usize::try_from(start + key + value).expect("it was compared with a length");
        }
        Ok(node)
    }

    fn ordered(self) -> Result<Self, Error> {
        let Some(index) = (1..self.count).find(|index| self.key(index - 1) >= self.key(*index)) else {
            return Ok(self);
        };
        Err(Error::damaged(self.page, format!("the key of element {index} does not follow the one before")))
    }

    fn place(&self, index: usize) -> Place {
        assert!(index < self.count, "page {} has {} elements", self.page, self.count);
        let at = HEAD_BYTES + index * ELEMENT_BYTES;
        let (position, key, value) = numbers(self.kind, &self.bytes, at);
        let [position, key, value] = [position, key, value]
            .map(|number| usize::try_from(number).expect("it was compared with a length"));
        let start = at + position;
        Place { key: start..start + key, value: start + key..start + key + value }
    }

    pub(crate) fn key(&self, index: usize) -> &[u8] {
        match &self.keys {
            Some(keys) => &keys[index],
            None => &self.bytes[self.place(index).key],
        }
    }

    /// Of a leaf.
    pub(crate) fn value(&self, index: usize) -> Value<'_> {
        let place = self.place(index).value;
        if self.keys.is_some() { Value::InFile(place) } else { Value::Kept(&self.bytes[place]) }
    }

    /// Of a leaf: whether the value is a bucket.
    pub(crate) fn is_bucket(&self, index: usize) -> bool {
        u32_at(&self.bytes, HEAD_BYTES + index * ELEMENT_BYTES) == IS_BUCKET
    }

    /// Of a branch: the child's page.
    pub(crate) fn child(&self, index: usize) -> u64 {
        u64_at(&self.bytes, HEAD_BYTES + index * ELEMENT_BYTES + 8)
    }
}
