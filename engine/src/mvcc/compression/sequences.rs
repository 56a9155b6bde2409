//! The encoding of a value as literals and copies, and its decoding.
//!
//! A value is a series of sequences. Each has some literal bytes, and then a copy from the dictionary or from the
//! earlier bytes of its event. Those include the key, whose parts a value often repeats. There is no entropy coding, so
//! decoding takes little longer than a plain copy.
//!
//! ```text
//! u8              bits 0..2: the length of the source field. Bits 2..8: the number of literals, or 63
//! u8              the length of the copy, or 255. It is 0 in a last sequence that has only literals
//! source          no byte: the dictionary, at the same alignment to the value as the previous copy from it
//!                 i8:      the dictionary, this far from that position
//!                 u16:     the event, this far back. The copy may overlap its source
//!                 u24:     the dictionary, at this offset
//! varint          the number of literals, if it is 63 or more
//! u16             the length of the copy, if it is 255 or more
//! literals
//! ```
//!
//! Numbers are little endian. An object differs from a similar one in names, ids and times, so most copies keep the
//! alignment or change it a little.
//!
//! Decompression prefetches a second cache line from a large dictionary. Without that, gets of compressed JSON take 7 %
//! more CPU time, and ranges of 100 take 11 % more.

use crate::mmap::prefetch_line;
use crate::mvcc::layout::varint;

pub(super) const MAX_COPY_BYTES: usize = u16::MAX as usize;

// The start of a sequence, as one little-endian number: the kind of source in the lowest bits, and then these fields.
const KIND_MASK: usize = 3;
const LITERALS_SHIFT: u32 = 2;
const COPY_SHIFT: u32 = 8;
const SOURCE_SHIFT: u32 = 16;
/// The bytes before the source field.
const HEADER_BYTES: usize = 2;

// The largest values of the two lengths, and so also their masks. They mean that the real length follows.
const LONG_LITERALS: usize = 63;
const LONG_COPY: usize = 255;

/// The decoder copies this many bytes at once where they fit, and then overwrites the excess.
const WIDE_BYTES: usize = 32;

// Most sequences of a text have at most these lengths.
const SHORT_LITERALS: usize = 16;
const SHORT_COPY: usize = 48;

// The kinds of source, by the length of the field.
const ALIGNED: usize = 0;
const SHIFTED: usize = 1;
const BACK: usize = 2;
const ABSOLUTE: usize = 3;

#[derive(Clone, Copy)]
pub(super) enum Source {
    /// An offset in the dictionary.
    Dictionary(usize),
    /// A distance in the event.
    Back(u16),
}

/// Appends the sequences of one value.
pub(super) struct Writer<'w> {
    /// The event up to the end of the value. Offsets count from its start.
    text: &'w [u8],
    out: &'w mut Vec<u8>,
    /// The end of the encoded bytes.
    done: usize,
    /// The offset in the dictionary minus the offset in the text, wrapping.
    alignment: usize,
}

impl<'w> Writer<'w> {
    /// If the value begins `text`, its sequences decode after any other bytes too.
    pub(super) fn new(text: &'w [u8], start: usize, out: &'w mut Vec<u8>) -> Writer<'w> {
        // No offset is near this one, so the first copy from the dictionary has an absolute one.
        let alignment = if start == 0 { usize::MAX / 4 } else { 0 };
        Writer { text, out, done: start, alignment }
    }

    pub(super) fn done(&self) -> usize {
        self.done
    }

    /// The offset in the dictionary from which a copy to `at` needs no source field. It may be out of bounds.
    pub(super) fn aligned(&self, at: usize) -> usize {
        at.wrapping_add(self.alignment)
    }

    /// Encodes the bytes before `at` as literals, and the next `len` bytes as a copy.
    #[inline]
    pub(super) fn copy(&mut self, at: usize, len: usize, source: Source) {
        let (kind, field) = match source {
            Source::Back(distance) => (BACK, distance.into()),
            Source::Dictionary(offset) => {
                let shift = offset.wrapping_sub(self.aligned(at));
                self.alignment = offset.wrapping_sub(at);
                match shift.cast_signed() {
                    0 => (ALIGNED, 0),
                    -128..128 => (SHIFTED, shift),
                    _ => (ABSOLUTE, offset),
                }
            }
        };
        let literals = &self.text[self.done..at];
        let short_literals = literals.len().min(LONG_LITERALS);
        let short_len = len.min(LONG_COPY);
        let header =
            kind | short_literals << LITERALS_SHIFT | short_len << COPY_SHIFT | field << SOURCE_SHIFT;
        // The whole word is appended, and then cut to the length of the source field.
        let end = self.out.len() + HEADER_BYTES + kind;
        self.out.extend_from_slice(&header.to_le_bytes());
        self.out.truncate(end);
        if literals.len() >= LONG_LITERALS {
            varint::put(self.out, literals.len() as u64);
        }
        if len >= LONG_COPY {
            let len = u16::try_from(len).expect("a copy has at most MAX_COPY_BYTES");
            self.out.extend_from_slice(&len.to_le_bytes());
        }
        self.out.extend_from_slice(literals);
        self.done = at + len;
    }

    /// Encodes the rest as literals.
    pub(super) fn finish(mut self) {
        let end = self.text.len();
        if self.done < end {
            self.copy(end, 0, Source::Dictionary(self.aligned(end)));
        }
    }
}

