//! Iterates over a bucket.

use std::borrow::Cow;

use crate::node::{MAX_CACHED_BYTES, Node, Value};
use crate::page::Kind;
use crate::reader::check::PageSet;
use crate::reader::{Bucket, Location};
use crate::{Error, Reader, Source};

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
    visited: u64,
    /// All visited pages, during a check of the whole file.
    pub(crate) seen: Option<PageSet>,
}

#[derive(Debug)]
struct Visit<'f> {
    node: Node<'f>,
    next: usize,
}

impl<'f, S: Source> Cursor<'f, S> {
    pub(crate) fn new(reader: &'f Reader<S>, bucket: Bucket, seen: Option<PageSet>) -> Result<Self, Error> {
        let mut cursor = Self { reader, path: Vec::new(), large: Cow::default(), visited: 0, seen };
        match bucket.location {
            Location::Page(root) => cursor.descend(root)?,
            Location::Inline { page, leaf } => {
                let node = Node::new(page, Cow::Owned(leaf))?;
                let has_bucket =
                    (0..node.count).any(|index| node.kind == Kind::Leaf && node.is_bucket(index));
                if node.kind == Kind::Branch || has_bucket {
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
        loop {
            let Some(visit) = self.path.last_mut() else { return Ok(None) };
            if visit.next == visit.node.count {
                self.path.pop();
                continue;
            }
            visit.next += 1;
            if visit.node.kind == Kind::Leaf {
                break;
            }
            let child = visit.node.child(visit.next - 1);
            self.descend(child)?;
        }
        let Visit { node, next } = self.path.last().expect("the loop ends at a leaf");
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
        Ok(Some(match node.is_bucket(index) {
            true => Entry::Bucket { name: key, bucket: Bucket::decode(node.page, value)? },
            false => Entry::Record { key, value },
        }))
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
        let (Some(parent), true) = (self.path.last(), node.count > 0) else { return Ok(()) };
        let after = self.path.iter().rev().find(|visit| visit.next < visit.node.count);
        let follows = parent.node.key(parent.next - 1) <= node.key(0);
        if !follows || after.is_some_and(|visit| visit.node.key(visit.next) <= node.key(node.count - 1)) {
            return Err(Error::corrupt(node.page, "its keys are outside its parent's range"));
        }
        Ok(())
    }
}
