//! What must hold for the file, a page, the free map and the meta page before they are written, in every build.
//!
//! A violation poisons the tree while the file still has the previous state. It is an error and no panic, because the
//! cause may be forged bytes in that state.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use super::meta::{META_PAGES, Meta};
use super::used_and_free;
use crate::btree::page::{Page, PageRef, validate, validate_header};
use crate::btree::pager::{Pager, new_buffer};
use crate::btree::space::freelist::Freelist;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{FilePage, PageBytes};

/// The cells of one leaf in this many are validated. Those of all leaves would cost a load several percent.
const LEAVES_PER_VALIDATION: u64 = if cfg!(debug_assertions) { 1 } else { 16 };

/// A leaf or branch must be valid, and a branch must not refer to a free page.
pub(super) fn check_page(
    bytes: &PageBytes,
    number: FilePage,
    generation: u64,
    freelist: &Freelist,
) -> Result<(), Error> {
    let page = Page::new(bytes);
    let skips_cells =
        page.is_leaf() && !(u64::from(number) + generation).is_multiple_of(LEAVES_PER_VALIDATION);
    let validated = if skips_cells { validate_header(page) } else { validate(bytes) };
    validated.map_err(|reason| rejected(number, reason))?;
    if page.is_leaf() {
        return Ok(());
    }
    check_not_free((0..page.len()).filter_map(|index| page.child_page(index).file_page()), freelist)
}

/// The count of a free map must match its bits, and it must list neither the meta pages nor `used`.
pub(super) fn check_free_map(freelist: &Freelist, used: impl Iterator<Item = FilePage>) -> Result<(), Error> {
    if !freelist.matches_its_count() {
        return Err(rejected(META_PAGES[0], "the free map does not match its count of free pages"));
    }
    check_not_free(META_PAGES.into_iter().chain(used), freelist)
}

/// The next opening must read `meta` from `bytes`, and find its pages in a file of `file_pages` pages.
pub(super) fn check_meta(meta: &Meta, bytes: &PageBytes, file_pages: u64) -> Result<(), Error> {
    if Meta::decode(bytes, meta.page()).ok().as_ref() != Some(meta) {
        return Err(rejected(meta.page(), "the meta page does not decode to its state"));
    }
    let mut roots = meta.roots.iter().filter_map(|root| root.page.and_then(PageRef::file_page));
    let is_outside = |page: FilePage| META_PAGES.contains(&page) || u64::from(page) >= meta.pages;
    if meta.pages > file_pages || is_outside(meta.free_map.page) || roots.any(is_outside) {
        return Err(rejected(meta.page(), "the meta page refers to a page outside of the file"));
    }
    Ok(())
}

fn check_not_free(mut pages: impl Iterator<Item = FilePage>, freelist: &Freelist) -> Result<(), Error> {
    pages.find(|page| freelist.is_free(*page)).map_or(Ok(()), |page| Err(used_and_free(page)))
}

/// It reports no corruption, because the file is intact.
#[cold]
fn rejected(page: FilePage, reason: &str) -> Error {
    let message = format!("a check before the write has failed: {reason}");
    Error::io("write", page.offset(), io::Error::new(io::ErrorKind::InvalidData, message))
}

const OTHER_WRITER: &str =
    "the file has changed since this process last wrote it, as after a restore of the process's memory";

