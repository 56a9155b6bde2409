//! A walk through a bucket.

use std::borrow::Cow;

use crate::check::PageSet;
use crate::node::{KEPT_BYTES, Node, Value};
use crate::page::Kind;
use crate::reader::{Bucket, Place};
use crate::{Error, Reader, Source};

/// Levels of a tree: with two children in each branch there are no pages for more.
const DEEPEST: usize = 64;

/// What a bucket has under a key.
#[derive(Debug)]
pub enum Entry<'c> {
    /// A value.
    Record {
        /// Its key.
        key: &'c [u8],
        /// The value.
        value: &'c [u8],
    },
    /// Another bucket.
    Bucket {
        /// Its name.
        name: &'c [u8],
        /// What [`Reader::cursor`] needs.
        bucket: Bucket,
    },
}

/// Goes through a bucket, from the first key to the last.
#[derive(Debug)]
pub struct Cursor<'f, S> {
    reader: &'f Reader<S>,
    /// From the root to the leaf that is being read.
    path: Vec<Visit<'f>>,
    /// The value given out last, if its node does not keep it.
    long: Cow<'f, [u8]>,
    /// Pages looked at.
    visited: u64,
    /// Where all pages that were ever looked at are noted, when the whole file is checked.
    pub(crate) seen: Option<PageSet>,
}

#[derive(Debug)]
struct Visit<'f> {
    node: Node<'f>,
    /// The element to look at next.
    next: usize,
}

impl<'f, S: Source> Cursor<'f, S> {
    pub(crate) fn new(reader: &'f Reader<S>, bucket: Bucket, seen: Option<PageSet>) -> Result<Self, Error> {
        let mut cursor = Self { reader, path: Vec::new(), long: Cow::default(), visited: 0, seen };
        match bucket.place {
            Place::Page(root) => cursor.descend(root)?,
            Place::Inline { page, leaf } => {
                let node = Node::new(page, Cow::Owned(leaf))?;
                let has_bucket =
                    (0..node.count).any(|index| node.kind == Kind::Leaf && node.is_bucket(index));
                if node.kind == Kind::Branch || has_bucket {
                    return Err(Error::damaged(page, "a bucket that lies in it refers to other pages"));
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
        self.long = Cow::default();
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
            Value::Kept(value) => value,
            Value::InFile(place) if node.is_bucket(index) && place.len() as u64 > KEPT_BYTES => {
                return Err(Bucket::misfit(node.page, place.len()));
            }
            Value::InFile(place) => {
                self.long = self.reader.read(node.page, place.start as u64, place.len())?;
                &self.long
            }
        };
        Ok(Some(match node.is_bucket(index) {
            true => Entry::Bucket { name: key, bucket: Bucket::decode(node.page, value)? },
            false => Entry::Record { key, value },
        }))
    }

    /// Goes on with a page that the path's last branch refers to.
    fn descend(&mut self, page: u64) -> Result<(), Error> {
        let (node, pages) = self.reader.node(page)?;
        if let Some(seen) = &mut self.seen {
            seen.add_run(page, pages, "more than one page refers to it")?;
        }
        self.visited += pages;
        if self.path.len() == DEEPEST || self.visited > self.reader.pages() {
            return Err(Error::damaged(page, "the branches above it lead in circles"));
        }
        if node.kind == Kind::Branch && node.count == 0 {
            return Err(Error::damaged(page, "it is a branch without children"));
        }
        self.compare_with_parents(&node)?;
        self.path.push(Visit { node, next: 0 });
        Ok(())
    }

    /// Keys lie between those that the branches above have for this page and for the one after it.
    fn compare_with_parents(&self, node: &Node<'f>) -> Result<(), Error> {
        let (Some(parent), true) = (self.path.last(), node.count > 0) else { return Ok(()) };
        let after = self.path.iter().rev().find(|visit| visit.next < visit.node.count);
        let follows = parent.node.key(parent.next - 1) <= node.key(0);
        if !follows || after.is_some_and(|visit| visit.node.key(visit.next) <= node.key(node.count - 1)) {
            return Err(Error::damaged(node.page, "its keys are not those that the branch above has for it"));
        }
        Ok(())
    }
}
