//! Which record comes to lie on which page: decided from lengths alone, so that a pass which only counts and the one
//! that writes agree.

use std::ops::Range;

use crate::Error;
use crate::page::{BUCKET_BYTES, ELEMENT_BYTES, HEAD_BYTES, PAGE_BYTES, check_lengths};

/// Pages 0 and 1 are meta pages, 2 is an empty freelist.
pub(crate) const FREELIST_PAGE: u64 = 2;
const FIRST_PAGE: u64 = 3;
/// A bucket whose only leaf is no larger lies in its parent, as with bbolt.
const LARGEST_INLINE: usize = PAGE_BYTES / 4;
/// bbolt panics when it deletes below a branch with a single child.
const FEWEST_CHILDREN: usize = 2;

/// What a file is going to be: the result of the first pass, which the second needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    pub(crate) pages: u64,
    pub(crate) root: u64,
}

impl Layout {
    /// Length of the file.
    pub fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// The first pass: told the lengths of all that is going to be written, in the same order.
#[derive(Debug, Default)]
pub struct Sizes {
    shape: Shape,
}

impl Sizes {
    /// Of a file without buckets.
    pub fn new() -> Self {
        Self::default()
    }

    /// Begins the next bucket.
    pub fn bucket(&mut self, name_bytes: usize) -> Result<(), Error> {
        self.shape.bucket(name_bytes, &mut |_| Ok(()))
    }

    /// Adds a record to the bucket that was begun last.
    pub fn record(&mut self, key_bytes: usize, value_bytes: usize) -> Result<(), Error> {
        self.shape.record(key_bytes, value_bytes, &mut |_| Ok(()))
    }

    /// The bytes of the file that the bucket before the current one takes, for [`Arriving`](crate::Arriving). A small
    /// bucket lies in the root, and has none of its own.
    pub fn previous_bucket(&self) -> Range<u64> {
        let offset = |given| (FIRST_PAGE + given) * PAGE_BYTES as u64;
        offset(self.shape.previous.start)..offset(self.shape.previous.end)
    }

    /// All buckets were brought.
    pub fn finish(mut self) -> Result<Layout, Error> {
        self.shape.finish(&mut |_| Ok(()))
    }
}

/// What the shape tells the writer to do, in the order of the file.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    /// Write a page of the bucket that was begun last.
    OfBucket(Full),
    /// Write a page of the root, which has the buckets' names.
    OfRoot(Full),
    /// The bucket is complete: its entry, with the page of its root, or with its only leaf, belongs to the root.
    BucketEnds { root: Option<u64> },
}

/// A page, or run of pages, that takes no more.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Full {
    /// 0 for leaves, 1 for their parents, and so on.
    pub(crate) level: usize,
    /// How many of the elements that wait on this level it takes.
    pub(crate) elements: usize,
    pub(crate) page: u64,
    pub(crate) pages: u64,
}

type Steps<'a> = &'a mut dyn FnMut(Step) -> Result<(), Error>;

#[derive(Debug, Default)]
pub(crate) struct Shape {
    /// Pages given out, without those before [`FIRST_PAGE`].
    given: u64,
    /// How many that were when the current bucket began.
    given_before: u64,
    /// Those of the bucket before it.
    previous: Range<u64>,
    /// Length of the name, and the bucket's tree.
    bucket: Option<(usize, Tree)>,
    root: Tree,
}

impl Shape {
    pub(crate) fn bucket(&mut self, name: usize, steps: Steps<'_>) -> Result<(), Error> {
        self.end_bucket(steps)?;
        check_lengths(name, 0)?;
        self.given_before = self.given;
        self.bucket = Some((name, Tree::default()));
        Ok(())
    }

    pub(crate) fn record(&mut self, key: usize, value: usize, steps: Steps<'_>) -> Result<(), Error> {
        check_lengths(key, value)?;
        let (_, tree) = self.bucket.as_mut().ok_or(Error::Records("come before the first bucket"))?;
        tree.record(&mut self.given, key, value, &mut |full| steps(Step::OfBucket(full)))
    }

    pub(crate) fn finish(&mut self, steps: Steps<'_>) -> Result<Layout, Error> {
        self.end_bucket(steps)?;
        let root = self.root.finish(&mut self.given, &mut |full| steps(Step::OfRoot(full)))?;
        Ok(Layout { pages: FIRST_PAGE + self.given, root })
    }

