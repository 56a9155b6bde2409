//! Buffers the effects of recent entries until they are known to be stored.
//!
//! The only backup code in the apply stage: a clock read and a copy per entry, and two short locks per batch.
//! The times of buffered points are uptimes, which become history times when the entries are uploaded.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};

use base::threads::lock;
use engine::{ChangeKind, Reader, Revision, Store, StoreEvent, View};
use state::lost_revisions;

use crate::backup::clock::{self, Clock};
use crate::backup::effects::{Effect, Entry, Source, non_record_effects};
use crate::backup::point::{Point, Time};

/// The upper limit for a buffer's size.
pub const MAX_BUFFER_BYTES: usize = 1 << 30;
/// Batches are collected in chunks of about this size, and released by the chunk.
const CHUNK_BYTES: usize = 32 << 10;
/// The memory that the lists for an entry and a batch keep for the next one.
const KEPT_BYTES: usize = 32 * CHUNK_BYTES;
/// The number of segments before lost entries that a buffer keeps.
const MAX_EARLIER_SEGMENTS: usize = 16;

/// Observes a store without ever blocking it.
///
/// A full buffer loses entries. If the cause is one large entry or a burst that outruns the upload, it loses the new
/// ones, because the state before a mass deletion is the one that will be needed. Otherwise it loses the oldest.
#[derive(Clone)]
pub struct ChangeBuffer {
    pub(crate) reader: Reader,
    pub(crate) max_bytes: usize,
    pub(crate) clock: Arc<dyn Clock>,
    recent: Arc<Mutex<Entries>>,
    is_live: Arc<AtomicBool>,
    is_uploading: Arc<AtomicBool>,
    /// The thread that the next batch unparks.
    parked: Arc<Mutex<Option<Thread>>>,
}

/// Consecutive entries. Clones share their bytes.
#[derive(Clone, Default)]
pub(crate) struct Entries {
    /// The state before the first entry.
    pub(crate) base: Point,
    /// The non-record effects of `base`, if the buffer started at that state.
    pub(crate) base_effects: Option<Arc<Vec<u8>>>,
    bytes: usize,
    /// Each chunk with the point of its last entry.
    chunks: VecDeque<(Point, Arc<Vec<u8>>)>,
    /// The segments before `base`, oldest first. Each is followed by lost entries.
    earlier: Vec<Entries>,
    /// In such a segment, when the first lost entry was applied. Unknown if it was replayed.
    pub(crate) next_lost_at: Option<Time>,
}

struct Recorder {
    buffer: ChangeBuffer,
    point: Point,
    /// Whether the entry at `point` is still being applied. `effects` holds its effects so far.
    is_open: bool,
    effects: Vec<u8>,
    /// The complete entries of the batch, and the last one's point.
    batch: Vec<u8>,
    batch_end: Point,
    /// When the entry was applied from which on the batch exceeds the buffer.
    lost_at: Option<Time>,
}

impl ChangeBuffer {
    /// Call it before the log is replayed, to capture entries that a crash kept out of the backup.
    pub fn attach(store: &mut Store, max_bytes: usize) -> ChangeBuffer {
        ChangeBuffer::attach_with_clock(store, max_bytes, clock::system())
    }

    pub(crate) fn attach_with_clock(
        store: &mut Store,
        max_bytes: usize,
        clock: Arc<dyn Clock>,
    ) -> ChangeBuffer {
        let buffer = ChangeBuffer {
            reader: store.reader(),
            max_bytes: max_bytes.min(MAX_BUFFER_BYTES),
            clock,
            recent: Arc::default(),
            is_live: Arc::default(),
            is_uploading: Arc::default(),
            parked: Arc::default(),
        };
        let mut recorder = Recorder {
            buffer: buffer.clone(),
            point: Point::default(),
            is_open: false,
            effects: Vec::new(),
            batch: Vec::new(),
            batch_end: Point::default(),
            lost_at: None,
        };
        store.observe(Box::new(move |observed| recorder.observe(observed)));
        buffer
    }

    pub(crate) fn go_live(&self) {
        self.is_live.store(true, Ordering::Relaxed);
    }

    /// Whether this member is the writer and the store responds, so that the oldest entries are about to be stored.
    pub(crate) fn set_uploading(&self, is_uploading: bool) {
        self.is_uploading.store(is_uploading, Ordering::Relaxed);
    }

