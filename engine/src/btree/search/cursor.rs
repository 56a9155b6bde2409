//! A cursor that iterates over a bucket in both directions.

use crate::error::Error;
use crate::limits::PAGE_BYTES;

use super::read::BucketView;
use crate::btree::Weight;
use crate::btree::cache::page_cache::ScanReadAhead;
use crate::btree::page::Page;

/// A position in one bucket. A new cursor is unpositioned until `seek`, `first` or `last` is called. An error makes it
/// unpositioned again.
pub(crate) struct Cursor<'t> {
    bucket: BucketView<'t>,
    /// The path from the root to a leaf; empty if unpositioned.
    frames: Vec<Frame<'t>>,
    key: Vec<u8>,
    /// Steps taken within the current leaf.
    steps: u32,
    children: ScanReadAhead,
    runs: ScanReadAhead,
}

/// Steps within a leaf before the next leaf is prefetched, so that short scans do not pay for it.
const STEPS_BEFORE_PREFETCH: u32 = 8;

#[derive(Clone, Copy)]
struct Frame<'t> {
    page: Page<'t>,
    index: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Back,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Skip {
    Nothing,
    /// Entries of weight [`Weight::Dead`].
    Dead,
}

impl<'t> Cursor<'t> {
    pub(crate) fn new(bucket: BucketView<'t>) -> Self {
        let (children, runs) = Default::default();
        Cursor { bucket, frames: Vec::new(), key: Vec::new(), steps: 0, children, runs }
    }

