//! The second pass, which writes the file sequentially.

use std::io::Write;

use bytes::BufMut as _;

use crate::bolt::Error;
use crate::bolt::layout::{FREELIST_PAGE, FullPage, Layout, Planner, Step};
use crate::bolt::page::{
    BUCKET_BYTES, INLINE_ROOT, IS_BUCKET, Kind, META_PAGES, Meta, PAGE_BYTES, PageHeader, element_offset,
};

/// Writes a file from the records whose lengths [`Sizes`](crate::bolt::Sizes) received, in the same order. Writes to `W` have
/// any size.
#[derive(Debug)]
pub struct Writer<W> {
    planner: Planner,
    layout: Layout,
    pages: Pages<W>,
}

impl<W: Write> Writer<W> {
    /// Writes the meta pages and the freelist.
    pub fn begin(sink: W, layout: Layout) -> Result<Self, Error> {
        let mut pages = Pages {
            sink,
            end: layout.pages,
            bucket: PendingTree::default(),
            root: PendingTree::default(),
            name: Vec::new(),
        };
        for txn in 0..META_PAGES {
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
        let freelist = PageHeader { page: FREELIST_PAGE, kind: Kind::Freelist as u16, count: 0, overflow: 0 };
        pages.padded(&freelist.encode())?;
        Ok(Self { planner: Planner::default(), layout, pages })
    }

    /// Begins the next bucket. Names must ascend.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.planner.bucket(name.len(), &mut |step| self.pages.execute(step))?;
        if !self.pages.name.is_empty() && *self.pages.name >= *name {
            return Err(Error::Records("have buckets that do not ascend"));
        }
        self.pages.name = name.to_owned();
        self.pages.bucket = PendingTree::default();
        Ok(())
    }

    /// Adds a record to the current bucket. Keys must ascend.
    pub fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.planner.record(key.len(), value.len(), &mut |step| self.pages.execute(step))?;
        let tree = &mut self.pages.bucket;
        if !tree.last_key.is_empty() && *tree.last_key >= *key {
            return Err(Error::Records("have keys that do not ascend"));
        }
        tree.last_key.clear();
        tree.last_key.extend_from_slice(key);
        tree.level(0).add(key, &[value], ElementExtra::Flags(0));
        Ok(())
    }

    /// Writes the remaining pages, and flushes.
    pub fn finish(mut self) -> Result<W, Error> {
        let layout = self.planner.finish(&mut |step| self.pages.execute(step))?;
        if layout != self.layout {
            return Err(PASSES_DIFFER);
        }
        self.pages.sink.flush()?;
        Ok(self.pages.sink)
    }
}

const PASSES_DIFFER: Error = Error::Records("differ from those of the first pass");

#[derive(Debug)]
struct Pages<W> {
    sink: W,
    /// The page count from the first pass.
    end: u64,
    bucket: PendingTree,
    root: PendingTree,
    /// The name of the current bucket.
    name: Vec<u8>,
}

/// The elements of the open page on each level of a tree, leaf first.
#[derive(Debug, Default)]
struct PendingTree {
    levels: Vec<PendingPage>,
    last_key: Vec<u8>,
}

#[derive(Debug, Default)]
struct PendingPage {
    elements: Vec<Element>,
    /// Keys and values, one after the other.
    data: Vec<u8>,
}

#[derive(Debug)]
struct Element {
    key_bytes: u32,
    value_bytes: u32,
    extra: ElementExtra,
}

#[derive(Debug, Clone, Copy)]
enum ElementExtra {
    /// In a leaf.
    Flags(u32),
    /// In a branch: the child's page.
    Child(u64),
}

impl Element {
    /// `key_position` is the distance from the element's first byte to its key.
    fn encode(&self, key_position: u32, table: &mut Vec<u8>) {
        if let ElementExtra::Flags(flags) = self.extra {
            table.put_u32_le(flags);
        }
        table.put_u32_le(key_position);
        table.put_u32_le(self.key_bytes);
        match self.extra {
            ElementExtra::Flags(_) => table.put_u32_le(self.value_bytes),
            ElementExtra::Child(page) => table.put_u64_le(page),
        }
    }
}

