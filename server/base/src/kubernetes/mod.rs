//! Decodes the values that Kubernetes' API server stores, prints them as YAML, and finds the deletions in
//! their history.
//!
//! A value is protobuf in an envelope (built-in kinds), JSON or CBOR (custom resources), or ciphertext. All but that
//! decode to the tree that `kubectl get -o json` prints, without what the API server adds when it reads:
//! `resourceVersion`, new defaults, and the conversion to another version.

mod edit;
mod finder;
mod keys;
mod object;
mod protobuf;
mod references;
mod schema;
#[cfg(test)]
mod tests;
mod wire_format;
mod yaml;

pub use edit::{deletion_timestamp, with_owners_of, without_deletion, without_owners, without_status};
pub use finder::{Change, DeletedKey, Deletion, DeletionId, Detail, Finder, Found, Previous, Removal};
pub use keys::{DEFAULT_ROOT, Keys, ObjectKey, SEVERAL_NAMESPACES, risk_of_limit};
pub use object::{Object, decode};
pub use references::{Reference, references, scaled_down_set};
use serde_json::Value;
pub use yaml::ManagedFields;

/// A message, a JSON object or a list can take two bytes in a value, and most of a KiB in the tree.
const MAX_CONTAINERS: usize = 100_000;

/// Bounds the memory of a decoded tree, in all formats.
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

/// Why a value cannot be shown as an object. The caller can still show its bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The API server encrypted the value.
    #[error("encrypted by the API server with {provider}")]
    Encrypted {
        /// Such as `aescbc` or `kms`. It has only ASCII letters and digits.
        provider: String,
    },
    /// The value is neither Kubernetes' protobuf, nor JSON or CBOR with an `apiVersion` and a `kind`.
    #[error("not a Kubernetes object")]
    NotAnObject,
    /// The value begins like Kubernetes' protobuf or CBOR, but is not valid.
    #[error("a malformed Kubernetes object")]
    Malformed,
    /// The value has more nested parts than the decoder accepts.
    #[error("too complex to decode")]
    TooComplex,
}
