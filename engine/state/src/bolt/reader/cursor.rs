//! Iterates over a bucket.

use std::borrow::Cow;

use crate::bolt::node::{MAX_CACHED_BYTES, Node, Value};
use crate::bolt::page::Kind;
use crate::bolt::reader::check::PageSet;
use crate::bolt::reader::{Bucket, Location};
use crate::bolt::{Error, Reader, Source};

/// The maximum tree depth. Even with two children per branch, a deeper tree would run out of page numbers.
const MAX_DEPTH: usize = 64;

/// An entry of a bucket.
#[derive(Debug)]
pub enum Entry<'c> {
    /// A value.
    Record {
        /// Its key.
        key: &'c [u8],
        /// The value.
        value: &'c [u8],
    },
    /// A nested bucket.
    Bucket {
        /// Its name.
        name: &'c [u8],
        /// The handle for [`Reader::cursor`].
        bucket: Bucket,
    },
}

/// Iterates over a bucket in key order.
#[derive(Debug)]
pub struct Cursor<'f, S> {
    reader: &'f Reader<S>,
    /// From the root to the leaf that is being read.
    path: Vec<Visit<'f>>,
    /// The last returned value, if its node does not cache it.
    large: Cow<'f, [u8]>,
    /// The number of pages read. Without a cycle it cannot exceed those of the file.
    visited: u64,
    /// All visited pages, during a check of the whole file.
    pub(crate) seen: Option<PageSet>,
}

#[derive(Debug)]
struct Visit<'f> {
    node: Node<'f>,
    /// The index of the element after the current one.
    next: usize,
}

impl<'f, S: Source> Cursor<'f, S> {
    pub(crate) fn new(reader: &'f Reader<S>, bucket: Bucket, seen: Option<PageSet>) -> Result<Self, Error> {
        let mut cursor = Self { reader, path: Vec::new(), large: Cow::default(), visited: 0, seen };
        match bucket.location {
            Location::Page(root) => cursor.descend(root)?,
            Location::Inline { page, leaf } => {
                let node = Node::new(page, Cow::Owned(leaf))?;
                let refers_to_pages =
                    node.kind == Kind::Branch || (0..node.count).any(|index| node.is_bucket(index));
                if refers_to_pages {
                    return Err(Error::corrupt(page, "an inline bucket in it refers to other pages"));
                }
                cursor.path.push(Visit { node, next: 0 });
            }
        }
        Ok(cursor)
    }

    /// The next entry, or `None` after the last one.
    #[expect(
        clippy::should_implement_trait,
        reason = "an entry borrows from the cursor, which no iterator permits"
    )]
    pub fn next(&mut self) -> Result<Option<Entry<'_>>, Error> {
        self.large = Cow::default();
        if !self.advance()? {
            return Ok(None);
        }
        let Visit { node, next } = self.path.last().expect("the path ends at a leaf");
        let index = next - 1;
        let key = node.key(index);
        let value = match node.value(index) {
            Value::Cached(value) => value,
            Value::InFile(location) if node.is_bucket(index) && location.len() as u64 > MAX_CACHED_BYTES => {
                return Err(Bucket::invalid_entry(node.page, location.len()));
            }
            Value::InFile(location) => {
                self.large = self.reader.read(node.page, location.start as u64, location.len())?;
                &self.large
            }
        };
        if node.is_bucket(index) {
            return Ok(Some(Entry::Bucket { name: key, bucket: Bucket::decode(node.page, value)? }));
        }
        Ok(Some(Entry::Record { key, value }))
    }

    /// Moves to the next element of a leaf, and returns whether there is one.
    fn advance(&mut self) -> Result<bool, Error> {
        while let Some(visit) = self.path.last_mut() {
            let index = visit.next;
            if index == visit.node.count {
                self.path.pop();
                continue;
            }
            visit.next += 1;
            if visit.node.kind == Kind::Leaf {
                return Ok(true);
            }
            let child = visit.node.child(index);
            self.descend(child)?;
        }
        Ok(false)
    }

    /// Descends to a child of the path's last branch.
    fn descend(&mut self, page: u64) -> Result<(), Error> {
        let (node, pages) = self.reader.node(page)?;
        if let Some(seen) = &mut self.seen {
            seen.add_run(page, pages, "more than one page refers to it")?;
        }
        self.visited += pages;
        if self.path.len() == MAX_DEPTH || self.visited > self.reader.pages() {
            return Err(Error::corrupt(page, "the branches above it form a cycle"));
        }
        if node.kind == Kind::Branch && node.count == 0 {
            return Err(Error::corrupt(page, "it is a branch without children"));
        }
        self.check_key_range(&node)?;
        self.path.push(Visit { node, next: 0 });
        Ok(())
    }

    /// Checks that the node's keys lie between its ancestors' separator keys.
    fn check_key_range(&self, node: &Node<'f>) -> Result<(), Error> {
        let Some(parent) = self.path.last() else { return Ok(()) };
        if node.count == 0 {
            return Ok(());
        }
        let lower_bound = parent.node.key(parent.next - 1);
        // The upper bound is the next key of the nearest ancestor that has one.
        let ancestor = self.path.iter().rfind(|visit| visit.next < visit.node.count);
        let upper_bound = ancestor.map(|visit| visit.node.key(visit.next));
        if node.key(0) < lower_bound || upper_bound.is_some_and(|bound| node.key(node.count - 1) >= bound) {
            return Err(Error::corrupt(node.page, "its keys are outside its parent's range"));
        }
        Ok(())
    }
}
