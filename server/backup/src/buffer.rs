//! The effects of the newest entries, in memory until they are known to be stored. The only part that runs on the thread
//! that applies: one look at the clock for an entry, copies of its records, and one short lock for a batch.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::{Observed, Reader, Store, View};

use crate::effects::{Effect, Entry, Source, beside_records};
use crate::{Mark, Time};

/// No tap keeps more.
pub const MOST_BUFFER_BYTES: usize = 1 << 30;
/// Batches are gathered into chunks of about this size, and let go by the chunk.
const CHUNK_BYTES: usize = 32 << 10;

/// Listens to a store. Never makes it wait: what does not fit pushes out the oldest.
#[derive(Clone)]
pub struct Tap {
    pub(crate) reader: Reader,
    pub(crate) most_bytes: usize,
    recent: Arc<Mutex<Recent>>,
    is_live: Arc<AtomicBool>,
}

/// Entries without a gap. A clone shares their bytes.
#[derive(Clone, Default)]
pub(crate) struct Recent {
    /// The state before the first of them.
    pub(crate) base: Mark,
    /// What that state has beside its records, if the tap began with it.
    pub(crate) base_effects: Option<Arc<Vec<u8>>>,
    pub(crate) bytes: usize,
    /// Each with the mark of its last entry.
    chunks: VecDeque<(Mark, Arc<Vec<u8>>)>,
}

/// The writer's end.
struct Recorder {
    tap: Tap,
    mark: Mark,
    /// Whether the entry at `mark` is still being applied, and what it has done so far.
    is_open: bool,
    effects: Vec<u8>,
    batch: Vec<u8>,
}

impl Tap {
    /// Before the log is replayed, so that what a crash has kept out of the backup passes by again.
    pub fn attach(store: &mut Store, most_bytes: usize) -> Tap {
        let most_bytes = most_bytes.min(MOST_BUFFER_BYTES);
        let tap = Tap { reader: store.reader(), most_bytes, recent: Arc::default(), is_live: Arc::default() };
        let mut recorder = Recorder {
            tap: tap.clone(),
            mark: Mark::default(),
            is_open: false,
            effects: Vec::new(),
            batch: Vec::new(),
        };
        store.observe(Box::new(move |observed| recorder.note(observed)));
        tap
    }

    /// From here on entries are applied when they happen.
    pub(crate) fn go_live(&self) {
        self.is_live.store(true, Ordering::Relaxed);
    }

    /// The writer waits while this is held.
    pub(crate) fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets go of entries up to `index`.
    pub(crate) fn release(&self, index: u64) {
        // One at a time, and freed outside the lock.
        let next = || self.recent().pop_until(index);
        while next().is_some() {}
    }
}

impl Recent {
    pub(crate) fn end(&self) -> Mark {
        self.chunks.back().map_or(self.base, |(end, _)| *end)
    }

    pub(crate) fn after(&self, index: u64) -> impl Iterator<Item = Entry<'_>> {
        let chunks = self.chunks.iter().filter(move |(end, _)| end.index > index);
        let entries = chunks.flat_map(|(_, bytes)| {
            let mut rest = bytes.as_slice();
            std::iter::from_fn(move || Entry::take(&mut rest))
        });
        entries.filter(move |entry| entry.mark.index > index)
    }

    /// Whether the store has been in this state since the base.
    pub(crate) fn has(&self, mark: Mark) -> bool {
        self.base.is_same(mark)
            || self.after(mark.index.saturating_sub(1)).next().is_some_and(|entry| entry.mark.is_same(mark))
    }

    fn push(&mut self, end: Mark, entries: &[u8]) {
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
    fn note(&mut self, observed: Observed<'_>) {
        match observed {
            Observed::State(view) => self.begin(view),
            // In logs of the first format an entry has many proposals.
            Observed::Entry(at) if at.index == self.mark.index => {}
            Observed::Entry(at) => {
                self.close_entry();
                self.mark = Mark { index: at.index, term: at.term, time: Time::now(), ..self.mark };
                self.is_open = true;
            }
            Observed::Change(change) => {
                self.mark.revision = change.revision.main;
                self.add(Effect::change(change.revision, change.kind, &change.record));
            }
            Observed::System(bucket, key, value) => self.add(Effect::System(bucket, key, value)),
            Observed::Compaction(revision) => self.add(Effect::Compact(revision)),
            Observed::BatchEnd if self.is_open => self.close_batch(),
            Observed::BatchEnd => {}
        }
    }

    fn begin(&mut self, view: &View) {
        let mut effects = Vec::new();
        let read = beside_records::<engine::Error>(view, |effect| {
            if effects.len() <= self.tap.most_bytes {
                effect.encode(&mut effects);
            }
            Ok(())
        });
        let base_effects = (read.is_ok() && effects.len() <= self.tap.most_bytes).then(|| Arc::new(effects));
        self.mark = Mark::of(view);
        *self.tap.recent() = Recent { base: self.mark, base_effects, ..Recent::default() };
        self.empty();
    }

    /// Stays so until the batch ends.
    fn overflows(&self) -> bool {
        self.batch.len() + self.effects.len() > self.tap.most_bytes
    }

    fn add(&mut self, effect: Effect<'_>) {
        if !self.overflows() {
            effect.encode(&mut self.effects);
        }
    }

    fn close_entry(&mut self) {
        if self.is_open && !self.overflows() {
            let source =
                if self.tap.is_live.load(Ordering::Relaxed) { Source::Live } else { Source::Replayed };
            Entry { mark: self.mark, source, effects: &self.effects }.encode(&mut self.batch);
            self.effects.clear();
        }
    }

    fn close_batch(&mut self) {
        self.close_entry();
        let mut recent = self.tap.recent();
        if self.overflows() {
            *recent = Recent { base: self.mark, ..Recent::default() };
        } else {
            while recent.bytes + self.batch.len() > self.tap.most_bytes {
                recent.pop_until(u64::MAX);
            }
            recent.push(self.mark, &self.batch);
        }
        drop(recent);
        self.empty();
    }

    fn empty(&mut self) {
        self.is_open = false;
        for buffer in [&mut self.effects, &mut self.batch] {
            buffer.clear();
            buffer.shrink_to(32 * CHUNK_BYTES);
        }
    }
}