/// Fills `text` from `start` on. `None` if the sequences are malformed, leave the dictionary, or yield another length.
pub(super) fn decode(mut input: &[u8], dictionary: &[u8], text: &mut [u8], start: usize) -> Option<()> {
    let mut at = start;
    let mut alignment = 0_usize;
    while !input.is_empty() {
        if let Some(next) = decode_short(input, dictionary, text, at, alignment) {
            (input, at, alignment) = next;
            continue;
        }

        let header = Header::of(input);
        let Header { kind, mut literals, mut len, .. } = header;
        input = input.get(HEADER_BYTES + kind..)?;
        if literals == LONG_LITERALS {
            literals = usize::try_from(varint::take(&mut input)?).ok()?;
        }
        if len == LONG_COPY {
            let (long, rest) = input.split_first_chunk()?;
            len = u16::from_le_bytes(*long).into();
            input = rest;
        }

        copy(text.get_mut(at..)?, input, literals)?;
        input = input.get(literals..)?;
        at += literals;

        if kind == BACK {
            copy_back(text, at, header.distance(), len)?;
        } else if len > 0 {
            alignment = header.alignment(alignment, at);
            copy(text.get_mut(at..)?, dictionary.get(at.wrapping_add(alignment)..)?, len)?;
        }
        at += len;
    }
    (at == text.len()).then_some(())
}

/// Decodes one sequence with two copies of fixed lengths, and returns the next `input`, `at` and `alignment`. `None` if
/// it is long, overlaps its source, or is near the end of a buffer. It changes no byte before `at`.
#[inline(always)]
fn decode_short<'i>(
    input: &'i [u8],
    dictionary: &[u8],
    text: &mut [u8],
    at: usize,
    alignment: usize,
) -> Option<(&'i [u8], usize, usize)> {
    let sequence = input.get(..HEADER_BYTES + ABSOLUTE + SHORT_LITERALS)?;
    let header = Header::of(sequence);
    let Header { kind, literals, len, .. } = header;
    if literals > SHORT_LITERALS || !(1..=SHORT_COPY).contains(&len) {
        return None;
    }
    let literals_at = HEADER_BYTES + kind;
    let to = text.get_mut(at..)?.get_mut(..SHORT_LITERALS + SHORT_COPY)?;
    to[..SHORT_LITERALS].copy_from_slice(&sequence[literals_at..][..SHORT_LITERALS]);

    let at = at + literals;
    let alignment = header.alignment(alignment, at);
    let source = match kind {
        BACK if len > header.distance() => return None,
        BACK => text.get(at.checked_sub(header.distance())?..)?,
        _ => dictionary.get(at.wrapping_add(alignment)..)?,
    };
    let copied: [u8; SHORT_COPY] = *source.first_chunk()?;
    *text.get_mut(at..)?.first_chunk_mut()? = copied;
    Some((&input[literals_at + literals..], at + len, alignment))
}

/// Prefetches the sources at absolute offsets into the CPU cache, up to the first sequence with a long length.
pub(super) fn prefetch_sources(mut input: &[u8], dictionary: &[u8]) {
    while input.len() >= size_of::<u64>() {
        let header = Header::of(input);
        let offset = if header.kind == ABSOLUTE { header.offset() } else { 0 };
        let source = dictionary.as_ptr().wrapping_add(offset);
        prefetch_line(source);
        // `decode_short` always reads `SHORT_COPY` bytes. The last one is usually in the next cache line.
        prefetch_line(source.wrapping_add(SHORT_COPY - 1));
        if header.literals == LONG_LITERALS || header.len == LONG_COPY {
            return;
        }
        input = input.get(HEADER_BYTES + header.kind + header.literals..).unwrap_or_default();
    }
}

/// The start of a sequence.
#[derive(Clone, Copy)]
struct Header {
    kind: usize,
    literals: usize,
    len: usize,
    /// This also has the bytes after the source field, which each kind masks.
    field: usize,
}

impl Header {
    #[inline(always)]
    fn of(sequence: &[u8]) -> Header {
        let word = first_word(sequence) as usize;
        Header {
            kind: word & KIND_MASK,
            literals: (word >> LITERALS_SHIFT) & LONG_LITERALS,
            len: (word >> COPY_SHIFT) & LONG_COPY,
            field: word >> SOURCE_SHIFT,
        }
    }

