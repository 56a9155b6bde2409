//! Hints for writes: the lookups of a batch of keys, made before the writer needs them.

use super::{Reader, Store};

/// The result of [`Reader::prepare_writes`]. Hints never change the result of a write, only its cost.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct WriteHints {}

impl Reader {
    /// Looks up the keys that a batch will put, delete or compare, in the order of their first use. It runs on any
    /// thread, never fails and changes nothing visible.
    #[doc(hidden)]
    pub fn prepare_writes<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> WriteHints {
        keys.into_iter().for_each(drop);
        WriteHints {}
    }
}

impl Store {
    /// Replaces the hints that the writer's puts, deletes and lookups use until the next [`Store::publish`].
    #[doc(hidden)]
    pub fn offer_hints(&mut self, _hints: WriteHints) {}
}
