//! The compressed form of a value, and its decompression.
//!
//! A compressed event has field 7 in place of the value field of `mvccpb.KeyValue`. Its bytes are:
//!
//! ```text
//! length          varint: of the plain value
//! dictionary      varint: its id
//! sequences       varint: their length if they are in a zstd frame, otherwise 0
//! checksum u32    CRC-32 of the plain value, little endian
//! payload         the sequences (`sequences.rs`), or that frame
//! ```
//!
//! The checksum covers the way from the dictionary's pages to the result. So a read that must verify everything it uses
//! need not verify a whole dictionary for each value.

use std::cell::RefCell;

use base::thresholds::crossed;
use bytes::BufMut;
use zstd_safe::{CCtx, DCtx};

use super::dictionary_cache::LastDictionary;
use super::encoder::Encoder;
use super::sequences;
use crate::error::Error;
use crate::limits::MAX_VALUE_BYTES;
use crate::mvcc::Revision;
use crate::mvcc::inconsistencies::inconsistent;
use crate::mvcc::layout::record::{COMPRESSED_VALUE, TAG_BYTES, VALUE, split_at_value};
use crate::mvcc::layout::varint;
use crate::mvcc::read::contents::Contents;
use crate::thresholds::{LARGE_DICTIONARY_BYTES, MIN_ZSTD_BYTES};

/// The maximum length of a value for each byte of its payload.
pub(super) const MAX_RATIO: usize = 32 << 10;
/// Sequences are at most this much longer than their value.
const MAX_EXCESS_BYTES: usize = 16;
const ZSTD_LEVEL: i32 = 1;

thread_local! {
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// The parts of an event with a compressed value.
#[derive(Clone, Copy)]
pub(super) struct CompressedEvent<'v> {
    /// The fields before and after the value.
    before: &'v [u8],
    after: &'v [u8],
    pub(super) value_len: usize,
    pub(super) dictionary: u64,
    /// The length of the sequences if the payload is a zstd frame, otherwise 0.
    sequences_len: usize,
    checksum: u32,
    payload: &'v [u8],
}

impl<'v> CompressedEvent<'v> {
    /// `None` for a plain event. Rejects a length that the payload cannot yield, before anything is allocated.
    #[inline]
    pub(super) fn of(record: StoredRecord<'v>) -> Result<Option<CompressedEvent<'v>>, Error> {
        let Some((before, [COMPRESSED_VALUE, rest @ ..])) = split_at_value(record.event) else {
            return Ok(None);
        };
        let event = CompressedEvent::parse(before, rest);
        event.map(Some).ok_or_else(|| invalid(record.revision, "has a malformed header"))
    }

    fn parse(before: &'v [u8], mut rest: &'v [u8]) -> Option<CompressedEvent<'v>> {
        let length = |bytes: &mut &[u8]| usize::try_from(varint::take(bytes)?).ok();
        let field_len = length(&mut rest)?;
        let (mut field, after) = rest.split_at_checked(field_len)?;
        let value_len = length(&mut field)?;
        let dictionary = varint::take(&mut field)?;
        let sequences_len = length(&mut field)?;
        let (checksum, payload) = field.split_first_chunk()?;
        let checksum = u32::from_le_bytes(*checksum);
        are_plausible(value_len, sequences_len, payload.len()).then_some(CompressedEvent {
            before,
            after,
            value_len,
            dictionary,
            sequences_len,
            checksum,
            payload,
        })
    }

    /// The length of the plain event.
    pub(super) fn plain_len(&self) -> usize {
        let field_len = TAG_BYTES + varint::length(self.value_len as u64) + self.value_len;
        self.before.len() + field_len + self.after.len()
    }

    /// Lets the cache misses in a large dictionary overlap.
    fn prefetch_sources(&self, dictionary: &[u8]) {
        if self.sequences_len == 0 && dictionary.len() >= LARGE_DICTIONARY_BYTES.get() {
            crossed!(LARGE_DICTIONARY_BYTES);
            sequences::prefetch_sources(self.payload, dictionary);
        }
    }

