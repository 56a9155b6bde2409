//! The second pass: the file, from its first byte to its last.

use std::io::Write;

use crate::Error;
use crate::meta::Meta;
use crate::page::{ELEMENT_BYTES, HEAD_BYTES, Head, IS_BUCKET, Kind, PAGE_BYTES};
use crate::shape::{FREELIST_PAGE, Full, Layout, Shape, Step};

/// Writes a file, given the records whose lengths [`Sizes`](crate::Sizes) was given, in the same order. `W` is written
/// to in pieces of any size.
#[derive(Debug)]
pub struct Writer<W> {
    shape: Shape,
    layout: Layout,
    pages: Pages<W>,
}

impl<W: Write> Writer<W> {
    /// Writes what stands before the first bucket.
    pub fn begin(sink: W, layout: Layout) -> Result<Self, Error> {
        let mut pages = Pages {
            sink,
            end: layout.pages,
            bucket: Draft::default(),
            root: Draft::default(),
            name: Vec::new(),
        };
        for txn in [0, 1] {
            let meta = Meta {
                page_bytes: PAGE_BYTES as u32,
                root: layout.root,
                sequence: 0,
                freelist: Some(FREELIST_PAGE),
                pages: layout.pages,
                txn,
            };
            pages.padded(&meta.encode())?;
        }
        let freelist = Head { page: FREELIST_PAGE, kind: Kind::Freelist as u16, count: 0, more: 0 };
        pages.padded(&freelist.encode())?;
        Ok(Self { shape: Shape::default(), layout, pages })
    }

    /// Begins the next bucket; names ascend.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.shape.bucket(name.len(), &mut |step| self.pages.take(step))?;
        if !self.pages.name.is_empty() && *self.pages.name >= *name {
            return Err(Error::Records("have buckets that do not ascend"));
        }
        self.pages.name = name.to_owned();
        self.pages.bucket = Draft::default();
        Ok(())
    }

    /// Adds a record to the bucket that was begun last; keys ascend.
    pub fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.shape.record(key.len(), value.len(), &mut |step| self.pages.take(step))?;
        let draft = &mut self.pages.bucket;
        if !draft.last_key.is_empty() && *draft.last_key >= *key {
            return Err(Error::Records("have keys that do not ascend"));
        }
        draft.last_key.clear();
        draft.last_key.extend_from_slice(key);
        draft.level(0).add(key, &[value], Rest::Flags(0));
        Ok(())
    }

    /// Writes what is left, and flushes.
    pub fn finish(mut self) -> Result<W, Error> {
        let layout = self.shape.finish(&mut |step| self.pages.take(step))?;
        if layout != self.layout {
            return Err(DIFFERS);
        }
        self.pages.sink.flush()?;
        Ok(self.pages.sink)
    }
}

const DIFFERS: Error = Error::Records("differ from those of the first pass");

#[derive(Debug)]
struct Pages<W> {
    sink: W,
    /// Pages that the file may have.
    end: u64,
    /// The bucket that was begun last.
    bucket: Draft,
    root: Draft,
    /// The bucket's name.
    name: Vec<u8>,
}

/// What waits for pages that are not full, on each level of a tree; leaf first.
#[derive(Debug, Default)]
struct Draft {
    levels: Vec<Waiting>,
    last_key: Vec<u8>,
}

#[derive(Debug, Default)]
struct Waiting {
    elements: Vec<Element>,
    /// Keys and values, one after the other.
    data: Vec<u8>,
}

#[derive(Debug)]
struct Element {
    key_bytes: u32,
    value_bytes: u32,
    rest: Rest,
}

/// What an element has besides lengths.
#[derive(Debug, Clone, Copy)]
enum Rest {
    /// In a leaf.
    Flags(u32),
    /// In a branch: the child's page.
    Child(u64),
}

impl Draft {
    fn level(&mut self, level: usize) -> &mut Waiting {
        while self.levels.len() <= level {
            self.levels.push(Waiting::default());
        }
        &mut self.levels[level]
    }
}

