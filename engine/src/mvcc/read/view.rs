//! The read side: immutable views, and the handle that returns the newest one.

use std::cell::{LazyCell, RefCell};
use std::mem;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use base::threads::lock;
use bytes::Bytes;

use super::contents::{Contents, RevisionError};
use super::item::Item;
use crate::btree::{
    ExpiryCause, Misses, NotCached, OnMiss, ReadMode, ReadTxn, ScrubCursor, ScrubProgress, Trust,
    ViewPriority,
};
use crate::error::Error;
use crate::mvcc::base::Tables;
use crate::mvcc::compression::Retained;
use crate::mvcc::layout::state::State;
use crate::mvcc::{
    Applied, Changes, HashKv, HashProgress, HashWalk, KeyRange, KeyValueRef, Range, SystemBucket,
};

/// An immutable, published state of the store. Cheap to clone. It pins its pages until it is dropped.
///
/// Its methods are those of [`Contents`]. Every `at` is a revision that [`View::check`] accepted, or 0.
///
/// A compressed value that is read as a slice of the view stays in memory until this `View` is dropped. A clone starts
/// without these copies. [`Item::read_record`], [`Item::key_value`] and [`Changes::try_next`] read any amount with bounded
/// memory.
pub struct View {
    published: Arc<Published>,
    pub(in crate::mvcc) retained: Retained,
    pub(crate) mode: ReadMode,
    pub(crate) misses: Misses,
    pub(super) trust: Trust,
}

impl Clone for View {
    fn clone(&self) -> View {
        View { trust: self.trust, ..View::of(Arc::clone(&self.published)) }
    }
}

impl View {
    pub(crate) fn new(txn: ReadTxn, state: State, tables: Option<Arc<Tables>>) -> View {
        View::of(Arc::new(Published { txn, state, tables }))
    }

    #[inline]
    fn of(published: Arc<Published>) -> View {
        View {
            published,
            retained: Retained::default(),
            mode: ReadMode::default(),
            misses: Misses::default(),
            trust: Trust::Unexpired,
        }
    }

    /// For reads on which a write depends. This view and its clones verify each page, unless that was done after this
    /// call and has not expired. Unlike with [`Contents::verifying`], reads are otherwise as fast as usual.
    pub fn verifying(mut self) -> View {
        self.trust = self.txn().view.pager.fresh_trust();
        self
    }

    /// Whether it is a result of [`View::verifying`].
    #[inline]
    pub fn is_verifying(&self) -> bool {
        self.trust != Trust::Unexpired
    }

    /// Reads of this view load only the pages that they need, without the kernel's read-ahead. A clone does not inherit
    /// that.
    #[inline]
    pub fn for_random_reads(mut self) -> View {
        self.mode.on_miss = OnMiss::ReadExactly;
        self
    }

    #[inline]
    pub(crate) fn txn(&self) -> &ReadTxn {
        &self.published.txn
    }

    pub(in crate::mvcc) fn state(&self) -> &State {
        &self.published.state
    }

    #[inline]
    pub(super) fn tables(&self) -> Option<&Tables> {
        self.published.tables.as_deref()
    }

    pub(in crate::mvcc) fn shared_tables(&self) -> Option<Arc<Tables>> {
        self.published.tables.clone()
    }

