//! The table of open streams.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};

use super::send::SendQueue;

/// A table with more entries is freed when its last stream closes.
const MAX_IDLE_ENTRIES: usize = 1024;

/// Identifies a stream. After the stream has closed, calls with its key do nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StreamKey {
    id: u32,
    index: u32,
}

impl StreamKey {
    /// The stream identifier in frames.
    #[inline]
    pub fn id(self) -> u32 {
        self.id
    }

    /// A small number that no other open stream has, for the caller's own table.
    #[inline]
    pub fn slot(self) -> u32 {
        self.index
    }
}

#[derive(Default)]
pub(super) struct Stream {
    /// Zero in a vacant entry.
    id: u32,
    /// The client has sent END_STREAM.
    pub(super) remote_closed: bool,
    pub(super) response: Response,
    /// The index is in the connection's list of streams that can send. This outlives the stream, so that the list has
    /// each index at most once.
    pub(super) is_scheduled: bool,
    /// Negative after the client has lowered its initial window.
    pub(super) send_window: i64,
    pub(super) receive_window: ReceiveWindow,
    /// Received bytes that the caller has not released.
    pub(super) held: u32,
    /// The part of `held` that occupies only the stream's window.
    pub(super) held_by_stream: u32,
    /// The rest of `content-length`.
    pub(super) expected_bytes: Option<u64>,
    /// Never empty.
    pub(super) queue: Option<Box<SendQueue>>,
    /// The caller waits until at most this many bytes are queued.
    pub(super) low_watermark: Option<usize>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Response {
    #[default]
    Open,
    /// The caller has finished the stream, and its queue is still being sent.
    Queued,
    /// END_STREAM is in the output.
    Sent,
}

impl Stream {
    #[inline]
    pub(super) fn queued(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.len())
    }
}

#[derive(Default)]
pub(super) struct Streams {
    entries: Vec<Stream>,
    vacant: Vec<u32>,
    /// Not in `by_id`. Most calls end before the next one starts, and then never touch the map.
    newest: Option<StreamKey>,
    by_id: HashMap<u32, u32, IdHasher>,
}

impl Streams {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.vacant.len()
    }

    /// The number of entries, vacant ones too.
    pub(super) fn entry_count(&self) -> u32 {
        self.entries.len() as u32
    }

    /// Opens a stream in its default state.
    #[inline]
    pub(super) fn insert(&mut self, id: u32) -> (StreamKey, &mut Stream) {
        let index = self.vacant.pop().unwrap_or_else(|| {
            self.entries.push(Stream::default());
            self.entry_count() - 1
        });
        let key = StreamKey { id, index };
        if let Some(previous) = self.newest.replace(key) {
            self.by_id.insert(previous.id, previous.index);
        }
        let stream = &mut self.entries[index as usize];
        stream.id = id;
        (key, stream)
    }

    #[inline]
    pub(super) fn find(&mut self, id: u32) -> Option<(StreamKey, &mut Stream)> {
        let index = match self.newest {
            Some(newest) if newest.id == id => newest.index,
            _ => *self.by_id.get(&id)?,
        };
        Some((StreamKey { id, index }, &mut self.entries[index as usize]))
    }

    #[inline]
    pub(super) fn get(&self, key: StreamKey) -> Option<&Stream> {
        self.entries.get(key.index as usize).filter(|stream| stream.id == key.id)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: StreamKey) -> Option<&mut Stream> {
        self.entries.get_mut(key.index as usize).filter(|stream| stream.id == key.id)
    }

    /// The entry at this index, which may be vacant.
    pub(super) fn at(&mut self, index: u32) -> (StreamKey, &mut Stream) {
        let stream = &mut self.entries[index as usize];
        (StreamKey { id: stream.id, index }, stream)
    }

    #[inline]
    pub(super) fn remove(&mut self, key: StreamKey) -> Option<Stream> {
        let stream = self.get_mut(key)?;
        let vacant = Stream { is_scheduled: stream.is_scheduled, ..Stream::default() };
        let removed = std::mem::replace(stream, vacant);
        self.vacant.push(key.index);
        if self.newest.take_if(|newest| *newest == key).is_none() {
            self.by_id.remove(&key.id);
        }
        Some(removed)
    }

    /// Whether the table is empty and large enough to be worth freeing.
    #[inline]
    pub(super) fn is_oversized(&self) -> bool {
        self.entries.len() > MAX_IDLE_ENTRIES && self.len() == 0
    }
}

/// One multiplication by a random factor. The client chooses the identifiers, so it must not know the factor.
#[derive(Clone)]
struct IdHasher {
    factor: u64,
    hash: u64,
}

impl Default for IdHasher {
    fn default() -> IdHasher {
        IdHasher { factor: RandomState::new().hash_one(0) | 1, hash: 0 }
    }
}

impl BuildHasher for IdHasher {
    type Hasher = IdHasher;

    #[inline]
    fn build_hasher(&self) -> IdHasher {
        self.clone()
    }
}

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u32((*byte).into()));
    }

    #[inline]
    fn write_u32(&mut self, id: u32) {
        let product =
            u128::from(self.hash ^ self.factor.rotate_left(32) ^ u64::from(id)) * u128::from(self.factor);
        self.hash = product as u64 ^ (product >> 64) as u64;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.hash
    }
}

/// A receive window, which is given back in large steps.
#[derive(Default)]
pub(super) struct ReceiveWindow {
    /// Bytes that the client may still send.
    available: u32,
    /// Consumed bytes of which the client has not been told.
    released: u32,
}

impl ReceiveWindow {
    pub(super) fn new(size: u32) -> ReceiveWindow {
        ReceiveWindow { available: size, released: 0 }
    }

    #[inline]
    pub(super) fn allows(&self, bytes: u32) -> bool {
        bytes <= self.available
    }

    /// Returns false if the client has exceeded the window.
    #[inline]
    pub(super) fn take(&mut self, bytes: u32) -> bool {
        self.available.checked_sub(bytes).map(|rest| self.available = rest).is_some()
    }

    /// Gives back bytes that were taken. Returns the increment if a WINDOW_UPDATE is due. That depends on what the client
    /// has left, so bytes that other streams hold cannot delay it forever.
    #[inline]
    pub(super) fn release(&mut self, bytes: u32) -> Option<u32> {
        self.released += bytes;
        if self.released == 0 || self.released < self.available / 2 {
            return None;
        }
        self.available += self.released;
        Some(std::mem::take(&mut self.released))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_are_batched_until_the_window_runs_low() {
        let mut window = ReceiveWindow::new(900);
        assert!(window.take(299));
        assert_eq!(window.release(299), None);
        assert!(window.take(1));
        assert_eq!(window.release(1), Some(300));
        assert!(window.take(900) && !window.take(1));
        assert_eq!((window.release(0), window.release(1)), (None, Some(1)));
    }
}
