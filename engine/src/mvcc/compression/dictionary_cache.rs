//! Caches that avoid the search for a compressed value's dictionary.
//!
//! Without them, gets of compressed JSON, 1,000 in each view, take 8 % more CPU time.

use std::sync::OnceLock;

use crate::btree::{SpanRef, Value};
use crate::error::Error;
use crate::mvcc::Contents;

pub(super) const CACHED_DICTIONARIES: usize = 64;

/// The dictionary of the previous value of a range, which the next value often has too.
#[derive(Default)]
pub(crate) struct LastDictionary<'v> {
    id: u64,
    content: Option<&'v [u8]>,
}

impl<'v> LastDictionary<'v> {
    /// A dictionary for decompression. All calls must pass the same contents.
    #[inline]
    pub(super) fn get(&mut self, contents: &Contents<'v>, id: u64) -> Result<Option<&'v [u8]>, Error> {
        if self.content.is_none() || self.id != id {
            // The value's checksum detects wrong bytes from the dictionary, so its pages need no new verification.
            let contents = contents.trusting();
            let content = match contents.cached_dictionary_span(id)? {
                Some(span) => Some(contents.value(Value::Span(span))?),
                None => contents.dictionary(id)?,
            };
            *self = LastDictionary { id, content };
        }
        Ok(self.content)
    }
}

/// The spans of the dictionaries that one view has used. The first dictionary that maps to a slot keeps it.
pub(super) struct DictionarySpans([OnceLock<Slot>; CACHED_DICTIONARIES]);

struct Slot {
    id: u64,
    /// `None` if the dictionary is missing, or is stored in its leaf.
    span: Option<SpanRef>,
}

impl Default for DictionarySpans {
    fn default() -> DictionarySpans {
        DictionarySpans([const { OnceLock::new() }; CACHED_DICTIONARIES])
    }
}

impl Contents<'_> {
    /// `None` if the caller must search for the dictionary.
    #[inline]
    fn cached_dictionary_span(&self, id: u64) -> Result<Option<SpanRef>, Error> {
        // In the writer's state, a dictionary can grow or move.
        if !self.is_trusting_view() {
            return Ok(None);
        }
        let Some(DictionarySpans(slots)) = self.retained().dictionary_spans() else { return Ok(None) };
        let slot = &slots[id as usize % CACHED_DICTIONARIES];
        if let Some(slot) = slot.get() {
            return Ok(slot.span.filter(|_| slot.id == id));
        }
        let span = self.dictionary_span(id)?;
        slot.get_or_init(|| Slot { id, span });
        Ok(span)
    }
}