    /// Gives a buffer the length of the plain event.
    pub(super) fn resize<'b>(&self, out: &'b mut Vec<u8>) -> &'b mut [u8] {
        // Only the bytes that a reused buffer lacks are cleared.
        out.reserve_exact(self.plain_len().saturating_sub(out.len()));
        out.resize(self.plain_len(), 0);
        out
    }

    /// Writes the plain event to `out`, which has its length. The error says what is wrong.
    pub(super) fn decompress(&self, dictionary: &[u8], out: &mut [u8]) -> Result<(), &'static str> {
        // The bytes before the value are written first, because its sequences may copy from them.
        let mut rest = &mut out[..];
        rest.put_slice(self.before);
        rest.put_u8(VALUE);
        varint::put(&mut rest, self.value_len as u64);
        let (text, after) = out.split_at_mut(self.plain_len() - self.after.len());
        let start = text.len() - self.value_len;
        after.copy_from_slice(self.after);

        let unpacked;
        let sequences = if self.sequences_len > 0 {
            unpacked = self.unpack_frame()?;
            &unpacked
        } else {
            self.payload
        };
        sequences::decode(sequences, dictionary, text, start).ok_or("has a malformed sequence")?;
        if crc32fast::hash(&text[start..]) != self.checksum {
            return Err("has the wrong checksum");
        }
        Ok(())
    }

    /// The sequences of a payload that is a zstd frame.
    fn unpack_frame(&self) -> Result<Vec<u8>, &'static str> {
        let mut sequences = Vec::with_capacity(self.sequences_len);
        // This writes only into the capacity, and allocates no window.
        let mut unpack = |zstd: &mut DCtx<'_>| zstd.decompress(&mut sequences, self.payload);
        let result = match DECOMPRESSOR.try_with(|zstd| unpack(&mut zstd.borrow_mut())) {
            Ok(result) => result,
            // The thread-local variable is gone in the destructor of another one, and in an exit handler.
            Err(_) => unpack(&mut DCtx::create()),
        };
        let len = result.map_err(zstd_safe::get_error_name)?;
        if len != self.sequences_len {
            return Err("has the wrong length");
        }
        Ok(sequences)
    }
}

fn are_plausible(value_len: usize, sequences_len: usize, payload_len: usize) -> bool {
    let max_value_len = MAX_VALUE_BYTES.min(payload_len.saturating_mul(MAX_RATIO));
    (1..=max_value_len).contains(&value_len) && sequences_len <= value_len + MAX_EXCESS_BYTES
}

/// Whether a saving justifies the cost of decompressing: a third. Random text saves a quarter.
pub(super) fn saves_enough(plain: usize, compressed: usize) -> bool {
    compressed * 3 <= plain * 2
}

/// Compresses values with one dictionary.
pub(super) struct FieldWriter<'e> {
    pub(super) encoder: &'e mut Encoder,
    dictionary: u64,
    zstd: CCtx<'static>,
    sequences: Vec<u8>,
    frame: Vec<u8>,
}

impl<'e> FieldWriter<'e> {
    pub(super) fn new(encoder: &'e mut Encoder, dictionary: u64) -> FieldWriter<'e> {
        FieldWriter { encoder, dictionary, zstd: CCtx::create(), sequences: Vec::new(), frame: Vec::new() }
    }

    /// Appends the field that replaces the value `text[start..]`, where `text` begins with its event. Returns false,
    /// and appends nothing, if the value stays plain.
    pub(super) fn append(&mut self, text: &[u8], start: usize, out: &mut Vec<u8>) -> bool {
        let value = &text[start..];
        self.encoder.encode(text, start, &mut self.sequences);
        let mut payload = &self.sequences;
        let mut sequences_len = 0;
        let len = payload.len();

        let are_sequences_long = len >= MIN_ZSTD_BYTES.get() && len * 4 > value.len();
        if !saves_enough(value.len(), len) || are_sequences_long {
            self.frame.clear();
            self.frame.reserve(zstd_safe::compress_bound(len));
            // A frame must save more than an eighth of the sequences.
            let is_better = |packed| packed * 8 < len * 7 && are_plausible(value.len(), len, packed);
            if self.zstd.compress(&mut self.frame, payload, ZSTD_LEVEL).is_ok_and(is_better) {
                payload = &self.frame;
                sequences_len = len;
                if are_sequences_long {
                    crossed!(MIN_ZSTD_BYTES, sequences_len = 0);
                }
            }
        }
        if !saves_enough(value.len(), payload.len()) {
            return false;
        }
        assert!(are_plausible(value.len(), sequences_len, payload.len()), "a reader accepts the field");

        let numbers = [value.len() as u64, self.dictionary, sequences_len as u64];
        let numbers_len: usize = numbers.into_iter().map(varint::length).sum();
        let checksum = crc32fast::hash(value).to_le_bytes();
        let field_len = numbers_len + checksum.len() + payload.len();
        out.push(COMPRESSED_VALUE);
        varint::put(out, field_len as u64);
        for number in numbers {
            varint::put(out, number);
        }
        out.extend_from_slice(&checksum);
        out.extend_from_slice(payload);
        true
    }
}

fn invalid(revision: Revision, what: &str) -> Error {
    inconsistent(format_args!("the compressed value of revision {revision:?} is invalid: {what}"))
}

/// A record as it is stored, with a value that may be compressed. Only the [`Contents`] that it came from can read it.
#[derive(Clone, Copy, Debug)]
pub struct StoredRecord<'v> {
    pub(crate) revision: Revision,
    pub(crate) event: &'v [u8],
}

