//! The puts of a loader that are not written yet.

use std::fmt;

use bytes::Buf as _;

use crate::operation::Operation;

/// A bit of [`Put::value_len`], so that a put without a lease takes no memory for it.
const HAS_LEASE: u32 = 1 << 31;

/// A key, a value, and a lease or 0.
pub(super) type Fields<'a> = (&'a [u8], &'a [u8], i64);

/// Keys and values, with little more memory than their bytes. The caller keeps it below 4 GiB.
#[derive(Default)]
pub(super) struct Buffer {
    /// Each key, its value, and its lease if it has one, in the order of the puts.
    bytes: Vec<u8>,
    /// In the order of the last iteration, and then the later puts.
    puts: Vec<Put>,
    /// The size of the puts in a batch.
    batch_bytes: usize,
}

/// Keys are not empty, so a later put has a higher `start`.
#[derive(Clone, Copy)]
struct Put {
    start: u32,
    key_len: u32,
    /// With [`HAS_LEASE`].
    value_len: u32,
}

impl Buffer {
    pub(super) fn len(&self) -> usize {
        self.puts.len()
    }

    pub(super) fn batch_bytes(&self) -> usize {
        self.batch_bytes
    }

    /// The memory that the buffer would take with a further put.
    pub(super) fn memory_bytes_with(&self, key: &[u8], value: &[u8]) -> usize {
        self.bytes.len() + key.len() + value.len() + (self.len() + 1) * size_of::<Put>()
    }

    pub(super) fn push(&mut self, put @ (key, value, lease): Fields<'_>) {
        let narrow = |bytes: usize| u32::try_from(bytes).expect("the loader limits its buffer");
        let start = narrow(self.bytes.len());
        let mut value_len = narrow(value.len());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        if lease != 0 {
            value_len |= HAS_LEASE;
            self.bytes.extend_from_slice(&lease.to_le_bytes());
        }
        self.puts.push(Put { start, key_len: narrow(key.len()), value_len });
        self.batch_bytes += operation(put).txn_len();
    }

    /// The keys, in no order.
    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.puts.iter().map(|put| put.key(&self.bytes))
    }

    /// All puts, from the oldest on.
    pub(super) fn in_put_order(&mut self) -> impl Iterator<Item = Fields<'_>> {
        self.puts.sort_unstable_by_key(|put| put.start);
        self.puts.iter().map(|put| put.fields(&self.bytes))
    }

    /// The last put of each key. They are sorted when this returns.
    pub(super) fn in_key_order(&mut self) -> impl Iterator<Item = Fields<'_>> + Clone {
        let bytes = &self.bytes[..];
        self.puts.sort_unstable_by_key(|put| (put.key(bytes), put.start));
        let by_key = self.puts.chunk_by(|one, other| one.key(bytes) == other.key(bytes));
        by_key.map(|puts| puts[puts.len() - 1].fields(bytes))
    }

    /// Removes the first puts of [`Buffer::in_put_order`], which must be the last iteration.
    pub(super) fn remove_oldest(&mut self, count: usize) {
        let Some(&Put { start: removed_bytes, .. }) = self.puts.get(count) else { return self.clear() };
        for put in self.puts.drain(..count) {
            self.batch_bytes -= operation(put.fields(&self.bytes)).txn_len();
        }
        self.bytes.drain(..removed_bytes as usize);
        for put in &mut self.puts {
            put.start -= removed_bytes;
        }
    }

    /// Keeps the memory for the next puts.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.puts.clear();
        self.batch_bytes = 0;
    }
}

impl Put {
    fn key(self, bytes: &[u8]) -> &[u8] {
        let start = self.start as usize;
        &bytes[start..start + self.key_len as usize]
    }

    fn fields(self, bytes: &[u8]) -> Fields<'_> {
        let (key, rest) = bytes[self.start as usize..].split_at(self.key_len as usize);
        let (value, mut rest) = rest.split_at((self.value_len & !HAS_LEASE) as usize);
        let lease = if self.value_len & HAS_LEASE == 0 { 0 } else { rest.get_i64_le() };
        (key, value, lease)
    }
}

pub(super) fn operation((key, value, lease): Fields<'_>) -> Operation<'_> {
    Operation::Put { key, value, lease }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buffer").field("puts", &self.len()).field("bytes", &self.batch_bytes).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text<'a>(puts: impl Iterator<Item = Fields<'a>>) -> String {
        puts.map(|(key, value, _)| format!("{}={} ", key.escape_ascii(), value.escape_ascii())).collect()
    }

    #[test]
    fn both_orders_survive_the_removal_of_the_oldest_puts() {
        let mut buffer = Buffer::default();
        for (key, value) in [("c", "1"), ("ab", ""), ("c", "3"), ("a", "b"), ("ab", "5")] {
            buffer.push((key.as_bytes(), value.as_bytes(), 0));
        }
        assert_eq!(text(buffer.in_key_order()), "a=b ab=5 c=3 ");
        assert_eq!(text(buffer.in_put_order()), "c=1 ab= c=3 a=b ab=5 ");

        buffer.remove_oldest(3);
        buffer.push((b"a", b"6", 0));
        assert_eq!(text(buffer.in_key_order()), "a=6 ab=5 ");
        assert_eq!(text(buffer.in_put_order()), "a=b ab=5 a=6 ");
        let batch_bytes = crate::Batch::new().put("a", "b").put("ab", "5").put("a", "6").size_bytes();
        assert_eq!(buffer.batch_bytes(), batch_bytes);
    }
}
