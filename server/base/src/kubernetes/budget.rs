//! Bounds the memory of a decoded tree.

use serde_json::Value;

use crate::kubernetes::error::DecodeError;

/// A message, a JSON object or a list can take two bytes in a value, and most of a KiB in the tree.
const MAX_CONTAINERS: usize = 100_000;

pub(crate) struct Budget {
    containers: usize,
}

impl Budget {
    pub(crate) fn new() -> Budget {
        Budget { containers: MAX_CONTAINERS }
    }

    pub(crate) fn spend(&mut self, containers: usize) -> Result<(), DecodeError> {
        self.containers = self.containers.checked_sub(containers).ok_or(DecodeError::TooComplex)?;
        Ok(())
    }

    /// `None` if the text is not JSON. Empty objects, which fill `managedFields`, are free. Brackets in strings count.
    pub(crate) fn parse_json(&mut self, text: &[u8]) -> Result<Option<Value>, DecodeError> {
        self.spend(text.windows(2).filter(|pair| matches!(pair[0], b'{' | b'[') && pair[1] != b'}').count())?;
        Ok(serde_json::from_slice(text).ok())
    }
}
