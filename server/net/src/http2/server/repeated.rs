//! Recognizes header blocks that a client repeats. While the dynamic table is unchanged, equal bytes mean equal headers.
//!
//! grpc-go adds the `grpc-timeout` of each call to the table, so its bytes never repeat. Such a block is recognized by
//! the table entries that it names.

use std::time::Duration;

use crate::http2::hpack::{DecodeError, Decoder};

/// How many different request header blocks ("heads") a connection caches, so that it need not decode a repeated one.
pub const REMEMBERED_HEADS: usize = 4;
/// Some clients repeat their token as a literal.
const MAX_BLOCK_BYTES: usize = 2 << 10;
/// A block of table entries and a timeout is much shorter.
const MAX_SCANNED_BYTES: usize = 64;
const TIMEOUT: &[u8] = b"grpc-timeout";

/// Returns `None` unless the value is valid and needs no special handling.
pub(super) type ParseTimeout = fn(&[u8]) -> Option<Duration>;

#[derive(Default)]
pub(super) struct RepeatedBlocks {
    known: [Key; REMEMBERED_HEADS],
    /// The entry that is replaced next.
    next: usize,
    /// The key of the last request, or empty if it cannot be remembered.
    candidate: Key,
    /// The entry ids of the last block that was not found by its bytes, or empty if it has other fields.
    scanned: Vec<u8>,
    pub(super) parse_timeout: Option<ParseTimeout>,
    /// The timeout of the last block, if that was found by its entries.
    pub(super) timeout: Option<Duration>,
}

#[derive(Default)]
struct Key {
    /// Empty if unused.
    bytes: Vec<u8>,
    form: Form,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Form {
    #[default]
    Block,
    EntryIds,
}

impl RepeatedBlocks {
    /// The number of a known head. The table is then as if the block had been decoded, and otherwise unchanged.
    #[inline]
    pub(super) fn find(&mut self, block: &[u8], decoder: &mut Decoder) -> Result<Option<usize>, DecodeError> {
        self.timeout = None;
        match self.position(Form::Block, block) {
            Some(head) => Ok(Some(head)),
            None => self.find_by_entries(block, decoder),
        }
    }

    fn find_by_entries(&mut self, block: &[u8], decoder: &mut Decoder) -> Result<Option<usize>, DecodeError> {
        self.scanned.clear();
        let found = self.parse_timeout.filter(|_| block.len() <= MAX_SCANNED_BYTES).and_then(|parse| {
            let (scanned, value) = decoder.scan(block, TIMEOUT, &mut self.scanned)?;
            Some((scanned, parse(value)?))
        });
        let Some((scanned, timeout)) = found else {
            self.scanned.clear();
            return Ok(None);
        };
        let Some(head) = self.position(Form::EntryIds, &self.scanned) else { return Ok(None) };
        if decoder.accept(scanned, TIMEOUT)? {
            self.forget_blocks();
        }
        self.timeout = Some(timeout);
        Ok(Some(head))
    }

    #[inline]
    fn position(&self, form: Form, bytes: &[u8]) -> Option<usize> {
        self.known.iter().position(|key| key.form == form && key.bytes == bytes).filter(|_| !bytes.is_empty())
    }

    /// Offers a valid block that did not change the dynamic table to the next `remember`.
    pub(super) fn offer(&mut self, block: &[u8]) {
        if block.len() <= MAX_BLOCK_BYTES {
            self.candidate.form = Form::Block;
            self.candidate.bytes.extend_from_slice(block);
        }
    }

    /// Like `offer`, for the block of the last `find`, which has changed the table.
    pub(super) fn offer_entries(&mut self) {
        self.candidate.form = Form::EntryIds;
        self.candidate.bytes.extend_from_slice(&self.scanned);
    }

    /// Must be called before a block is decoded.
    pub(super) fn withdraw_offer(&mut self) {
        self.candidate.bytes.clear();
    }

    pub(super) fn remember(&mut self) -> Option<usize> {
        if self.candidate.bytes.is_empty() {
            return None;
        }
        let index = self.known.iter().position(|key| key.bytes.is_empty()).unwrap_or(self.next);
        self.next = (index + 1) % REMEMBERED_HEADS;
        std::mem::swap(&mut self.known[index], &mut self.candidate);
        self.withdraw_offer();
        Some(index)
    }

    /// The dynamic table has changed.
    pub(super) fn forget_blocks(&mut self) {
        self.known.iter_mut().filter(|key| key.form == Form::Block).for_each(|key| key.bytes.clear());
    }
}
