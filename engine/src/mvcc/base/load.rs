//! Direct loads: the ascending puts of a very large exclusive write go straight to the base.
//!
//! Otherwise the sweep would have to move them all after the commit, which needs their space twice. They have no records,
//! so the write also compacts the store, and its own changes cannot be read.

use base::thresholds::crossed;

use super::SweepPurpose;
use super::entry::Older;
use super::step::{Plan, StepBuffers};
use crate::btree::Cursor;
use crate::error::Error;
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::write::next_head;
use crate::mvcc::{Revision, Store};
use crate::schema;
use crate::thresholds::{KEPT_RECORD_BYTES, MIN_LOAD_DIVISOR};

/// The pages that are lent for the puts of one partition have this many times its size.
const LENT_FACTOR: u64 = 4;

/// The writer's state of direct loads.
#[derive(Default)]
pub(in crate::mvcc) struct DirectLoad {
    /// See [`Store::set_direct_loads`].
    after_bytes: Option<u64>,
    waiting_puts: WaitingPuts,
}

/// Ascending puts that neither layer has yet.
#[derive(Default)]
struct WaitingPuts {
    bytes: Vec<u8>,
    /// The ends of each key and its value.
    ends: Vec<(usize, usize)>,
}

impl WaitingPuts {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.ends.push((self.bytes.len() - value.len(), self.bytes.len()));
    }

    fn get(&self, index: usize) -> Option<(&[u8], &[u8])> {
        let (key_end, end) = *self.ends.get(index)?;
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before].1);
        Some((&self.bytes[start..key_end], &self.bytes[key_end..end]))
    }

    fn last_key(&self) -> Option<&[u8]> {
        Some(self.get(self.ends.len().checked_sub(1)?)?.0)
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        (0..).map_while(|index| self.get(index))
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}

impl DirectLoad {
    pub(in crate::mvcc) fn count_waiting_puts(&self) -> usize {
        self.waiting_puts.ends.len()
    }

    /// Forgets the waiting puts.
    pub(in crate::mvcc) fn roll_back(&mut self) {
        self.waiting_puts.clear();
    }

    pub(in crate::mvcc) fn release_memory(&mut self) {
        self.waiting_puts = WaitingPuts::default();
    }
}

impl Store {
    /// Lets an exclusive write load directly once it has this many bytes of records. `None`: never.
    pub fn set_direct_loads(&mut self, after_bytes: Option<u64>) {
        self.load.after_bytes = after_bytes;
    }

    /// A put without a lease in the exclusive write, which may load it directly. Only [`Store::contents`] may not show it
    /// at once. An error is as in [`Store::spill`].
    pub fn put_exclusive(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let written_bytes = self.appended_bytes() - self.durable.appended().bytes;
        let is_loading = self.load.after_bytes.is_some_and(|bytes| written_bytes >= bytes);
        let (waiting, shape) = (&self.load.waiting_puts, &self.sweep.shape);
        if !is_loading || is_long(key) || key.len() + value.len() >= KEPT_RECORD_BYTES.real() {
            if waiting.last_key().is_some_and(|last| key <= last) {
                self.end_load()?;
            }
            return self.write_young(|write| write.put(key, value, 0).map(drop));
        }

        if waiting.last_key().is_some_and(|last| key <= last) {
            self.end_load()?;
        } else if waiting.bytes.len() >= shape.partition_bytes
            || waiting.ends.len() >= shape.partition_entries
        {
            self.store_waiting_puts(Some(key))?;
        }
        self.load.waiting_puts.push(key, value);
        Ok(())
    }

    /// Gives the puts of [`Store::put_exclusive`] to one of the layers.
    #[inline]
    pub(in crate::mvcc) fn end_load(&mut self) -> Result<(), Error> {
        if self.load.waiting_puts.ends.is_empty() { Ok(()) } else { self.store_waiting_puts(None) }
    }

    /// `next_key` follows them.
    fn store_waiting_puts(&mut self, next_key: Option<&[u8]>) -> Result<(), Error> {
        let mut puts = std::mem::take(&mut self.load.waiting_puts);
        let shape = self.sweep.shape;
        if next_key.is_none() && puts.bytes.len() < shape.partition_bytes / MIN_LOAD_DIVISOR.get() {
            self.write_young(|write| {
                puts.iter().try_for_each(|(key, value)| write.put(key, value, 0).map(drop))
            })?;
        } else {
            self.working.tree.lend_pages(LENT_FACTOR * shape.partition_bytes as u64)?;
            let mut buffers = self.sweep.spare_buffers.take();
            let mut first = 0;
            crossed!(MIN_LOAD_DIVISOR, first = 1);
            while first < puts.ends.len() {
                first = self.load_partition(&puts, first, next_key, &mut buffers)?;
            }
            self.sweep.spare_buffers.keep(buffers);
        }
        puts.clear();
        self.load.waiting_puts = puts;
        Ok(())
    }

    /// Stores the puts from `first` on that belong to one partition. Returns the index of the next one.
    fn load_partition(
        &mut self,
        puts: &WaitingPuts,
        first: usize,
        next_key: Option<&[u8]>,
        buffers: &mut StepBuffers,
    ) -> Result<usize, Error> {
        let revision = self.working.state.revision + 1;
        let (first_key, _) = puts.get(first).expect("a put is left");
        let encoded = self.contents().partition_of(first_key)?.bytes.to_vec();
        let partition = Plan::decode(&encoded);
        let is_empty = partition.runs().len() == 0;

        buffers.young.clear();
        let mut with_heads = Vec::new();
        let mut sub = self.exclusive_changes().expect("an exclusive write is open");
        let mut index = first;
        let mut heads = Cursor::new(self.contents().bucket(schema::KEYS));
        let mut has_head = heads.seek(first_key)?;
        while let Some((key, value)) = puts.get(index).filter(|(key, _)| partition.contains(key)) {
            index += 1;
            if has_head && heads.key() < key {
                has_head = heads.seek(key)?;
            }
            // The young layer decides for a key with a head, and the index of the leases may need a change.
            let previous =
                if is_empty { None } else { Some(self.previous(key, None, self.sweep.puts_blindly)?) };
            let before = previous.as_ref().and_then(|previous| previous.head);
            if (has_head && heads.key() == key) || before.is_some_and(|head| head.lease != 0) {
                with_heads.push((key, value));
                continue;
            }
            let is_blind = previous.is_some_and(|previous| previous.link.is_blind);
            let older = match before {
                Some(_) => Older::Live,
                None if is_blind => Older::Unknown,
                None => Older::Absent,
            };
            let head = next_head(before, Revision::new(revision, sub), 0);
            buffers.young.add_event(key, &head, value, |entry| entry.without_head(), older, is_blind)?;
            sub += 1;
        }
        drop(heads);

        // The next puts then find an empty partition again.
        let cut = next_key.filter(|next| is_empty && partition.contains(next)).map(<[u8]>::to_vec);
        let swept = partition.swept;
        let mut plan =
            self.sweep.new_plan(&self.working, vec![encoded.clone()], swept, SweepPurpose::Rotation);
        let output = plan.merge_young(&self.contents(), buffers, cut)?;
        self.sweep.install_step(&mut self.working, &mut self.compressor, &plan, output)?;
        self.set_exclusive_changes(sub);
        self.working.state.compact = revision;
        self.working.state.base.history_from = revision + 1;

        self.write_young(|write| {
            with_heads.iter().try_for_each(|(key, value)| write.put(key, value, 0).map(drop))
        })?;
        Ok(index)
    }
}