    /// Only for the kind `BACK`.
    #[inline(always)]
    fn distance(self) -> usize {
        self.field & 0xffff
    }

    /// Only for the kind `ABSOLUTE`.
    #[inline(always)]
    fn offset(self) -> usize {
        self.field & 0xff_ffff
    }

    /// The alignment after a copy to `at`.
    #[inline(always)]
    fn alignment(self, previous: usize, at: usize) -> usize {
        let shifted = previous.wrapping_add_signed((self.field as i8).into());
        let absolute = self.offset().wrapping_sub(at);
        // This is a table, because a branch on the kind would often be mispredicted.
        [previous, shifted, previous, absolute][self.kind]
    }
}

/// The first eight bytes, padded with zeros.
#[inline(always)]
fn first_word(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    }
}

/// Copies `len` bytes. It may also overwrite the bytes after them.
#[inline(always)]
fn copy(to: &mut [u8], from: &[u8], len: usize) -> Option<()> {
    match (to.first_chunk_mut::<WIDE_BYTES>(), from.first_chunk()) {
        (Some(to), Some(from)) if len <= WIDE_BYTES => *to = *from,
        _ => to.get_mut(..len)?.copy_from_slice(from.get(..len)?),
    }
    Some(())
}

#[inline(always)]
fn copy_back(text: &mut [u8], mut at: usize, distance: usize, len: usize) -> Option<()> {
    let from = at.checked_sub(distance)?;
    let end = at + len;
    if distance == 0 || end > text.len() {
        return None;
    }
    if len <= distance {
        let (earlier, rest) = text.split_at_mut(at);
        return copy(rest, &earlier[from..], len);
    }
    // The bytes from `from` on repeat, so each step can copy twice as many.
    while at < end {
        let step = (end - at).min(at - from);
        text.copy_within(from..from + step, at);
        at += step;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each kind of source, around the limits of a short sequence and near the ends of all buffers.
    #[test]
    fn short_and_long_sequences_decode_alike() {
        let dictionary = Vec::from_iter((0..500_u32).map(|at| (at % 251) as u8));
        for literals in [0, 1, SHORT_LITERALS, SHORT_LITERALS + 1] {
            for len in 1..=SHORT_COPY + 1 {
                let offsets = [60 + literals, 50, 300, 500 - len].map(Source::Dictionary);
                let distances = [1, 20, 48, 60].map(Source::Back);
                for source in offsets.into_iter().chain(distances) {
                    let mut text = Vec::from_iter((0..=255).rev().take(60 + literals));
                    for at in 0..len {
                        text.push(match source {
                            Source::Dictionary(offset) => dictionary[offset + at],
                            Source::Back(distance) => text[text.len() - usize::from(distance)],
                        });
                    }
                    for tail in [0, 20, 60] {
                        text.extend(0..tail);
                        let mut out = Vec::new();
                        let mut writer = Writer::new(&text, 60, &mut out);
                        writer.copy(60 + literals, len, source);
                        writer.finish();
                        let mut decoded = text.clone();
                        decoded[60..].fill(0);
                        prefetch_sources(&out[..out.len() / 2], &[]);
                        assert_eq!(decode(&out, &dictionary, &mut decoded, 60), Some(()));
                        assert_eq!(decoded, text);
                    }
                }
            }
        }
    }

    #[test]
    fn matches_the_documented_format() {
        let dictionary = [&[b'.'; 300][..], b"name: pod-1, node: a"].concat();
        let value = b"name: pod-2, node: name: xxxxxx!";
        let mut out = Vec::new();
        let mut writer = Writer::new(value, 0, &mut out);
        writer.copy(0, 10, Source::Dictionary(300));
        writer.copy(11, 8, Source::Dictionary(311));
        writer.copy(19, 6, Source::Dictionary(300));
        writer.copy(26, 5, Source::Back(1));
        writer.finish();
        assert_eq!(out, [3, 10, 44, 1, 0, 4, 8, b'2', 1, 6, 237, 6, 5, 1, 0, b'x', 4, 0, b'!']);
        let mut decoded = [0; 32];
        assert_eq!((decode(&out, &dictionary, &mut decoded, 0), &decoded), (Some(()), value));
        assert_eq!(decode(&out, &dictionary[..315], &mut decoded, 0), None);
        assert_eq!(decode(&out, &dictionary, &mut [0; 31], 0), None);
        assert_eq!(decode(&out, &dictionary, &mut [0; 33], 0), None);
        assert!((0..out.len()).all(|cut| decode(&out[..cut], &dictionary, &mut decoded, 0).is_none()));
        assert_eq!(decode(&[6, 5, 0, 0, b'x'], &[], &mut [0; 6], 0), None, "a distance of 0");
    }
}