    /// Moves to the first key >= `key`. Returns false, and becomes unpositioned, if there is none.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<bool, Error> {
        let found = self.try_seek(key);
        self.build_key(found)
    }

    /// Moves to the last key < `key`. Returns false, and becomes unpositioned, if there is none.
    pub(crate) fn seek_before(&mut self, key: &[u8]) -> Result<bool, Error> {
        let found = self.descend_to(key).and_then(|()| self.try_step(Direction::Back, Skip::Nothing));
        self.build_key(found)
    }

    pub(crate) fn first(&mut self) -> Result<bool, Error> {
        let found = self.try_end(Direction::Forward);
        self.build_key(found)
    }

    pub(crate) fn last(&mut self) -> Result<bool, Error> {
        let found = self.try_end(Direction::Back);
        self.build_key(found)
    }

    /// Moves to the next key. After the last key the cursor becomes unpositioned and stays so.
    pub(crate) fn next(&mut self) -> Result<bool, Error> {
        self.step(Direction::Forward, Skip::Nothing)
    }

    /// The current leaf and the index in it; `None` if unpositioned.
    pub(crate) fn leaf(&self) -> Option<(Page<'t>, usize)> {
        self.frames.last().map(|leaf| (leaf.page, leaf.index))
    }

    /// Moves to the nearest key beyond the current leaf.
    pub(crate) fn next_leaf(&mut self, direction: Direction, skip: Skip) -> Result<bool, Error> {
        self.frames.pop();
        let found = self.try_step(direction, skip);
        self.build_key(found)
    }

    /// The current key; empty if unpositioned.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// The current value, which lives as long as the transaction; empty if unpositioned.
    pub(crate) fn value(&self) -> Result<&'t [u8], Error> {
        match self.frames.last() {
            Some(leaf) => self.bucket.value(leaf.page.value(leaf.index)),
            None => Ok(&[]),
        }
    }

    /// Like [`Cursor::value`], for a caller that will read the next values too.
    pub(crate) fn value_in_scan(&mut self) -> Result<&'t [u8], Error> {
        if let Some(leaf) = self.frames.last() {
            self.runs.step(&self.bucket, leaf.page, leaf.index, Direction::Forward);
        }
        self.value()
    }

    /// The length of the current value, without reading the value; 0 if unpositioned.
    pub(crate) fn value_len(&self) -> usize {
        self.frames.last().map_or(0, |leaf| leaf.page.value(leaf.index).len())
    }

    /// The weight of the current entry; dead if unpositioned.
    pub(crate) fn weight(&self) -> Weight {
        self.frames.last().map_or(Weight::Dead, |leaf| leaf.page.weight(leaf.index))
    }

    fn try_seek(&mut self, key: &[u8]) -> Result<bool, Error> {
        self.descend_to(key)?;
        if self.frames.last().is_some_and(|leaf| leaf.index < leaf.page.len()) {
            return Ok(true);
        }
        self.try_step(Direction::Forward, Skip::Nothing)
    }

    /// Sets the path to `key` or its insertion point, which may be the end of its leaf.
    fn descend_to(&mut self, key: &[u8]) -> Result<(), Error> {
        self.frames.clear();
        let Some(mut page) = self.bucket.root_page()? else { return Ok(()) };
        while !page.is_leaf() {
            let index = page.child_for(key);
            self.frames.push(Frame { page, index });
            page = self.bucket.child(page, index)?;
        }
        let (Ok(index) | Err(index)) = page.search(key);
        self.frames.push(Frame { page, index });
        Ok(())
    }

    fn try_end(&mut self, direction: Direction) -> Result<bool, Error> {
        self.frames.clear();
        let Some(root_page) = self.bucket.root_page()? else { return Ok(false) };
        self.descend(root_page, direction, Skip::Nothing)?;
        Ok(true)
    }

    pub(in crate::btree) fn step(&mut self, direction: Direction, skip: Skip) -> Result<bool, Error> {
        let before = self.frames.last().map(|leaf| leaf.page.header_bytes().as_ptr());
        let found = self.try_step(direction, skip);
        if let (Ok(true), Some(leaf)) = (&found, self.frames.last())
            && before == Some(leaf.page.header_bytes().as_ptr())
        {
            self.key.truncate(leaf.page.prefix_len());
            self.key.extend_from_slice(leaf.page.suffix(leaf.index));
            self.steps += 1;
            if self.steps == STEPS_BEFORE_PREFETCH {
                self.prefetch_next_leaf(direction);
            }
            return Ok(true);
        }
        self.steps = 0;
        self.build_key(found)
    }

    /// Prefetches the next leaf into the CPU cache, for a scan that is likely to reach it.
    pub(crate) fn prefetch_next_leaf(&self, direction: Direction) {
        let [.., branch, _] = &self.frames[..] else { return };
        let next = match direction {
            Direction::Forward => branch.index + 1,
            Direction::Back => branch.index.wrapping_sub(1),
        };
        if next < branch.page.len() {
            self.bucket.shared.cpu_prefetch(branch.page.child(next).page, PAGE_BYTES);
        }
    }

    fn try_step(&mut self, direction: Direction, skip: Skip) -> Result<bool, Error> {
        while let Some(frame) = self.frames.last_mut() {
            let next = match direction {
                Direction::Forward => {
                    (frame.index + 1..frame.page.len()).find(|index| wanted(frame.page, *index, skip))
                }
                Direction::Back => (0..frame.index).rev().find(|index| wanted(frame.page, *index, skip)),
            };
            let Some(next) = next else {
                self.frames.pop();
                continue;
            };
            frame.index = next;
            if frame.page.is_leaf() {
                return Ok(true);
            }
            self.children.step(&self.bucket, frame.page, next, direction);
            let child = self.bucket.child(frame.page, next)?;
            if self.descend(child, direction, skip)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Pushes the path from `page` to its first leaf entry in `direction`. Returns false if the counts claim a live
    /// entry that does not exist; the caller then continues from the partial path.
    fn descend(&mut self, mut page: Page<'t>, direction: Direction, skip: Skip) -> Result<bool, Error> {
        loop {
            let index = match direction {
                Direction::Forward => (0..page.len()).find(|index| wanted(page, *index, skip)),
                Direction::Back => (0..page.len()).rev().find(|index| wanted(page, *index, skip)),
            };
            let Some(index) = index else { return Ok(false) };
            self.frames.push(Frame { page, index });
            if page.is_leaf() {
                return Ok(true);
            }
            page = self.bucket.child(page, index)?;
        }
    }

    fn build_key(&mut self, found: Result<bool, Error>) -> Result<bool, Error> {
        self.key.clear();
        match (&found, self.frames.last()) {
            (Ok(true), Some(leaf)) => {
                self.key.extend_from_slice(leaf.page.prefix());
                self.key.extend_from_slice(leaf.page.suffix(leaf.index));
            }
            _ => self.frames.clear(),
        }
        found
    }
}

fn wanted(page: Page<'_>, index: usize, skip: Skip) -> bool {
    match skip {
        Skip::Nothing => true,
        Skip::Dead if page.is_leaf() => page.weight(index) == Weight::Live,
        Skip::Dead => page.child(index).count > 0,
    }
}