impl Waiting {
    /// Adds an element whose value comes in parts.
    fn add(&mut self, key: &[u8], value: &[&[u8]], rest: Rest) {
        let length = |bytes: usize| u32::try_from(bytes).expect("lengths were checked");
        let value_bytes = length(value.iter().map(|part| part.len()).sum());
        self.elements.push(Element { key_bytes: length(key.len()), value_bytes, rest });
        self.data.extend_from_slice(key);
        value.iter().for_each(|part| self.data.extend_from_slice(part));
    }

    /// The first so many elements as a page; without zeros up to its end.
    fn encode(&self, count: usize, page: u64, more: u64) -> (Vec<u8>, usize) {
        let elements = &self.elements[..count];
        let kind = match elements.first() {
            Some(Element { rest: Rest::Child(_), .. }) => Kind::Branch,
            _ => Kind::Leaf,
        };
        let head = Head {
            page,
            kind: kind as u16,
            count: u16::try_from(count).expect("a page holds fewer elements"),
            more: u32::try_from(more).expect("a run holds a few values"),
        };
        let mut bytes = Vec::with_capacity(HEAD_BYTES + count * ELEMENT_BYTES);
        bytes.extend_from_slice(&head.encode());
        let mut taken = 0;
        for (at, element) in elements.iter().enumerate() {
            // Counted from the element's own first byte.
            let position =
                u32::try_from((count - at) * ELEMENT_BYTES + taken).expect("a run holds a few values");
            let (numbers, child) = match element.rest {
                Rest::Flags(flags) => ([flags, position, element.key_bytes, element.value_bytes], None),
                Rest::Child(page) => ([position, element.key_bytes, 0, 0], Some(page)),
            };
            numbers.iter().for_each(|number| bytes.extend_from_slice(&number.to_le_bytes()));
            if let Some(page) = child {
                let end = bytes.len();
                bytes[end - 8..].copy_from_slice(&page.to_le_bytes());
            }
            taken += element.key_bytes as usize + element.value_bytes as usize;
        }
        (bytes, taken)
    }
}

impl<W: Write> Pages<W> {
    fn take(&mut self, step: Step) -> Result<(), Error> {
        match step {
            Step::OfBucket(full) => write_full(&mut self.sink, self.end, &mut self.bucket, full),
            Step::OfRoot(full) => write_full(&mut self.sink, self.end, &mut self.root, full),
            Step::BucketEnds { root } => {
                let mut entry = [0; 16];
                entry[..8].copy_from_slice(&root.unwrap_or(0).to_le_bytes());
                let leaf = self.bucket.level(0);
                let (head, _) = leaf.encode(leaf.elements.len(), 0, 0);
                let inline: &[&[u8]] = if root.is_none() { &[&entry, &head, &leaf.data] } else { &[&entry] };
                self.root.level(0).add(&self.name, inline, Rest::Flags(IS_BUCKET));
                Ok(())
            }
        }
    }

    /// A page that begins with `bytes`.
    fn padded(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.sink.write_all(bytes)?;
        Ok(self.sink.write_all(&[0; PAGE_BYTES][bytes.len()..])?)
    }
}

/// Writes a page of what waits in `draft`, and has it wait for a place in its parent.
fn write_full(sink: &mut impl Write, end: u64, draft: &mut Draft, full: Full) -> Result<(), Error> {
    if full.page + full.pages > end {
        return Err(DIFFERS);
    }
    let waiting = draft.level(full.level);
    let (head, taken) = waiting.encode(full.elements, full.page, full.pages - 1);
    sink.write_all(&head)?;
    sink.write_all(&waiting.data[..taken])?;
    let used = head.len() + taken;
    sink.write_all(&[0; PAGE_BYTES][..used.next_multiple_of(PAGE_BYTES) - used])?;

    let first = waiting.elements.first().map_or(0, |element| element.key_bytes as usize);
    let key = waiting.data[..first].to_vec();
    waiting.elements.drain(..full.elements);
    waiting.data.drain(..taken);
    draft.level(full.level + 1).add(&key, &[], Rest::Child(full.page));
    Ok(())
}
