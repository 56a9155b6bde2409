//! The compressed form of a value, and its decompression.
//!
//! A compressed event has field 7 in place of the value field of `mvccpb.KeyValue`. Its bytes are:
//!
//! ```text
//! length          varint: of the plain value
//! dictionary      varint id, varint length: the value was compressed with this prefix of the dictionary
//! checksum u32    CRC-32 of the plain value, little endian
//! frame           one zstd frame
//! ```
//!
//! The checksum covers the way from the dictionary's pages to the result. So a read that must verify everything it uses
//! need not verify a whole dictionary for each value.

use std::cell::RefCell;
use std::io::Cursor;

use zstd::zstd_safe::DCtx;

use crate::error::Error;
use crate::limits::MAX_VALUE_BYTES;
use crate::mvcc::contents::{Contents, inconsistent};
use crate::mvcc::record::{COMPRESSED_VALUE, VALUE, split_at_value};
use crate::mvcc::{Revision, varint};

/// A zstd block takes at least 4 bytes and yields at most 128 KiB.
const MAX_RATIO: usize = 32 << 10;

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
    pub(super) dictionary_len: usize,
    checksum: u32,
    frame: &'v [u8],
}

impl<'v> CompressedEvent<'v> {
    /// `None` for a plain event. Rejects a length that the frame cannot yield, before anything is allocated.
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
        let dictionary_len = length(&mut field)?;
        let (checksum, frame) = field.split_first_chunk()?;
        let checksum = u32::from_le_bytes(*checksum);
        (1..=MAX_VALUE_BYTES.min(frame.len().saturating_mul(MAX_RATIO))).contains(&value_len).then_some(
            CompressedEvent { before, after, value_len, dictionary, dictionary_len, checksum, frame },
        )
    }

    /// The length of the plain event.
    pub(super) fn plain_len(&self) -> usize {
        self.before.len() + 1 + varint::length(self.value_len as u64) + self.value_len + self.after.len()
    }

    /// Appends the plain event. The error says what is wrong.
    fn decompress(&self, dictionary: &[u8], out: &mut Vec<u8>) -> Result<(), &'static str> {
        let dictionary = dictionary.get(..self.dictionary_len).ok_or("needs a longer dictionary")?;
        out.reserve_exact(self.plain_len());
        out.extend_from_slice(self.before);
        out.push(VALUE);
        varint::put(out, self.value_len as u64);
        let start = out.len();
        let mut end = Cursor::new(&mut *out);
        end.set_position(start as u64);
        // This writes only into the capacity of `out`, and allocates no window.
        let written =
            DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress_using_dict(&mut end, self.frame, dictionary));
        if written.map_err(zstd::zstd_safe::get_error_name)? != self.value_len {
            return Err("has the wrong length");
        }
        if crc32fast::hash(&out[start..]) != self.checksum {
            return Err("has the wrong checksum");
        }
        out.extend_from_slice(self.after);
        Ok(())
    }
}

/// Appends the field that replaces `value`. `dictionary` is the id and the length that `frame` was made with.
pub(super) fn encode_field(out: &mut Vec<u8>, value: &[u8], dictionary: (u64, usize), frame: &[u8]) {
    let numbers = [value.len() as u64, dictionary.0, dictionary.1 as u64];
    let checksum = crc32fast::hash(value).to_le_bytes();
    let len = numbers.map(varint::length).iter().sum::<usize>() + checksum.len() + frame.len();
    out.push(COMPRESSED_VALUE);
    varint::put(out, len as u64);
    numbers.into_iter().for_each(|number| varint::put(out, number));
    out.extend_from_slice(&checksum);
    out.extend_from_slice(frame);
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
        (!matches!(split_at_value(self.event), Some((_, [COMPRESSED_VALUE, ..])))).then_some(self.event)
    }

    /// The length of the encoded `mvccpb.KeyValue`. This does not decompress.
    #[inline]
    pub fn plain_len(&self) -> Result<usize, Error> {
        Ok(CompressedEvent::of(*self)?.map_or(self.event.len(), |event| event.plain_len()))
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
        self.decompress(record.revision, &event, buffer)?;
        Ok(buffer)
    }

    /// Like [`Contents::read_record`], but a decompressed copy stays in memory as long as the view.
    #[inline]
    pub fn retain_record(&self, record: StoredRecord<'v>) -> Result<&'v [u8], Error> {
        let Some(event) = CompressedEvent::of(record)? else { return Ok(record.event) };
        self.retained().get_or_insert(record.revision, |copy| self.decompress(record.revision, &event, copy))
    }

    fn decompress(
        &self,
        revision: Revision,
        event: &CompressedEvent<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        out.clear();
        let dictionary = self.trusting().dictionary(event.dictionary)?.ok_or("its dictionary is missing");
        dictionary.and_then(|dictionary| event.decompress(dictionary, out)).or_else(|what| {
            // If a page has changed since it was verified, report that page.
            let contents = self.verifying();
            contents.dictionary(event.dictionary)?;
            contents.extent_of(revision)?;
            Err(invalid(revision, what))
        })
    }
}
