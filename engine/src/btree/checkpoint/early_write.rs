//! Early writes: large values in the arena are written to lent pages before the next checkpoint.
//!
//! Delaying a checkpoint pays off for pages that change often, because it writes each page once. But the large values
//! of an append-only bucket never change. In memory they would only trigger checkpoints sooner, and so cause all other
//! pages to be written more often. So they are written separately once enough have accumulated (`waiting_values`), and
//! the working state then refers to the file. `space::lent_pages` says why a crash is harmless.
//!
//! An early write pins only its values, because under load a view would retain every page changed in the meantime. No
//! checkpoint begins beside it, because that would write the values a second time.

use std::sync::Arc;

use super::chunk_writer::{ChunkWriter, PaceFn, WriteContext};
use super::waiting_values::WaitingValue;
use crate::btree::Tree;
use crate::btree::locked_file::LockedFile;
use crate::btree::page::{SpanRef, edit};
use crate::btree::pager::Pager;
use crate::btree::space::disk_state::NeededPages;
use crate::btree::space::epochs::SpanPin;
use crate::btree::space::lent_pages::{LentSpan, WrittenValue};
use crate::error::Error;
use crate::schema::Bucket;

/// The next early write may be longer than this one by this fraction, together with the growth of the reserve.
const MARGIN_DIVISOR: u64 = 4;

/// Values to be written early. Call `run` on a background thread. The write has no effect if it is dropped before
/// `run`, or if the disk is full.
#[must_use]
pub(crate) struct EarlyWrite {
    context: WriteContext,
    generation: u64,
    /// An error if the file has no room for them.
    values: Result<Batch<LentSpan>, Error>,
    /// The length that the file should have for the next early write. Otherwise the writer would have to grow it.
    next_file_pages: u64,
    is_exclusive: bool,
    /// The store does not serve yet.
    pub(crate) is_bulk: bool,
}

#[must_use = "no checkpoint can start while this exists"]
pub(crate) struct EarlyWriteDone {
    pager: Arc<Pager>,
    values: Batch<WrittenValue>,
}

/// Values, each with its lent pages.
struct Batch<Pages> {
    values: Vec<(WaitingValue, Pages)>,
    /// It is dropped last, because the tree takes back the pages when the pin has ended.
    pin: SpanPin,
}

impl EarlyWrite {
    /// Writes the values and reads them back. Any error other than a lack of space poisons the tree.
    pub(crate) fn run(self, pace: PaceFn<'_>) -> Result<EarlyWriteDone, Error> {
        let EarlyWrite { context, generation, values, next_file_pages, is_exclusive, is_bulk } = self;
        let Batch { pin, values } = values?;
        let values = context.pager.run_write(|| {
            let mut chunks = ChunkWriter::new(&context, pace)?;
            if is_bulk {
                chunks.prepare_bulk_write()?;
            } else if !is_exclusive {
                let bytes = values.iter().map(|(value, _)| value.span.slots().bytes()).sum();
                chunks.prepare_write_beside_commits(bytes)?;
            }
            let written = write_values(&mut chunks, values, generation)?;
            grow_if_possible(&context, next_file_pages)?;
            Ok(written)
        })?;
        Ok(EarlyWriteDone { pager: context.pager, values: Batch { values, pin } })
    }
}

fn write_values(
    chunks: &mut ChunkWriter<'_>,
    values: Vec<(WaitingValue, LentSpan)>,
    generation: u64,
) -> Result<Vec<(WaitingValue, WrittenValue)>, Error> {
    let mut written = Vec::with_capacity(values.len());
    for (value, pages) in values {
        let range = pages.range();
        let copy = chunks.put_span(range.first, value.span, generation)?;
        written.push((value, pages.with_value(copy)));
    }
    chunks.flush_to_device()?;
    chunks.finish_read_back()?;
    written.iter().for_each(|(_, copy)| chunks.pager.note_written(copy.range()));
    Ok(written)
}

/// A lack of space is no error here. The write that needs the pages finds it.
fn grow_if_possible(context: &WriteContext, pages: u64) -> Result<(), Error> {
    let current = context.pager.file_pages();
    if pages <= current {
        return Ok(());
    }
    let file = LockedFile::new(&*context.file, &context.pager);
    match file.lengthen(current, pages - current, context.grow_pages) {
        Err(error) if !error.is_lack_of_space() => Err(error),
        _ => Ok(()),
    }
}

impl Tree {
    #[cfg(test)]
    pub(crate) fn begin_early(&mut self, bytes: usize) -> Option<EarlyWrite> {
        self.begin_early_except(bytes, |_, _| false)
    }

    /// Starts an early write of about `bytes` bytes, oldest values first. Returns `None` if a background write is in
    /// progress, a change is unpublished, no value waits, or the tree is poisoned. The values that `is_held` selects by
    /// bucket and key go on waiting.
    pub(crate) fn begin_early_except(
        &mut self,
        bytes: usize,
        is_held: impl Fn(Bucket, &[u8]) -> bool,
    ) -> Option<EarlyWrite> {
        // Another thread may read only published slots, because only those do not change: see `mmap`.
        if self.has_background_write() || self.early_bytes() == 0 || !self.is_published() {
            return None;
        }
        self.check_usable().ok()?;
        let values = self.take_waiting_values(bytes, is_held);
        if values.is_empty() {
            return None;
        }

        // The file first grows for the next checkpoint. On a full disk only a checkpoint can free pages, and it needs
        // free pages to do so.
        let lengths: Vec<u32> = values.iter().map(|value| value.span.slots().pages).collect();
        let pages: u64 = lengths.iter().copied().map(u64::from).sum();
        let needed = self.needed_pages_with(pages);
        let needed = NeededPages { future: self.future_dirty_pages(), ..needed };
        let context = WriteContext::new(self);
        let values = self.lend_spans(&context, needed, &lengths).map(|lent| Batch {
            pin: self.pages.pin_spans(values.iter().map(|value| value.span.slots())),
            values: values.into_iter().zip(lent).collect(),
        });
        Some(EarlyWrite {
            context,
            // The last checkpoint's generation suffices, because no older view refers to these pages.
            generation: self.generation(),
            next_file_pages: self.file_pages_to_lend(pages + pages / MARGIN_DIVISOR),
            values,
            is_exclusive: self.pages.is_exclusive(),
            is_bulk: false,
        })
    }

    /// Points the working state at the written values and retires their arena slots. Publish afterwards. Ignores the
    /// result of another tree.
    pub(crate) fn end_early(&mut self, done: EarlyWriteDone) -> Result<(), Error> {
        let EarlyWriteDone { pager, values: Batch { pin, values } } = done;
        if !Arc::ptr_eq(&pager, &self.pager) {
            return Ok(());
        }
        for (WaitingValue { bucket, key, span }, copy) in values {
            // The pin keeps the slots of a removed value from being reused.
            if self.pages.is_retired(span.first) {
                continue;
            }
            let leaf = self.descend(bucket, &key)?;
            let index =
                self.arena_page(leaf).search(&key).expect("a value that was not removed is under its key");
            let copy = self.adopt(copy);
            edit::set_span(self.pages.page_mut(leaf), index, SpanRef::File(copy));
            self.pages.retire_slots(span.slots());
        }
        drop(pin);
        self.take_back_borrowed();
        self.checkpoints.record_swap(self.pages.epoch());
        Ok(())
    }
}