    /// The contents of this view, in the same form as a running write offers them.
    #[inline]
    pub fn contents(&self) -> Contents<'_> {
        Contents::published(self)
    }

    /// The newest revision in this view.
    pub fn revision(&self) -> i64 {
        self.published.state.revision
    }

    /// The oldest revision that can be read; -1 when nothing was ever compacted.
    pub fn compact_revision(&self) -> i64 {
        self.published.state.compact
    }

    /// Whether the last compaction has dropped all obsolete records.
    pub fn is_compacted(&self) -> bool {
        self.published.state.base.is_swept()
    }

    /// Whether the store needs the pages that this view pins: see [`Store::expire_views`](crate::Store::expire_views).
    pub fn is_expired(&self) -> bool {
        self.expiry_cause().is_some()
    }

    /// Why the view has expired, if it has.
    pub fn expiry_cause(&self) -> Option<ExpiryCause> {
        self.published.txn.view.expiry.cause()
    }

    /// For a backup. Until the result is dropped, this view expires only for newer views with priority, or if the disk
    /// is nearly full. Other views expire in its place, and maintenance leaves it the free space of a small disk.
    pub fn prioritize(&self) -> ViewPriority {
        ViewPriority::new(&self.published.txn)
    }

    /// The bytes that changes can take in the file, including its reserve, and on its disk, if they are fewer than
    /// `bytes`. `None` also if that is unknown. It asks the file system only if the file alone is too small.
    pub fn room_below(&self, bytes: u64) -> Option<u64> {
        self.published.txn.view.pager.room_below(bytes)
    }

    /// An upper bound for the total length of any `keys` different keys.
    pub fn max_key_bytes(&self, keys: u64) -> u64 {
        self.contents().max_key_bytes(keys)
    }

    /// About the number of gets and ranges in all views since the store was opened, without those of maintenance.
    pub fn reads(&self) -> u64 {
        self.txn().view.pager.read_count.get()
    }

    /// How far the log had been applied.
    pub fn applied(&self) -> Applied {
        self.published.state.applied
    }

    /// Reads about `max_bytes` bytes of this view's file pages, from the device if possible, and verifies their
    /// checksums and structure. Resumes at `cursor`, which may come from another view. This blocks on I/O, so call it
    /// on a background thread.
    pub fn scrub_slice(&self, cursor: &mut ScrubCursor, max_bytes: usize) -> Result<ScrubProgress, Error> {
        self.published.txn.scrub_slice(cursor, max_bytes)
    }

    /// See [`Contents::check`].
    pub fn check(&self, at: i64) -> Result<i64, RevisionError> {
        self.contents().check(at)
    }

    /// See [`Contents::get`].
    pub fn get<'k>(&self, key: &'k [u8], at: i64) -> Result<Option<Item<'k, '_>>, Error> {
        self.contents().get(key, at)
    }

    /// See [`Contents::get_key_value`].
    pub fn get_key_value(&self, key: &[u8], at: i64) -> Result<Option<KeyValueRef<'_>>, Error> {
        self.contents().get_key_value(key, at)
    }

    /// See [`Contents::range`].
    #[inline]
    pub fn range(&self, range: &KeyRange, at: i64) -> Range<'_> {
        self.contents().range(range, at)
    }

    /// See [`Contents::count`].
    pub fn count(&self, range: &KeyRange, at: i64) -> Result<u64, Error> {
        self.contents().count(range, at)
    }

    /// See [`Contents::changes`].
    pub fn changes(&self, from: i64) -> Changes<'_> {
        self.contents().changes(from)
    }

    /// See [`Contents::hash_kv`].
    pub fn hash_kv(&self, at: i64) -> Result<HashKv, Error> {
        self.contents().hash_kv(at)
    }

    /// See [`Contents::hash_begin`].
    pub fn hash_begin(&self, at: i64) -> Result<HashWalk, Error> {
        self.contents().hash_begin(at)
    }

    /// See [`Contents::hash_slice`].
    pub fn hash_slice(&self, walk: &mut HashWalk, max_records: usize) -> Result<HashProgress, Error> {
        self.contents().hash_slice(walk, max_records)
    }

    /// See [`Contents::hash_at_compaction`].
    pub fn hash_at_compaction(&self, at: i64) -> Result<HashKv, Error> {
        self.contents().hash_at_compaction(at)
    }

    /// See [`Contents::audit`].
    pub fn audit(&self) -> Result<Vec<String>, Error> {
        self.contents().audit()
    }

    /// See [`Contents::hash_all`].
    pub fn hash_all(&self) -> Result<u32, Error> {
        self.contents().hash_all()
    }

    /// See [`Contents::lease_keys`].
    pub fn lease_keys(&self, lease: i64) -> Result<Vec<Bytes>, Error> {
        self.contents().lease_keys(lease)
    }

    /// See [`Contents::system_get`].
    pub fn system_get(&self, bucket: SystemBucket, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        self.contents().system_get(bucket, key)
    }

    /// See [`Contents::system_range`].
    pub fn system_range(&self, bucket: SystemBucket) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.contents().system_range(bucket)
    }

    /// [`Store::data_bytes`](crate::Store::data_bytes) in this view.
    pub fn data_bytes(&self) -> u64 {
        let leases = self.txn().bucket(crate::schema::LEASE).root.count;
        super::data_bytes::data_bytes(&self.published.state, leases)
    }
}

/// The handle that returns the newest published view. Cheap to clone, and it never waits for a write.
#[derive(Clone)]
pub struct Reader {
    newest: Arc<NewestPublished>,
}