impl PendingTree {
    fn level(&mut self, level: usize) -> &mut PendingPage {
        while self.levels.len() <= level {
            self.levels.push(PendingPage::default());
        }
        &mut self.levels[level]
    }
}

impl PendingPage {
    /// Adds an element whose value comes in parts.
    fn add(&mut self, key: &[u8], value: &[&[u8]], extra: ElementExtra) {
        let length = |bytes: usize| u32::try_from(bytes).expect("lengths were checked");
        let value_bytes = length(value.iter().map(|part| part.len()).sum());
        self.elements.push(Element { key_bytes: length(key.len()), value_bytes, extra });
        self.data.extend_from_slice(key);
        for part in value {
            self.data.extend_from_slice(part);
        }
    }

    /// Encodes the header and the first `count` elements. Also returns the length of their keys and values.
    fn encode(&self, count: usize, page: u64, overflow: u64) -> (Vec<u8>, usize) {
        let elements = &self.elements[..count];
        let kind = match elements.first() {
            Some(Element { extra: ElementExtra::Child(_), .. }) => Kind::Branch,
            _ => Kind::Leaf,
        };
        let header = PageHeader {
            page,
            kind: kind as u16,
            count: u16::try_from(count).expect("a page's element count fits"),
            overflow: u32::try_from(overflow).expect("a run contains only a few values"),
        };
        let table_bytes = element_offset(count);
        let mut table = Vec::with_capacity(table_bytes);
        table.extend_from_slice(&header.encode());
        let mut data_bytes = 0;
        for (index, element) in elements.iter().enumerate() {
            let key_position = table_bytes + data_bytes - element_offset(index);
            let key_position = u32::try_from(key_position).expect("a run contains only a few values");
            element.encode(key_position, &mut table);
            data_bytes += element.key_bytes as usize + element.value_bytes as usize;
        }
        (table, data_bytes)
    }
}

impl<W: Write> Pages<W> {
    fn execute(&mut self, step: Step) -> Result<(), Error> {
        match step {
            Step::OfBucket(full) => write_full(&mut self.sink, self.end, &mut self.bucket, full),
            Step::OfRoot(full) => write_full(&mut self.sink, self.end, &mut self.root, full),
            Step::BucketEnds { root } => {
                self.add_bucket_entry(root);
                Ok(())
            }
        }
    }

    /// Adds the current bucket to the root bucket. Without a root page, its only leaf is stored inline.
    fn add_bucket_entry(&mut self, root: Option<u64>) {
        let mut entry = [0; BUCKET_BYTES];
        (&mut entry[..]).put_u64_le(root.unwrap_or(INLINE_ROOT));
        let parent = self.root.level(0);
        if root.is_some() {
            parent.add(&self.name, &[&entry], ElementExtra::Flags(IS_BUCKET));
            return;
        }
        let leaf = self.bucket.level(0);
        let (table, _) = leaf.encode(leaf.elements.len(), 0, 0);
        parent.add(&self.name, &[&entry, &table, &leaf.data], ElementExtra::Flags(IS_BUCKET));
    }

    /// Writes a page that begins with `bytes`, padded with zeros.
    fn padded(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.sink.write_all(bytes)?;
        Ok(self.sink.write_all(&[0; PAGE_BYTES][bytes.len()..])?)
    }
}

/// Writes a page of pending elements, and adds it to its parent's pending elements.
fn write_full(sink: &mut impl Write, end: u64, tree: &mut PendingTree, full: FullPage) -> Result<(), Error> {
    if full.page + full.pages > end {
        return Err(PASSES_DIFFER);
    }
    let pending = tree.level(full.level);
    let (table, data_bytes) = pending.encode(full.elements, full.page, full.pages - 1);
    sink.write_all(&table)?;
    sink.write_all(&pending.data[..data_bytes])?;
    let used = table.len() + data_bytes;
    let padding = used.next_multiple_of(PAGE_BYTES) - used;
    sink.write_all(&[0; PAGE_BYTES][..padding])?;

    let first_key_bytes = pending.elements.first().map_or(0, |element| element.key_bytes as usize);
    let first_key = pending.data[..first_key_bytes].to_vec();
    pending.elements.drain(..full.elements);
    pending.data.drain(..data_bytes);
    tree.level(full.level + 1).add(&first_key, &[], ElementExtra::Child(full.page));
    Ok(())
}
