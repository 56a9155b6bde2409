//! Reads one bucket sequentially, while the rest of its file is still being received.

use std::borrow::Cow;
use std::io::{self, Read};
use std::ops::Range;

use crate::bolt::node::{MAX_CACHED_BYTES, MAX_VALUE_BYTES, Node, Value};
use crate::bolt::page::{Kind, PAGE_BYTES, PageHeader};
use crate::bolt::reader::Location;
use crate::bolt::{Bucket, Error};

const PAGE: u64 = PAGE_BYTES as u64;
/// A node from [`Writer`](crate::bolt::Writer) contains at most one large value.
const MAX_RUN_BYTES: u64 = MAX_VALUE_BYTES + MAX_CACHED_BYTES;
/// A branch has at most 255 children and directly follows them, on each of a few levels.
const MAX_ORPHANS: usize = 4096;

/// The pages of one bucket, in the order in which [`Writer`](crate::bolt::Writer) emits them.
#[derive(Debug)]
pub struct BucketStream<R> {
    stream: R,
    /// The pages not yet read.
    pages: Range<u64>,
    /// Pages that no branch has referenced yet, ascending.
    orphans: Vec<u64>,
}

/// Proof that the streamed pages formed one complete tree.
#[derive(Debug, Clone, Copy)]
pub struct StreamedBucket {
    root: u64,
}

impl StreamedBucket {
    /// Whether the tree is this bucket. Only the root bucket, at the end of the file, can confirm that.
    pub fn is(self, bucket: &Bucket) -> bool {
        matches!(bucket.location, Location::Page(root) if root == self.root)
    }
}

impl<R: Read> BucketStream<R> {
    /// `stream` is positioned at the start of `bytes`, the range that
    /// `Sizes::previous_bucket` gave the sender. Nothing after that range is read.
    pub fn new(stream: R, bytes: Range<u64>) -> Result<Self, Error> {
        if !bytes.start.is_multiple_of(PAGE) || !bytes.end.is_multiple_of(PAGE) {
            return Err(Error::Foreign(format!("bytes {bytes:?} are not whole pages")));
        }
        Ok(Self { stream, pages: bytes.start / PAGE..bytes.end / PAGE, orphans: Vec::new() })
    }

    /// Passes every key and value to `each`, which must check that keys ascend across leaves.
    pub fn records<E: From<Error>>(
        mut self,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<StreamedBucket, E> {
        let mut run = Vec::new();
        while !self.pages.is_empty() {
            let node = self.next_node(&mut run)?;
            for index in 0..node.count {
                if node.kind == Kind::Branch {
                    self.mark_referenced(node.child(index))?;
                    continue;
                }
                match node.value(index) {
                    Value::Cached(value) if !node.is_bucket(index) => each(node.key(index), value)?,
                    _ => return Err(Error::corrupt(node.page, "it has a bucket among its records").into()),
                }
            }
            self.orphans.push(node.page);
            if self.orphans.len() > MAX_ORPHANS {
                break;
            }
        }
        match self.orphans[..] {
            [root] => Ok(StreamedBucket { root }),
            _ => Err(Error::corrupt(self.pages.start, "the pages before it are not one tree").into()),
        }
    }

    fn mark_referenced(&mut self, child: u64) -> Result<(), Error> {
        let Ok(at) = self.orphans.binary_search(&child) else {
            return Err(Error::corrupt(child, "it does not come before its only parent"));
        };
        self.orphans.remove(at);
        Ok(())
    }

    fn next_node<'r>(&mut self, run: &'r mut Vec<u8>) -> Result<Node<'r>, Error> {
        let page = self.pages.start;
        self.read(run, 0..PAGE_BYTES)?;
        let header = PageHeader::decode(run);
        let pages = header.pages();
        if header.page != page || pages > self.pages.end - page || pages * PAGE > MAX_RUN_BYTES {
            let reason = format!("its header has page number {} and {pages} pages", header.page);
            return Err(Error::corrupt(page, reason));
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