    /// The apply stage blocks while this lock is held.
    pub(crate) fn recent(&self) -> MutexGuard<'_, Entries> {
        lock(&self.recent)
    }

    /// Makes the next batch unpark the current thread. Check the entries after this call, and then park.
    pub(crate) fn unpark_at_next_batch(&self) {
        *lock(&self.parked) = Some(thread::current());
    }

    fn unpark(&self) {
        lock(&self.parked).take().iter().for_each(Thread::unpark);
    }

    /// Drops the earlier segments if they leave little room. A follower needs new entries to adopt a history.
    pub(crate) fn make_room(&self) {
        let mut recent = self.recent();
        if recent.room(self.max_bytes) < self.max_bytes / 4 {
            let earlier = std::mem::take(&mut recent.earlier);
            drop((recent, earlier));
        }
    }

    pub(crate) fn release(&self, index: u64) {
        // Pop one chunk at a time, and free it outside the lock.
        let next = || {
            let mut recent = self.recent();
            let earlier = recent.earlier.iter_mut().find_map(|segment| segment.pop_until(index));
            earlier.or_else(|| recent.pop_until(index))
        };
        while next().is_some() {}
        self.recent().earlier.retain(|segment| segment.end().index >= index);
    }
}

impl Entries {
    pub(crate) fn end(&self) -> Point {
        self.chunks.back().map_or(self.base, |(end, _)| *end)
    }

    /// The earlier segments, then this one.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &Entries> {
        self.earlier.iter().chain([self])
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.segments().map(|segment| segment.bytes).sum()
    }

    pub(crate) fn after(&self, index: u64) -> impl Iterator<Item = Entry<'_>> {
        let chunks = self.chunks.iter().filter(move |(end, _)| end.index > index);
        let entries = chunks.flat_map(|(_, bytes)| {
            let mut rest = bytes.as_slice();
            std::iter::from_fn(move || Entry::decode(&mut rest))
        });
        entries.filter(move |entry| entry.point.index > index)
    }

    /// Whether the store has had this state since `base`.
    pub(crate) fn has(&self, point: Point) -> bool {
        let first = || self.after(point.index.saturating_sub(1)).next();
        self.base.is_same(point) || first().is_some_and(|entry| entry.point.is_same(point))
    }

    /// When the entry that follows `point` was applied, unless it is missing or was replayed.
    pub(crate) fn applied_after(&self, point: Point) -> Option<Time> {
        let next = self.segments().find_map(|segment| segment.after(point.index).next())?;
        (next.point.index - 1 == point.index && next.source == Source::Live).then_some(next.point.time)
    }

    /// The size limit of this segment.
    fn room(&self, max_bytes: usize) -> usize {
        max_bytes.saturating_sub(self.total_bytes() - self.bytes)
    }

    /// Loses the entries from `lost_at` up to `to`, and keeps those before them.
    fn lose_new(&mut self, lost_at: Option<Time>, to: Point) {
        let earlier = std::mem::take(&mut self.earlier);
        let segment = std::mem::replace(self, Entries { base: to, earlier, ..Entries::default() });
        if self.earlier.len() < MAX_EARLIER_SEGMENTS {
            self.earlier.push(Entries { next_lost_at: lost_at, ..segment });
        }
    }

    /// Adds entries that do not all fit.
    fn push_each(&mut self, mut entries: &[u8], max_bytes: usize, prefers_old: bool) {
        loop {
            let before = entries;
            let Some(Entry { point, source, .. }) = Entry::decode(&mut entries) else { return };
            let entry = &before[..before.len() - entries.len()];
            let room = self.room(max_bytes);
            let keeps_old = entry.len() > room / 2 || prefers_old && self.earlier.is_empty();
            if keeps_old && self.bytes + entry.len() > room {
                self.lose_new((source == Source::Live).then_some(point.time), point);
                continue;
            }
            while self.bytes + entry.len() > room {
                self.pop_until(u64::MAX);
            }
            self.push(point, entry);
        }
    }

    fn push(&mut self, end: Point, entries: &[u8]) {
        self.bytes += entries.len();
        if let Some((last, bytes)) = self.chunks.back_mut()
            && let Some(bytes) = Arc::get_mut(bytes)
        {
            if bytes.len() + entries.len() <= CHUNK_BYTES {
                *last = end;
                return bytes.extend_from_slice(entries);
            }
            bytes.shrink_to_fit();
        }
        self.chunks.push_back((end, Arc::new(entries.to_vec())));
    }

    fn pop_until(&mut self, index: u64) -> Option<Arc<Vec<u8>>> {
        let (end, bytes) = self.chunks.pop_front_if(|(end, _)| end.index <= index)?;
        (self.base, self.base_effects) = (end, None);
        self.bytes -= bytes.len();
        Some(bytes)
    }
}

