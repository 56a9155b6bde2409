//! Decodes the values that Kubernetes' API server stores, and prints them as YAML.
//!
//! A value is protobuf in an envelope (built-in kinds), JSON (custom resources), or ciphertext. The first two decode to
//! the tree that `kubectl get -o json` prints, without what the API server adds when it reads: `resourceVersion`, new
//! defaults, and the conversion to another version.
//!
//! This crate is public only for the other crates of the workspace.

mod budget;
mod deletion;
mod error;
mod keys;
mod object;
mod protobuf;
mod schema;
mod wire;
mod yaml;

#[doc(hidden)]
pub use deletion::deletion_timestamp;
#[doc(hidden)]
pub use error::DecodeError;
#[doc(hidden)]
pub use keys::{DEFAULT_ROOT, Keys, SEVERAL_NAMESPACES, risk_of_limit};
#[doc(hidden)]
pub use object::{Object, decode};
#[doc(hidden)]
pub use yaml::ManagedFields;

#[cfg(test)]
mod tests;