    fn end_bucket(&mut self, steps: Steps<'_>) -> Result<(), Error> {
        let Some((name, mut tree)) = self.bucket.take() else { return Ok(()) };
        let (root, inline) = match tree.inline() {
            Some(bytes) => (None, bytes),
            None => (Some(tree.finish(&mut self.given, &mut |full| steps(Step::OfBucket(full)))?), 0),
        };
        self.previous = self.given_before..self.given;
        let entry = BUCKET_BYTES + inline;
        self.root.record(&mut self.given, name, entry, &mut |full| steps(Step::OfRoot(full)))?;
        steps(Step::BucketEnds { root })
    }
}

type Fulls<'a> = &'a mut dyn FnMut(Full) -> Result<(), Error>;

/// A tree that grows at its right edge: one page in the making on each level.
#[derive(Debug, Default)]
struct Tree {
    /// Leaf first.
    levels: Vec<Making>,
    /// The page that was full last.
    newest: u64,
}

/// A page in the making.
#[derive(Debug, Default)]
struct Making {
    elements: usize,
    /// Of elements, keys and values.
    bytes: usize,
    /// Lengths of the first and of the last key.
    first: usize,
    last: usize,
}

impl Making {
    /// Whether there is room without a further page.
    fn takes(&self, element: usize) -> bool {
        let used = HEAD_BYTES + self.bytes;
        used + element <= used.next_multiple_of(PAGE_BYTES)
    }

    fn add(&mut self, key: usize, element: usize) {
        if self.elements == 0 {
            self.first = key;
        }
        self.last = key;
        self.elements += 1;
        self.bytes += element;
    }
}

impl Tree {
    fn record(&mut self, given: &mut u64, key: usize, value: usize, fulls: Fulls<'_>) -> Result<(), Error> {
        if self.levels.is_empty() {
            self.levels.push(Making::default());
        }
        let element = ELEMENT_BYTES + key + value;
        if self.levels[0].elements > 0 && !self.levels[0].takes(element) {
            let leaf = std::mem::take(&mut self.levels[0]);
            self.fill(given, 0, &leaf, fulls)?;
            self.child(given, 1, leaf.first, fulls)?;
        }
        self.levels[0].add(key, element);
        Ok(())
    }

    /// Adds a full page to its parent on `level`, and that to its own if it is full, and so on.
    fn child(
        &mut self,
        given: &mut u64,
        level: usize,
        mut key: usize,
        fulls: Fulls<'_>,
    ) -> Result<(), Error> {
        for level in level.. {
            if level == self.levels.len() {
                self.levels.push(Making::default());
            }
            let element = ELEMENT_BYTES + key;
            let making = &mut self.levels[level];
            if making.elements <= FEWEST_CHILDREN || making.takes(element) {
                making.add(key, element);
                return Ok(());
            }
            // The last child stays for the next page: no page ends up with one only.
            let mut next = Making::default();
            next.add(making.last, ELEMENT_BYTES + making.last);
            next.add(key, element);
            let mut full = std::mem::replace(making, next);
            full.elements -= 1;
            full.bytes -= ELEMENT_BYTES + full.last;
            self.fill(given, level, &full, fulls)?;
            key = full.first;
        }
        unreachable!("a tree has fewer levels than numbers")
    }

    /// Whoever waits gets its page. Returns the root's.
    fn finish(&mut self, given: &mut u64, fulls: Fulls<'_>) -> Result<u64, Error> {
        if self.levels.is_empty() {
            self.levels.push(Making::default());
        }
        let mut level = 0;
        while level < self.levels.len() {
            let full = std::mem::take(&mut self.levels[level]);
            self.fill(given, level, &full, fulls)?;
            level += 1;
            if level < self.levels.len() {
                self.child(given, level, full.first, fulls)?;
            }
        }
        Ok(self.newest)
    }

    /// Bytes of the only leaf, if it is small enough to lie in the parent.
    fn inline(&self) -> Option<usize> {
        let bytes = HEAD_BYTES + self.levels.first().map_or(0, |leaf| leaf.bytes);
        (self.levels.len() <= 1 && bytes <= LARGEST_INLINE).then_some(bytes)
    }

    fn fill(&mut self, given: &mut u64, level: usize, full: &Making, fulls: Fulls<'_>) -> Result<(), Error> {
        let pages = (HEAD_BYTES + full.bytes).div_ceil(PAGE_BYTES) as u64;
        self.newest = FIRST_PAGE + *given;
        *given += pages;
        fulls(Full { level, elements: full.elements, page: self.newest, pages })
    }
}
