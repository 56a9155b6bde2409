//! Buffers the effects of recent entries until they are known to be stored.
//!
//! The only backup code on the driver thread: a clock read and a copy per entry, and a short lock per batch.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::{Reader, Store, StoreEvent, View};

use crate::effects::{Effect, Entry, Source, non_record_effects};
use crate::point::{Point, Time};

/// The upper limit for a buffer's size.
pub const MAX_BUFFER_BYTES: usize = 1 << 30;
/// Batches are collected in chunks of about this size, and released by the chunk.
const CHUNK_BYTES: usize = 32 << 10;

/// Observes a store without ever blocking it. When it is full, the oldest entries are evicted.
#[derive(Clone)]
pub struct ChangeBuffer {
    pub(crate) reader: Reader,
    pub(crate) max_bytes: usize,
    recent: Arc<Mutex<Entries>>,
    is_live: Arc<AtomicBool>,
}

/// Consecutive entries. Clones share their bytes.
#[derive(Clone, Default)]
pub(crate) struct Entries {
    /// The state before the first entry.
    pub(crate) base: Point,
    /// The non-record effects of `base`, if the buffer started at that state.
    pub(crate) base_effects: Option<Arc<Vec<u8>>>,
    pub(crate) bytes: usize,
    /// Each chunk with the point of its last entry.
    chunks: VecDeque<(Point, Arc<Vec<u8>>)>,
}

struct Recorder {
    buffer: ChangeBuffer,
    point: Point,
    /// Whether the entry at `point` is still being applied. `effects` holds its effects so far.
    is_open: bool,
    effects: Vec<u8>,
    batch: Vec<u8>,
}

impl ChangeBuffer {
    /// Call it before the log is replayed, to capture entries that a crash kept out of the backup.
    pub fn attach(store: &mut Store, max_bytes: usize) -> ChangeBuffer {
        let (reader, max_bytes) = (store.reader(), max_bytes.min(MAX_BUFFER_BYTES));
        let buffer = ChangeBuffer { reader, max_bytes, recent: Arc::default(), is_live: Arc::default() };
        let mut recorder = Recorder {
            buffer: buffer.clone(),
            point: Point::default(),
            is_open: false,
            effects: Vec::new(),
            batch: Vec::new(),
        };
        store.observe(Box::new(move |observed| recorder.observe(observed)));
        buffer
    }

    pub(crate) fn go_live(&self) {
        self.is_live.store(true, Ordering::Relaxed);
    }

    /// The driver thread blocks while this lock is held.
    pub(crate) fn recent(&self) -> MutexGuard<'_, Entries> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn release(&self, index: u64) {
        // Pop one chunk at a time, and free it outside the lock.
        let next = || self.recent().pop_until(index);
        while next().is_some() {}
    }
}

impl Entries {
    pub(crate) fn end(&self) -> Point {
        self.chunks.back().map_or(self.base, |(end, _)| *end)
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
                self.point = Point { index: at.index, term: at.term, time: Time::now(), ..self.point };
                self.is_open = true;
            }
            StoreEvent::Change(change) => {
                self.point.revision = change.revision.main;
                self.add(Effect::change(change.revision, change.kind, &change.record));
            }
            StoreEvent::System(bucket, key, value) => self.add(Effect::System(bucket, key, value)),
            StoreEvent::Compaction(revision) => self.add(Effect::Compact(revision)),
            StoreEvent::BatchEnd if self.is_open => self.close_batch(),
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
        self.point = Point::from_view(view);
        *self.buffer.recent() = Entries { base: self.point, base_effects, ..Entries::default() };
        self.reset();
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
        if self.is_open && !self.overflows() {
            let source =
                if self.buffer.is_live.load(Ordering::Relaxed) { Source::Live } else { Source::Replayed };
            Entry { point: self.point, source, effects: &self.effects }.encode(&mut self.batch);
            self.effects.clear();
        }
    }

    fn close_batch(&mut self) {
        self.close_entry();
        let mut recent = self.buffer.recent();
        if self.overflows() {
            *recent = Entries { base: self.point, ..Entries::default() };
        } else {
            while recent.bytes + self.batch.len() > self.buffer.max_bytes {
                recent.pop_until(u64::MAX);
            }
            recent.push(self.point, &self.batch);
        }
        drop(recent);
        self.reset();
    }

    fn reset(&mut self) {
        self.is_open = false;
        for scratch in [&mut self.effects, &mut self.batch] {
            scratch.clear();
            scratch.shrink_to(32 * CHUNK_BYTES);
        }
    }
}