/// Only the wall clock shows the time between an image and its restore.
pub(in crate::btree) fn wall_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Pager {
    /// Like [`Pager::compare_meta_pages`], at most once in two seconds. Call it before any change of the file.
    pub(in crate::btree) fn compare_meta_pages_if_due(&self) -> Result<(), Error> {
        let is_due = wall_seconds().abs_diff(self.compared_at.load(Ordering::Relaxed)) > 1;
        if is_due { self.compare_meta_pages() } else { Ok(()) }
    }

    /// Poisons the tree if a meta page on the device has a generation that this process has neither found nor written
    /// there. An unreadable or invalid page proves nothing, and a checkpoint replaces it.
    ///
    /// A process that is restored from an image of its memory, as by CRIU, remembers old free pages and an old length of
    /// the file. A checkpoint that was written after the image may use those pages.
    pub(super) fn compare_meta_pages(&self) -> Result<(), Error> {
        // Another thread may write a checkpoint meanwhile. So the lower bounds are taken first, and the upper one last.
        let lowest = META_PAGES.map(|page| self.meta_generations.get(page).unwrap_or(0));
        let mut buffer = new_buffer(META_PAGES.len() * PAGE_BYTES)?;
        if self.read_device(META_PAGES[0], buffer.fill(META_PAGES.len() * PAGE_BYTES)).is_err() {
            return Ok(());
        }
        let highest = self.meta_generations.highest();

        let (found, _) = buffer.filled().as_chunks();
        for ((page, bytes), lowest) in META_PAGES.into_iter().zip(found).zip(lowest) {
            if Meta::decode(bytes, page).is_ok_and(|meta| !(lowest..=highest).contains(&meta.generation)) {
                return Err(self.on_write_error(Error::io(
                    "compare",
                    page.offset(),
                    io::Error::other(OTHER_WRITER),
                )));
            }
        }
        self.compared_at.store(wall_seconds(), Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::btree::page::header;
    use crate::btree::{Options, Tree, Weight};
    use crate::file::File;
    use crate::mmap::PageRange;
    use crate::schema::KEYS;
    use crate::tests::campaign::memory_file;

    const OPTIONS: Options = Options { reserve_bytes: 1 << 30, grow_bytes: 16 << 10 };

    /// A tree of two levels, with a checkpoint.
    fn tree(file: &Arc<dyn File>) -> Tree {
        let mut tree = Tree::open(Arc::clone(file), OPTIONS).unwrap();
        for number in 0..100_u32 {
            tree.put(KEYS, &number.to_be_bytes(), &[7; 200], Weight::Live).unwrap();
        }
        tree.publish();
        let done = tree.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
        tree.end_checkpoint(done).unwrap();
        tree
    }

    #[test]
    fn a_checkpoint_with_a_broken_invariant_leaves_the_previous_state() {
        type Fault = fn(&mut Tree, &mut Freelist);
        let faults: [(Fault, &str); 3] = [
            (
                |tree, _| {
                    let Some(PageRef::Arena { slot, .. }) = tree.working.root(KEYS).page else { panic!() };
                    let bytes = tree.pages.page_mut(slot);
                    let cells_start = Page::new(bytes).cells_start();
                    header::set_cells_start(bytes, cells_start - 1);
                },
                "cell sizes do not match",
            ),
            (|_, pending| pending.free(PageRange::single(META_PAGES[1])), "the free map lists it as free"),
            (
                |_, pending| {
                    pending.extend(1 << 20);
                    pending.extend_free((1 << 20) + 1);
                },
                "does not match its count",
            ),
        ];
        for (fault, expected) in faults {
            let file: Arc<dyn File> = Arc::new(memory_file());
            let mut tree = tree(&file);
            let mut pending = Freelist::new(tree.pager.file_pages());
            tree.put(KEYS, b"new", b"", Weight::Live).unwrap();
            fault(&mut tree, &mut pending);
            tree.publish();
            let mut checkpoint = tree.begin_checkpoint().unwrap();
            checkpoint.superseded.pending_free = pending;
            let error = checkpoint.run(&mut |_| ()).map(drop).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
            assert!(matches!(tree.check_usable(), Err(Error::Poisoned)));
            assert_eq!(Tree::open(file, OPTIONS).unwrap().generation(), 1);
        }
    }

    #[test]
    fn a_branch_and_a_meta_page_refer_only_to_used_pages_of_the_file() {
        let tree = tree(&(Arc::new(memory_file()) as Arc<dyn File>));
        let meta = tree.checkpoints.durable();
        let root = meta.roots[usize::from(KEYS.0)].page.and_then(PageRef::file_page).unwrap();
        let branch = tree.pager.map.page(root);
        let mut freelist = Freelist::new(meta.pages);
        check_page(branch, root, 1, &freelist).unwrap();
        freelist.free(PageRange::single(Page::new(branch).child_page(1).file_page().unwrap()));
        assert!(check_page(branch, root, 1, &freelist).is_err());

        let is_accepted = |meta: &Meta, file_pages| check_meta(meta, &meta.encode(), file_pages).is_ok();
        assert!(is_accepted(meta, meta.pages) && !is_accepted(meta, meta.pages - 1));
        assert!(!is_accepted(&Meta { pages: root.into(), ..meta.clone() }, meta.pages));
        assert!(!is_accepted(&Meta { generation: 0, ..meta.clone() }, meta.pages));
    }
}
