//! Writing sorted entries as a run (`run.rs`).

use super::entry::{Entry, Older};
use super::run::NewIndex;
use super::segment::RunInfo;
use crate::btree::{IoBuffer, NewValue, VALUE_OFFSET, ValueWriter, page_checksums};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::layout::long_keys::common_bytes;

/// An entry moves to the next page if no more than this is left of its own. So its length is always in its first page.
const MAX_PADDING_BYTES: usize = 256;
/// A lookup scans its row. In a cached run that takes a third of its time, and memory for a longer index is ample.
const CACHED_ROW_BYTES: usize = 768;

/// A run that the tree does not have yet. Its id is not set.
pub(super) struct NewRun {
    pub(super) info: RunInfo,
    pub(super) index: Vec<u8>,
    /// Each with its first page in the run.
    pub(super) parts: Vec<(usize, NewValue)>,
}

/// Memory that serves one run after another.
#[derive(Default)]
pub(super) struct RunBuffers {
    part: Vec<u8>,
    io: IoBuffer,
}

/// The shortest key above `before` that is not above `key`.
pub(super) fn separator<'k>(before: &[u8], key: &'k [u8]) -> &'k [u8] {
    &key[..key.len().min(common_bytes(before, key) + 1)]
}

/// Writes at least one entry. Only a delta gets a filter.
pub(super) fn write_run(
    entries: &[Entry<'_>],
    has_filter: bool,
    writer: &mut ValueWriter,
    buffers: &mut RunBuffers,
) -> Result<NewRun, Error> {
    let first_key = entries[0].key;
    // The key of a single entry may be long, and no fence would get shorter.
    let prefix = &first_key[..entries[1..].last().map_or(0, |last| common_bytes(first_key, last.key))];
    let mut index = NewIndex::new(prefix, if has_filter { entries.len() } else { 0 });
    let mut info =
        RunInfo { generation: writer.generation(), entries: entries.len() as u32, ..RunInfo::default() };
    let mut parts = Vec::new();
    let RunBuffers { part, io } = buffers;
    part.clear();

    let mut end_part = |part: &mut Vec<u8>, index: &mut NewIndex, writer: &mut ValueWriter| {
        if !part.is_empty() {
            parts.push((index.checksums.len(), writer.write(part, io)?));
            index.checksums.extend(page_checksums(part));
            part.clear();
        }
        Ok::<(), Error>(())
    };

    let mut capacity = 0;
    let row_bytes = if writer.bypasses_cache { PAGE_BYTES } else { CACHED_ROW_BYTES };
    let mut end_of_row = 0;
    let mut previous_key: &[u8] = &[];
    for entry in entries {
        let encoded = entry.encode()?;
        let left_in_page = PAGE_BYTES - (part.len() + VALUE_OFFSET) % PAGE_BYTES;
        let is_padded = encoded.len() > left_in_page && left_in_page <= MAX_PADDING_BYTES;
        let padded_len = part.len() + if is_padded { left_in_page } else { 0 };
        if padded_len + encoded.len() > capacity {
            end_part(part, &mut index, writer)?;
            capacity = writer.next_capacity(encoded.len());
        } else {
            part.resize(padded_len, 0);
        }

        let position = index.checksums.len() * PAGE_BYTES + VALUE_OFFSET + part.len();
        if position >= end_of_row {
            let fence = if end_of_row > 0 { separator(previous_key, entry.key) } else { &[] };
            let limit = u32::MAX.into();
            let too_long = |_| Error::Limit { what: "bytes of a sorted run", found: position as u64, limit };
            index.add_row(u32::try_from(position).map_err(too_long)?, &info, fence);
            end_of_row = (position + row_bytes).min((position + 1).next_multiple_of(PAGE_BYTES));
        }
        base::threads::pace_item(encoded.len());
        encoded.append_to(part);
        index.add_entry(entry);
        info.add(entry, encoded.len())?;
        previous_key = entry.key;
    }
    end_part(part, &mut index, writer)?;
    Ok(NewRun { info, index: index.encode(), parts })
}

impl RunInfo {
    /// Counts an entry that takes `len` bytes.
    #[inline]
    pub(super) fn add(&mut self, entry: &Entry<'_>, len: usize) -> Result<(), Error> {
        self.stored_bytes += len as u32;
        let (event, live_bytes) = entry.measure()?;
        let saved_bytes = if event.is_compressed { entry.as_record().saved_bytes()? } else { 0 };
        self.data_bytes += (len + saved_bytes) as u64;
        self.live_bytes += live_bytes;
        self.weight += entry.weight();
        self.unknown += u32::from(entry.older() == Older::Unknown);
        self.leased += u32::from(event.lease != 0);
        self.kept += u32::from(entry.kept_bytes().is_some());
        Ok(())
    }
}