impl Recorder {
    fn observe(&mut self, observed: StoreEvent<'_>) {
        match observed {
            StoreEvent::State(view) => self.begin(view),
            // In log format 1 an entry has many proposals.
            StoreEvent::Entry(at) if at.index == self.point.index => {}
            StoreEvent::Entry(at) => {
                self.close_entry();
                let time = self.buffer.clock.uptime();
                self.point = Point { index: at.index, term: at.term, time, ..self.point };
                self.is_open = true;
            }
            StoreEvent::Change(change) => {
                self.point.revision = change.revision.main;
                self.add(Effect::change(change.revision, change.kind, &change.record));
            }
            StoreEvent::System(bucket, key, value) => match lost_revisions::skipped_to(bucket, key, value) {
                Some(next) => {
                    self.point.revision = next;
                    self.add(Effect::change(Revision::new(next, 0), ChangeKind::Put, &[]));
                }
                None => self.add(Effect::System(bucket, key, value)),
            },
            StoreEvent::Compaction(revision) => {
                self.add(Effect::Compact(revision));
            }
            StoreEvent::BatchEnd if self.is_open => {
                self.close_batch();
                self.buffer.unpark();
            }
            StoreEvent::BatchEnd => {}
        }
    }

    fn begin(&mut self, view: &View) {
        let mut effects = Vec::new();
        let read = non_record_effects::<engine::Error>(view, |effect| {
            if effects.len() <= self.buffer.max_bytes {
                effect.encode(&mut effects);
            }
            Ok(())
        });
        let base_effects =
            (read.is_ok() && effects.len() <= self.buffer.max_bytes).then(|| Arc::new(effects));
        self.point = Point::from_view(view, self.buffer.clock.uptime());
        *self.buffer.recent() = Entries { base: self.point, base_effects, ..Entries::default() };
        self.reset();
    }

    fn source(&self) -> Source {
        if self.buffer.is_live.load(Ordering::Relaxed) { Source::Live } else { Source::Replayed }
    }

    /// Once true, it stays true until the batch ends.
    fn overflows(&self) -> bool {
        self.batch.len() + self.effects.len() > self.buffer.max_bytes
    }

    fn add(&mut self, effect: Effect<'_>) {
        if !self.overflows() {
            effect.encode(&mut self.effects);
        }
    }

    fn close_entry(&mut self) {
        if !self.is_open {
            return;
        }
        if self.overflows() {
            self.lost_at.get_or_insert(self.point.time);
            return;
        }
        Entry { point: self.point, source: self.source(), effects: &self.effects }.encode(&mut self.batch);
        self.batch_end = self.point;
        // The batch is copied once more, so a large entry must not stay here too.
        self.effects.clear();
        self.effects.shrink_to(KEPT_BYTES);
    }

    fn close_batch(&mut self) {
        self.close_entry();
        let (mut recent, max_bytes) = (self.buffer.recent(), self.buffer.max_bytes);
        if recent.bytes + self.batch.len() > recent.room(max_bytes) {
            // The rest of a batch that overflows is lost anyway, so it must not evict the older entries.
            let prefers_old = self.lost_at.is_some() || self.buffer.is_uploading.load(Ordering::Relaxed);
            recent.push_each(&self.batch, max_bytes, prefers_old);
        } else if !self.batch.is_empty() {
            recent.push(self.batch_end, &self.batch);
        }
        if let Some(lost_at) = self.lost_at {
            recent.lose_new((self.source() == Source::Live).then_some(lost_at), self.point);
        }
        drop(recent);
        self.reset();
    }

    fn reset(&mut self) {
        (self.is_open, self.lost_at) = (false, None);
        for scratch in [&mut self.effects, &mut self.batch] {
            scratch.clear();
            scratch.shrink_to(KEPT_BYTES);
        }
    }
}
