//! Decodes the values that Kubernetes' API server stores, prints them as YAML, and finds the deletions in
//! their history.
//!
//! A value is protobuf in an envelope (built-in kinds), JSON or CBOR (custom resources), or ciphertext. All but that
//! decode to the tree that `kubectl get -o json` prints, without what the API server adds when it reads:
//! `resourceVersion`, new defaults, and the conversion to another version.

mod budget;
mod edit;
mod finder;
mod keys;
mod object;
mod protobuf;
mod references;
mod schema;
mod yaml;

pub use budget::DecodeError;
pub use edit::{deletion_timestamp, with_owners_of, without_deletion, without_owners, without_status};
pub use finder::{Change, DeletedKey, Deletion, DeletionId, Detail, Finder, Found, Previous, Removal};
pub use keys::{DEFAULT_ROOT, Keys, ObjectKey, SEVERAL_NAMESPACES, risk_of_limit};
pub use object::{Object, decode};
pub use references::{Reference, references, scaled_down_set};
pub use yaml::ManagedFields;

#[cfg(test)]
mod tests;
