//! Finds the members of a new cluster through DNS or a discovery service, and a cluster's client endpoints through DNS.
//!
//! Both kinds of member discovery return a value for `--initial-cluster`. They block, and run before the member starts.

mod address;
mod dns;
mod hosts;
mod registry;
mod service;
mod srv;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod url;

pub use address::{Address, Stream, Target};
pub use base::text::redact_passwords;
pub use dns::{Resolver, reverse_lookup};
pub use hosts::{check_advertised, compare_urls};
pub use registry::register_while;
pub use service::{Credentials, Service, Session};
pub use srv::{ClientRecord, client_endpoints, client_records, members_in_dns};
pub use url::{Location, Url};

/// A discovery error that is not retried, with etcd's text where it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A DNS lookup failed.
    #[error("{0}")]
    Dns(String),
    /// No SRV record matches this member's advertised URLs.
    #[error("cannot find local etcd member {0:?} in SRV records")]
    NotInRecords(String),
    /// Two lists of URLs resolve to different addresses.
    #[error("{0}")]
    OtherUrls(String),
    /// The token has no size key.
    #[error("discovery: size key not found")]
    NoSize,
    /// The size is not a positive integer.
    #[error("discovery: size key is bad")]
    BadSize,
    /// The cluster already has all its members.
    #[error("discovery: cluster is full")]
    Full,
    /// An endpoint, a file or the credentials are invalid.
    #[error("{0}")]
    Unusable(String),
}
