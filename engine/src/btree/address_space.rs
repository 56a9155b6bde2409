//! How much address space the map and the arena take, and when an outgrown mapping is given back.
//!
//! A process may have many stores, and little address space (`ulimit -v`, or a kernel with 39 bits). So a map is a few
//! times as long as its file, and the file is mapped again when it outgrows that. The arena grows with the changes.
//! A file that [reserves all at once](File::reserves_at_once) has neither cost.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use rustix::io::Errno;

use super::checkpoint::meta::META_PAGE_COUNT;
use super::{Options, Tree};
use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::mmap::{Arena, ArenaWriter, Map, mapped_bytes_of_process, within_limit};

/// The operation that an error names if the process cannot reserve the minimum address space.
pub(super) const NO_ADDRESS_SPACE: &str = "reserve address space (ulimit -v)";

const MIN_MAP_BYTES: u64 = 1 << 20;
/// The most address space for the arena.
const MAX_ARENA_BYTES: u64 = 64 << 30;
/// The files of a process get half of its limit, and the changes of a store an eighth.
const FILE_SHARE: u64 = 2;
const ARENA_SHARE: u64 = 8;

/// Maps a file of `len` bytes. Also returns the length up to which the file may grow.
pub(super) fn map_file(file: &dyn File, options: &Options, len: u64) -> Result<(Map, u64), Error> {
    let max_bytes = whole_pages(within_limit(options.reserve_bytes, FILE_SHARE)).max(len);
    // A new file gets its meta pages at once.
    let needed = len.max(META_PAGE_COUNT * PAGE_BYTES as u64).min(max_bytes);
    let map = |wanted| {
        map_up_to(file, needed, wanted).map_err(|error| {
            let operation = if is_out_of_address_space(&error) { NO_ADDRESS_SPACE } else { "map" };
            Error::io(operation, 0, error)
        })
    };

    if file.reserves_at_once() {
        // This map never grows, so the file is limited to what the OS has granted.
        let map = map(max_bytes)?;
        let granted_bytes = map.reserved();
        return Ok((map, granted_bytes));
    }
    let map = map(map_bytes(needed, max_bytes, unmapped_share(0)))?;
    Ok((map, max_bytes))
}

/// Makes sure that `map` covers `needed` bytes. A lack of address space counts as a full disk.
pub(super) fn grow_map(file: &dyn File, map: &Map, needed: u64, max_bytes: u64) -> Result<(), Error> {
    if needed <= map.reserved() {
        return Ok(());
    }
    let wanted = map_bytes(needed, max_bytes, unmapped_share(map.mapped_bytes()));
    let longer = map_up_to(file, needed, wanted).map_err(|error| {
        if !is_out_of_address_space(&error) {
            return Error::io("map", 0, error);
        }
        let source = io::Error::new(error.kind(), format!("cannot {NO_ADDRESS_SPACE}: {error}"));
        Error::NoSpace { file: file.describe(), wanted_bytes: needed - map.reserved(), source }
    })?;
    map.grow(longer);
    Ok(())
}

pub(super) fn arena(file: &dyn File) -> Result<(Arc<Arena>, ArenaWriter), Error> {
    let max_bytes = within_limit(MAX_ARENA_BYTES, ARENA_SHARE) as usize;
    if file.reserves_at_once() {
        Arena::reserve(max_bytes).map_err(|e| Error::io(NO_ADDRESS_SPACE, 0, e))
    } else {
        Ok(Arena::on_demand(max_bytes))
    }
}

/// What the other maps of the process have left of the files' share.
fn unmapped_share(own_bytes: u64) -> u64 {
    let other_bytes = mapped_bytes_of_process().saturating_sub(own_bytes);
    within_limit(u64::MAX, FILE_SHARE).saturating_sub(other_bytes)
}

/// The length of a map for `needed` bytes. The last step is long, because the old mapping must fit beside the new one.
fn map_bytes(needed: u64, max_bytes: u64, unmapped_share: u64) -> u64 {
    let doubled = needed.saturating_mul(2).max(MIN_MAP_BYTES);
    let wanted = if doubled > max_bytes / 4 { max_bytes } else { doubled };
    // Even if the other maps have used up the share, the file may grow by a quarter.
    let allowed = unmapped_share.max(needed + needed / 4);
    whole_pages(wanted.min(allowed)).max(needed)
}

/// Maps `wanted` bytes. While the OS has too little address space, it halves the part beyond the `needed` bytes.
fn map_up_to(file: &dyn File, needed: u64, mut wanted: u64) -> io::Result<Map> {
    loop {
        match file.map(wanted) {
            Err(error) if is_out_of_address_space(&error) && wanted > needed => {
                wanted = whole_pages(needed + (wanted - needed) / 2).max(needed);
            }
            mapped => return mapped,
        }
    }
}

fn is_out_of_address_space(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::NOMEM)
}

fn whole_pages(bytes: u64) -> u64 {
    bytes / PAGE_BYTES as u64 * PAGE_BYTES as u64
}

/// The growth of the map, as the writer has seen it.
pub(super) struct MapGrowth {
    /// The length of the newest mapping.
    bytes: u64,
    /// While there are older mappings: the first epoch whose views are certain to use none of them.
    first_epoch: Option<u64>,
}

impl MapGrowth {
    pub(super) fn new(map: &Map) -> MapGrowth {
        MapGrowth { bytes: map.reserved(), first_epoch: None }
    }
}

impl Tree {
    /// Call it before a view is published.
    pub(super) fn observe_map_growth(&mut self) {
        let bytes = self.pager.map.reserved();
        if bytes != self.map_growth.bytes {
            self.map_growth = MapGrowth { bytes, first_epoch: Some(self.pages.epoch()) };
        }
    }

    /// Unmaps the outgrown mappings once nothing can refer to them.
    ///
    /// Every reference into the map borrows from an owner of the pager: this tree, which is borrowed mutably; a view;
    /// or a background write. So none is left if all other owners are views that were published after the growth.
    #[expect(unsafe_code, reason = "only the tree knows the owners of the map")]
    pub(super) fn unmap_outgrown(&mut self) {
        let MapGrowth { bytes, first_epoch: Some(first_epoch) } = self.map_growth else { return };
        let views = &self.pages.views;
        let has_only_newer_views = views.oldest_epoch() >= first_epoch;
        if has_only_newer_views && Arc::strong_count(&self.pager) == 1 + views.count() {
            // The fence synchronizes with the reads of the owners that are gone.
            fence(Ordering::Acquire);
            // SAFETY: all other owners of the pager are views from after the growth (checked above).
            unsafe { self.pager.map.unmap_shorter_than(bytes) };
            self.map_growth.first_epoch = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_map_is_twice_as_long_as_its_file_within_the_limits() {
        for (needed, max_bytes, unmapped, expected) in [
            (8192, 1 << 38, u64::MAX, MIB),
            (100 * MIB, 1 << 38, u64::MAX, 200 * MIB),
            (100 * MIB, 400 * MIB, u64::MAX, 400 * MIB),
            (100 * MIB, 400 * MIB, 300 * MIB, 300 * MIB),
            (100 * MIB, 400 * MIB, 0, 125 * MIB),
            (400 * MIB, 400 * MIB, 0, 400 * MIB),
        ] {
            assert_eq!(map_bytes(needed, max_bytes, unmapped), expected, "{needed} {max_bytes} {unmapped}");
        }
    }
}