impl<'v> StoredRecord<'v> {
    /// The encoded `mvccpb.KeyValue`, unless its value is compressed.
    #[inline]
    pub fn plain(&self) -> Option<&'v [u8]> {
        match split_at_value(self.event) {
            Some((_, [COMPRESSED_VALUE, ..])) => None,
            _ => Some(self.event),
        }
    }

    /// The length of the encoded `mvccpb.KeyValue`. This does not decompress.
    #[inline]
    pub fn plain_len(&self) -> Result<usize, Error> {
        Ok(CompressedEvent::of(*self)?.map_or(self.event.len(), |event| event.plain_len()))
    }

    /// The encoded `mvccpb.KeyValue` up to its value: the key, the revisions and the version. This does not decompress.
    pub fn fields_before_value(&self) -> &'v [u8] {
        split_at_value(self.event).map_or(self.event, |(before, _)| before)
    }

    pub(crate) fn saved_bytes(&self) -> Result<usize, Error> {
        Ok(self.plain_len()?.saturating_sub(self.event.len()))
    }

    /// The length of the value if it is compressed.
    pub(crate) fn compressed_value_len(&self) -> Result<Option<usize>, Error> {
        Ok(CompressedEvent::of(*self)?.map(|event| event.value_len))
    }
}

impl<'v> Contents<'v> {
    /// The encoded `mvccpb.KeyValue` of a record: the stored bytes, or a decompressed copy in `buffer`.
    #[inline]
    pub fn read_record<'b>(
        &self,
        record: StoredRecord<'b>,
        buffer: &'b mut Vec<u8>,
    ) -> Result<&'b [u8], Error> {
        let Some(event) = CompressedEvent::of(record)? else { return Ok(record.event) };
        let result =
            self.decompress(record.revision, &event, &mut LastDictionary::default(), event.resize(buffer));
        result.inspect_err(|_| buffer.clear())?;
        Ok(buffer)
    }

    /// Like [`Contents::read_record`], but a decompressed copy stays in memory as long as the view.
    #[inline]
    pub(crate) fn retain_record(&self, record: StoredRecord<'v>) -> Result<&'v [u8], Error> {
        let Some(event) = CompressedEvent::of(record)? else { return Ok(record.event) };
        let decompress =
            |copy: &mut [u8]| self.decompress(record.revision, &event, &mut LastDictionary::default(), copy);
        self.retained().get_or_insert(record.revision, event.plain_len(), decompress)
    }

    /// The value of a record, which must be compressed.
    pub(crate) fn decompress_value(
        &self,
        record: StoredRecord<'v>,
        last: &mut LastDictionary<'v>,
    ) -> Result<Vec<u8>, Error> {
        let changed = || invalid(record.revision, "has changed while it was read");
        let event = CompressedEvent::of(record)?.ok_or_else(changed)?;
        // Decompression reports a missing or corrupt dictionary.
        if let Ok(Some(dictionary)) = last.get(self, event.dictionary) {
            event.prefetch_sources(dictionary);
        }
        let mut plain = vec![0; event.plain_len()];
        self.decompress(record.revision, &event, last, &mut plain)?;
        plain.truncate(plain.len() - event.after.len());
        plain.drain(..plain.len() - event.value_len);
        Ok(plain)
    }

    fn decompress(
        &self,
        revision: Revision,
        event: &CompressedEvent<'_>,
        last: &mut LastDictionary<'v>,
        out: &mut [u8],
    ) -> Result<(), Error> {
        let result = match last.get(self, event.dictionary) {
            Ok(Some(dictionary)) => event.decompress(dictionary, out).map_err(|what| invalid(revision, what)),
            Ok(None) => Err(invalid(revision, "its dictionary is missing")),
            Err(error) => Err(error),
        };
        if result.is_err() {
            // If a page has changed since it was verified, report that page.
            let contents = self.verifying();
            contents.dictionary(event.dictionary)?;
            contents.extent_of(revision)?;
        }
        result
    }
}