impl Reader {
    pub(crate) fn new(view: View) -> Reader {
        Reader { newest: Arc::new(NewestPublished::new(view.published)) }
    }

    /// The newest published view.
    #[inline]
    pub fn view(&self) -> View {
        View::of(self.newest.get())
    }

    /// Like [`Contents::if_cached`], for a `read` that seldom needs the store. The view is taken at its first use.
    #[inline]
    pub fn if_cached<T>(&self, read: impl FnOnce(&dyn Deref<Target = View>) -> T) -> Result<T, NotCached> {
        let view = LazyCell::new(|| View {
            mode: ReadMode { on_miss: OnMiss::Fail, ..ReadMode::default() },
            ..self.view()
        });
        let result = read(&view);
        let Some(used_view) = LazyCell::get(&view) else { return Ok(result) };
        match used_view.misses.last_after(0) {
            Some(not_cached) => Err(not_cached),
            None => Ok(result),
        }
    }

    /// [`Store::expire_verifications`](crate::Store::expire_verifications), for a store without regular maintenance steps.
    pub fn expire_verifications(&self) {
        self.view().txn().expire_verifications();
    }

    /// Like [`Contents::is_cold`], but in a file that fits into the memory, the misses of scans do not count.
    #[inline]
    pub fn is_cold(&self) -> bool {
        self.newest.get().txn.view.pager.is_cold_for_keys()
    }

    /// The error behind [`Error::Poisoned`]. It is known before the background write that has failed has returned.
    pub fn write_failure(&self) -> Option<Arc<Error>> {
        self.newest.get().txn.view.pager.write_failure()
    }

    /// The count of [`View::device_reads`], without the cost of a view.
    pub fn device_read_count(&self) -> u64 {
        let (count, _bytes) = self.newest.get().txn.view.pager.device_reads();
        count
    }

    /// The newest view of the same store as `view`; `None` if that store was replaced. Work that started in `view` may
    /// only continue in such a view.
    pub fn view_after(&self, view: &View) -> Option<View> {
        let newest = self.view();
        newest.txn().is_of_same_tree(view.txn()).then_some(newest)
    }

    /// Whether any view exists. It is also true until the store is dropped.
    pub fn has_views(&self) -> bool {
        let Current { original, copies } = &*lock(&self.newest.current);
        let tree = &original.txn.view;
        copies.iter().chain([original]).any(|published| Arc::strong_count(published) > 1)
            || Arc::strong_count(tree) > copies.len() + 1
            || Arc::strong_count(&tree.pager) > 1
    }

    /// Whether a requested defragmentation is running, which waits for older views.
    pub fn is_erasing(&self) -> bool {
        self.newest.is_erasing.load(Ordering::Relaxed)
    }

    /// For the owner of the store.
    pub fn set_erasing(&self, is_erasing: bool) {
        self.newest.is_erasing.store(is_erasing, Ordering::Relaxed);
    }

    /// A handle with the same newest view, which changes only by [`Reader::show_view_of`].
    pub fn detached(&self) -> Reader {
        Reader::new(self.view())
    }

    /// Gives a [detached](Reader::detached) handle the newest view of `other`, which may belong to another store.
    pub fn show_view_of(&self, other: &Reader) {
        self.publish(other.view());
    }

    pub(crate) fn publish(&self, view: View) {
        self.newest.set(view.published);
    }
}

/// The stores that one thread can read in turns without a lock.
const CACHED_STORES: usize = 16;

thread_local! {
    static LAST_READS: [RefCell<LastRead>; CACHED_STORES] =
        const { [const { RefCell::new(LastRead { store: 0, version: 0, copy: Weak::new() }) }; CACHED_STORES] };
}

/// What a thread remembers of its last read of a store.
struct LastRead {
    store: usize,
    version: u64,
    copy: Weak<Published>,
}

#[derive(Clone)]
pub(super) struct Published {
    pub(super) txn: ReadTxn,
    pub(super) state: State,
    tables: Option<Arc<Tables>>,
}

/// The newest published state, which many threads read and one replaces.
///
/// A shared reference count would move between the cores at every read. So a thread that reads the same state twice gets
/// a copy with a count of its own, and then takes no lock. The thread has only a weak reference, so it pins nothing while
/// it sleeps. A publication drops the copies: its cost does not depend on the threads that have not read since the last.
pub(super) struct NewestPublished {
    /// Unique in the process, and not 0.
    store: usize,
    /// Changes only under the lock.
    version: AtomicU64,
    current: Mutex<Current>,
    /// See `Reader::is_erasing`.
    pub(super) is_erasing: AtomicBool,
}

