//! Discovery errors, with etcd's texts where it has one.

/// A discovery error that is not retried.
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
