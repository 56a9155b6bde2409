//! A bucket that is read front to back, while the rest of its file is still on its way.

use std::borrow::Cow;
use std::io::{self, Read};
use std::ops::Range;

use crate::node::{KEPT_BYTES, LONGEST_VALUE, Node, Value};
use crate::page::{Head, Kind, PAGE_BYTES};
use crate::reader::Place;
use crate::{Bucket, Error};

const PAGE: u64 = PAGE_BYTES as u64;
/// A run of [`Writer`](crate::Writer)'s has one long value at most.
const LONGEST_RUN: u64 = LONGEST_VALUE + KEPT_BYTES;
/// A branch has 255 children at most and follows them at once, on each of a few levels.
const MOST_ORPHANS: usize = 4096;

/// The pages of one bucket, in the order in which [`Writer`](crate::Writer) gives them out.
#[derive(Debug)]
pub struct Arriving<R> {
    stream: R,
    /// Still to come.
    pages: Range<u64>,
    /// Pages that no branch has named yet, ascending.
    orphans: Vec<u64>,
}

/// What has arrived was one whole tree.
#[derive(Debug, Clone, Copy)]
pub struct Arrived {
    root: u64,
}

impl Arrived {
    /// Whether it was this bucket, which only the end of the file tells.
    pub fn is(self, bucket: &Bucket) -> bool {
        matches!(bucket.place, Place::Page(root) if root == self.root)
    }
}

impl<R: Read> Arriving<R> {
    /// `stream` stands at the first of `bytes`, which [`Sizes::previous_bucket`](crate::Sizes::previous_bucket) has told
    /// the writer. Nothing behind them is read.
    pub fn new(stream: R, bytes: Range<u64>) -> Result<Self, Error> {
        if !(bytes.start | bytes.end).is_multiple_of(PAGE) {
            return Err(Error::Foreign(format!("bytes {bytes:?} are not whole pages")));
        }
        Ok(Self { stream, pages: bytes.start / PAGE..bytes.end / PAGE, orphans: Vec::new() })
    }

    /// Gives every key and value to `each`. Whether keys ascend from one leaf to the next is for `each` to check.
    pub fn records<E: From<Error>>(
        mut self,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<Arrived, E> {
        let mut run = Vec::new();
        while !self.pages.is_empty() {
            let node = self.next_node(&mut run)?;
            for index in 0..node.count {
                match node.value(index) {
                    _ if node.kind == Kind::Branch => self.adopt(node.child(index))?,
                    Value::Kept(value) if !node.is_bucket(index) => each(node.key(index), value)?,
                    _ => return Err(Error::damaged(node.page, "it has a bucket among its records").into()),
                }
            }
            self.orphans.push(node.page);
            if self.orphans.len() > MOST_ORPHANS {
                break;
            }
        }
        match self.orphans[..] {
            [root] => Ok(Arrived { root }),
            _ => Err(Error::damaged(self.pages.start, "the pages before it are not one tree").into()),
        }
    }

    fn adopt(&mut self, child: u64) -> Result<(), Error> {
        let misplaced = |_| Error::damaged(child, "it does not come before its only parent");
        self.orphans.remove(self.orphans.binary_search(&child).map_err(misplaced)?);
        Ok(())
    }

    fn next_node<'r>(&mut self, run: &'r mut Vec<u8>) -> Result<Node<'r>, Error> {
        let page = self.pages.start;
        self.read(run, 0..PAGE_BYTES)?;
        let head = Head::decode(run);
        let pages = u64::from(head.more) + 1;
        if head.page != page || pages > self.pages.end - page || pages * PAGE > LONGEST_RUN {
            let reason = format!("it says that it is page {}, and {pages} pages long", head.page);
            return Err(Error::damaged(page, reason));
        }
        let bytes = (pages * PAGE) as usize;
        self.read(run, PAGE_BYTES..bytes)?;
        self.pages.start += pages;
        Node::new(page, Cow::Borrowed(&run[..bytes]))
    }

    fn read(&mut self, run: &mut Vec<u8>, part: Range<usize>) -> Result<(), Error> {
        let offset = self.pages.start * PAGE + part.start as u64;
        run.resize(run.len().max(part.end), 0);
        self.stream.read_exact(&mut run[part]).map_err(|source: io::Error| Error::Read { offset, source })
    }
}