struct Current {
    original: Arc<Published>,
    copies: Vec<Arc<Published>>,
}

impl NewestPublished {
    pub(super) fn new(original: Arc<Published>) -> NewestPublished {
        static STORES: AtomicUsize = AtomicUsize::new(1);
        let current = Mutex::new(Current { original, copies: Vec::new() });
        NewestPublished {
            store: STORES.fetch_add(1, Ordering::Relaxed),
            version: 0.into(),
            current,
            is_erasing: false.into(),
        }
    }

    #[inline]
    pub(super) fn get(&self) -> Arc<Published> {
        // The thread-local variable may be gone in the destructor of another one.
        if let Ok(Some(copy)) =
            LAST_READS.try_with(|reads| self.copy_of_thread(&reads[self.store % CACHED_STORES]))
        {
            return copy;
        }
        Arc::clone(&lock(&self.current).original)
    }

    /// The calling thread's own copy. `None` at its first read of this state, which is only remembered.
    #[inline(always)]
    fn copy_of_thread(&self, last: &RefCell<LastRead>) -> Option<Arc<Published>> {
        let mut last = last.borrow_mut();
        let version = self.version.load(Ordering::Acquire);
        if last.store != self.store || last.version != version {
            *last = LastRead { store: self.store, version, copy: Weak::new() };
            return None;
        }
        Some(last.copy.upgrade().unwrap_or_else(|| self.add_copy(&mut last)))
    }

    #[cold]
    fn add_copy(&self, last: &mut LastRead) -> Arc<Published> {
        let Current { original, copies } = &mut *lock(&self.current);
        if copies.len() == copies.capacity() {
            // Their threads have ended, or read other stores.
            copies.retain(|copy| Arc::weak_count(copy) > 0);
        }
        let copy = Arc::new(Published::clone(original));
        last.copy = Arc::downgrade(&copy);
        copies.push(Arc::clone(&copy));
        copy
    }

    pub(super) fn set(&self, original: Arc<Published>) {
        let mut current = lock(&self.current);
        let replaced = mem::replace(&mut *current, Current { original, copies: Vec::new() });
        self.version.fetch_add(1, Ordering::Release);
        // The old state is dropped outside the lock, so that no reader waits for that.
        drop(current);
        drop(replaced);
    }

    #[cfg(test)]
    pub(super) fn copies(&self) -> usize {
        lock(&self.current).copies.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, Store};

    fn new_store() -> Store {
        Store::open(Arc::new(crate::tests::memory_file()), Options::default()).unwrap()
    }

    fn put(store: &mut Store) {
        let mut write = store.begin();
        write.put(b"k", b"v", 0).unwrap();
        write.finish().unwrap();
        store.publish();
    }

    #[test]
    fn repeated_views_change_no_shared_count_and_still_pin_their_state() {
        let mut store = new_store();
        let [first, views @ ..] = [(); 4].map(|()| store.reader().view());
        assert_eq!(Arc::strong_count(&first.published), 2, "only the reader counts too");
        drop(first);
        put(&mut store);
        assert_eq!((store.held_views().count(), store.reader().view().revision()), (1, 2));
        drop(views);
        assert_eq!(store.held_views().count(), 0);
    }

    #[test]
    fn a_publication_has_no_work_for_threads_that_no_longer_read() {
        let mut store = new_store();
        let barrier = std::sync::Barrier::new(9);
        let reader = store.reader();
        let found = std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| (drop([reader.view(), reader.view()]), barrier.wait(), barrier.wait()));
            }
            barrier.wait();
            let before = reader.newest.copies();
            put(&mut store);
            let found = (before, reader.newest.copies(), store.held_views().count());
            barrier.wait();
            found
        });
        assert_eq!(found, (8, 0, 0));
    }

    #[test]
    fn a_thread_reads_many_stores_in_turns_with_bounded_memory() {
        let stores =
            Vec::from_iter((0..17).map(|_| new_store().reader()).map(|reader| (reader.view(), reader)));
        for (view, reader) in stores.iter().cycle().take(200) {
            assert!((0..3).all(|_| reader.view_after(view).is_some()) && reader.newest.copies() <= 4);
        }
    }
}
